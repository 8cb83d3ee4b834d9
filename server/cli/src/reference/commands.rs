//! The page of commands, from clap's definitions.
//!
//! An option that several commands have is described once: under their closest common parent, or
//! under "Common options". The flags of settings are on the pages of settings.

use clap::{Arg, Command};

use super::settings::Configuration;
use super::{help_text, paragraph, table};

/// The options that every command with `--store` has too.
const CERTIFICATE_FLAGS: [&str; 3] = ["--cluster-ca", "--cluster-cert", "--cluster-key"];

/// An argument and its description.
type ArgumentRow = [String; 2];

/// An option that several commands have.
struct SharedOption {
    row: ArgumentRow,
    /// The full name of the command under which it is described. Empty for "Common options".
    parent: String,
}

pub(super) fn page(mut root: Command, configurations: &[Configuration]) -> String {
    root.build();
    let commands: Vec<_> = descendants(&root)
        .into_iter()
        .map(|command| (command, argument_rows(command, configurations)))
        .collect();
    let shared = find_shared_options(&commands);
    let mut common: Vec<_> =
        root.get_arguments().filter(|arg| arg.is_global_set()).map(row).collect();
    common.extend(options_under("", &shared));

    let mut page = "# Commands\n\n`--help` prints the same texts with more examples, and \
                    `switchboard --version` the release.\n"
        .to_owned();
    page += &subcommand_table(&root);
    page += &help_text(&root.get_after_help().unwrap().to_string());
    page += "\n## Common options\n\nAll commands accept `--output`. Each command names the others \
             that it accepts. A command with `--store` also accepts the three `--cluster-*` \
             options.\n";
    page += &argument_list(&common);
    page.extend(commands.iter().map(|(command, rows)| section(command, rows, &shared)));
    page
}

fn find_shared_options(commands: &[(&Command, Vec<ArgumentRow>)]) -> Vec<SharedOption> {
    let mut shared: Vec<SharedOption> = Vec::new();
    let rows = commands.iter().flat_map(|(_, rows)| rows);
    for row in rows.filter(|row| row[0].starts_with("`--")) {
        let users = commands.iter().filter(|(_, rows)| rows.contains(row));
        let names: Vec<_> = users.map(|(command, _)| full_name(command)).collect();
        let parent = common_parent(&names);
        // A table has each flag only once, even if some commands give it another meaning.
        let is_taken = shared.iter().any(|it| it.parent == parent && flag(&it.row) == flag(row));
        if names.len() > 1 && !is_taken {
            shared.push(SharedOption { row: row.clone(), parent });
        }
    }
    shared
}

/// The words with which all `names` begin.
fn common_parent(names: &[&str]) -> String {
    let is_common = |(index, word): &(usize, &str)| {
        names.iter().all(|name| name.split(' ').nth(*index) == Some(word))
    };
    let words = names[0].split(' ').enumerate().take_while(is_common);
    words.map(|(_, word)| word).collect::<Vec<_>>().join(" ")
}

fn options_under(parent: &str, shared: &[SharedOption]) -> Vec<ArgumentRow> {
    shared.iter().filter(|it| it.parent == parent).map(|it| it.row.clone()).collect()
}

/// The long name of the option in `row`, such as `--store`.
fn flag(row: &ArgumentRow) -> &str {
    row[0].split(['`', ' ']).nth(1).unwrap()
}

