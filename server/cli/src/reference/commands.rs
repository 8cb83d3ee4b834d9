//! The page of commands, from clap's definitions.

use clap::{Arg, Command};

use super::markdown::{help_text, paragraph, table};

/// An option that this many commands have is described only once.
const SHARED_BY_MIN: usize = 10;

/// An argument and its description.
type ArgumentRow = [String; 2];

pub(super) fn page(mut root: Command) -> String {
    root.build();
    let commands = descendants(&root);
    let all_rows: Vec<_> = commands.iter().flat_map(|command| argument_rows(command)).collect();
    let mut shared: Vec<_> =
        root.get_arguments().filter(|arg| arg.is_global_set()).map(row).collect();
    for row in all_rows.iter().filter(|row| row[0].starts_with("`--")) {
        let count = all_rows.iter().filter(|other| *other == row).count();
        if count >= SHARED_BY_MIN && !shared.contains(row) {
            shared.push(row.clone());
        }
    }

    let mut page = "# Commands\n\n`--help` prints the same texts, and `switchboard --version` the \
                    release.\n"
        .to_owned();
    page += &subcommand_table(&root);
    page += &help_text(&root.get_after_help().unwrap().to_string());
    page += "\n## Common options\n\nAll commands accept `--output`. Each command names the others \
             that it accepts.\n";
    page += &table(["option", "meaning"], &shared);
    page.extend(commands.iter().map(|command| section(command, &shared)));
    page
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn descendants(command: &Command) -> Vec<&Command> {
    subcommands(command).flat_map(|child| [vec![child], descendants(child)].concat()).collect()
}

/// The name without `switchboard`, such as `cluster check perf`.
fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap().strip_prefix("switchboard ").unwrap()
}

fn subcommand_table(command: &Command) -> String {
    let row = |child: &Command| {
        let link = format!("[`{}`](#{})", child.get_name(), full_name(child).replace(' ', "-"));
        [link, paragraph(&child.get_about().unwrap().to_string())]
    };
    table(["command", "does"], &subcommands(command).map(row).collect::<Vec<_>>())
}

fn section(command: &Command, shared: &[ArgumentRow]) -> String {
    let name = full_name(command);
    let level = if name.contains(' ') { "###" } else { "##" };
    let usage = command.clone().render_usage().to_string();
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let (common, own): (Vec<_>, Vec<_>) =
        argument_rows(command).into_iter().partition(|row| shared.contains(row));

    let mut section = format!("\n{level} `{name}`\n{}", help_text(&about));
    section += &format!("\n```text\n{usage}\n```\n");
    section += &subcommand_table(command);
    section += &table(["argument", "meaning"], &own);
    if !common.is_empty() {
        let names: Vec<_> = common.into_iter().map(|[name, _]| name).collect();
        section += &format!("\n[Common options](#common-options): {}.\n", names.join(", "));
    }
    section + &help_text(&command.get_after_help().unwrap().to_string())
}

fn argument_rows(command: &Command) -> Vec<ArgumentRow> {
    let is_listed =
        |arg: &&Arg| !arg.is_hide_set() && arg.get_id() != "help" && arg.get_id() != "output";
    command.get_arguments().filter(is_listed).map(row).collect()
}

fn row(arg: &Arg) -> ArgumentRow {
    let mut meaning = paragraph(&arg.get_long_help().or(arg.get_help()).unwrap().to_string());
    let mut add_note = |label: &str, values: Vec<&str>| {
        if values.iter().any(|value| !value.is_empty()) {
            meaning += &format!(" [{label}: `{}`]", values.join("`, `"));
        }
    };
    let possible = arg.get_possible_values();
    if arg.get_action().takes_values() {
        let shown = possible.iter().filter(|value| !value.is_hide_set());
        add_note("values", shown.map(|value| value.get_name()).collect());
        add_note("default", arg.get_default_values().iter().flat_map(|it| it.to_str()).collect());
    }
    add_note("env", arg.get_env().iter().flat_map(|name| name.to_str()).collect());
    for value in &possible {
        if let Some(help) = value.get_help() {
            meaning += &format!("<br>`{}`: {}", value.get_name(), paragraph(&help.to_string()));
        }
    }

    let mut names = vec![arg.to_string()];
    names.extend(arg.get_short().filter(|_| arg.get_long().is_some()).map(|it| format!("-{it}")));
    names.extend(arg.get_visible_aliases().into_iter().flatten().map(|it| format!("--{it}")));
    [format!("`{}`", names.join("`, `")), meaning]
}