/// The command whose settings the command `name` loads.
fn settings_page(name: &str) -> Option<&str> {
    match name {
        "store" | "gateway" | "chat" | "dev" => Some(name),
        "push test" => Some("chat"),
        _ => None,
    }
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

fn section_link(command: &Command) -> String {
    format!("[`{}`](#{})", command.get_name(), full_name(command).replace(' ', "-"))
}

fn subcommand_table(command: &Command) -> String {
    let row =
        |child: &Command| [section_link(child), paragraph(&child.get_about().unwrap().to_string())];
    table(["command", "does"], &subcommands(command).map(row).collect::<Vec<_>>())
}

fn argument_list(rows: &[ArgumentRow]) -> String {
    let items: Vec<_> = rows.iter().map(|[name, text]| format!("- {name}: {text}\n")).collect();
    if items.is_empty() { String::new() } else { format!("\n{}", items.concat()) }
}

fn section(command: &Command, rows: &[ArgumentRow], shared: &[SharedOption]) -> String {
    let name = full_name(command);
    let level = if name.contains(' ') { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let children: Vec<_> = subcommands(command).map(section_link).collect();
    let child_options = options_under(name, shared);
    let mut own = rows.to_vec();
    own.retain(|row| shared.iter().all(|it| it.row != *row));

    let mut section = format!("\n{level} `{name}`\n{}", help_text(&about));
    // The examples of a group without arguments would repeat those of its subcommands.
    if children.is_empty() || !rows.is_empty() {
        section += &usage_and_examples(command);
    }
    if !children.is_empty() {
        section += &format!("\nSubcommands: {}.\n", children.join(", "));
    }
    section += &argument_list(&own);
    if !child_options.is_empty() {
        section += &format!("\nOptions of several subcommands:\n{}", argument_list(&child_options));
    }
    section + &links(name, rows, shared)
}

/// Leaves out a usage that says no more than the heading, and the examples of `--output`.
fn usage_and_examples(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let after_help = command.get_after_help().unwrap().to_string();
    let shows_output =
        |line: &str| line.starts_with("  switchboard") && line.ends_with("--output json");
    let lines: Vec<_> = after_help.split('\n').filter(|line| !shows_output(line)).collect();
    let after_help = lines.join("\n");
    if usage == format!("Usage: switchboard {} [OPTIONS]", full_name(command)) {
        help_text(&after_help)
    } else if after_help.starts_with("Examples:") {
        help_text(&format!("{usage}\n{after_help}"))
    } else {
        format!("\n```text\n{usage}\n```\n{}", help_text(&after_help))
    }
}

/// Names the options of a command that are described elsewhere, with links.
fn links(name: &str, rows: &[ArgumentRow], shared: &[SharedOption]) -> String {
    let mut options: Vec<_> = shared.iter().filter(|it| rows.contains(&it.row)).collect();
    if options.iter().any(|it| flag(&it.row) == "--store") {
        options.retain(|it| !CERTIFICATE_FLAGS.contains(&flag(&it.row)));
    }
    options.sort_by_key(|it| std::cmp::Reverse(it.parent.len()));
    let link = |options: &[&SharedOption]| {
        let flags = options.iter().map(|it| flag(&it.row)).collect::<Vec<_>>().join("`, `");
        match options[0].parent.as_str() {
            "" => format!("[Common options](#common-options): `{flags}`."),
            parent => format!("[Options of `{parent}`](#{}): `{flags}`.", parent.replace(' ', "-")),
        }
    };
    let mut links: Vec<_> = options.chunk_by(|a, b| a.parent == b.parent).map(link).collect();
    links.extend(settings_page(name).map(|page| match page == name {
        true => format!("The other flags are in the [settings of `{page}`]({page}.md)."),
        false => format!("The other flags are those of [`[push]` and `[events]`]({page}.md#push)."),
    }));
    if links.is_empty() { String::new() } else { format!("\n{}\n", links.join(" ")) }
}

/// The arguments of `command`, without the flags of its settings.
fn argument_rows(command: &Command, configurations: &[Configuration]) -> Vec<ArgumentRow> {
    let page = settings_page(full_name(command));
    let configuration = configurations.iter().filter(|it| Some(it.name) == page);
    let mut omitted = vec!["help", "output"];
    omitted.extend(configuration.flat_map(|it| &it.settings).map(|setting| setting.key.as_str()));
    let is_listed = |arg: &&Arg| !arg.is_hide_set() && !omitted.contains(&arg.get_id().as_str());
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
