//! Generates the pages of commands and settings in `docs/reference`.
//! Only tests compile this module.

mod settings;

use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory};
use switchboard_chat::ChatConfig;
use switchboard_gateway::GatewayConfig;
use switchboard_store::StoreConfig;

use self::settings::Configuration;
use crate::Cli;
use crate::command::dev::DevConfig;

const UPDATE_COMMAND: &str = "just reference";

const CONVENTIONS: &str = "\
- Results go to standard output, as a table or, with `--output json`, as JSON. All else goes to standard error.
- The exit code is 0 for success, 1 for a failure, and 2 for invalid arguments or configuration.
- A duration is a number with `ms`, `s`, `m`, `h` or `d`, such as `90s` or `1h30m`. A bare number has the unit that the
  help of its flag names.
- `--store` or `SWITCHBOARD_STORE` names the store nodes for a command. The default is `127.0.0.1:7400`.
";

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn the_reference_pages_match_the_code() {
    let mut dev = Configuration::of_command::<DevConfig>("dev");
    // The default directory depends on the user who runs the test.
    let data = dev.settings.iter_mut().find(|setting| setting.key == "data").unwrap();
    data.default = "~/.local/share/switchboard/dev".into();
    let configurations = [
        Configuration::shared(),
        Configuration::of_command::<StoreConfig>("store"),
        Configuration::of_command::<GatewayConfig>("gateway"),
        Configuration::of_command::<ChatConfig>("chat"),
        dev,
    ];
    let pages = [("commands", command_index()), ("settings", settings::page(&configurations))];
    for (name, text) in pages {
        let text =
            format!("<!-- Generated from the code. To update: {UPDATE_COMMAND} -->\n\n{text}");
        let file = repository_root().join(format!("docs/reference/{name}.md"));
        if std::env::var_os("UPDATE_REFERENCE").is_some() {
            std::fs::write(&file, &text).unwrap();
        }
        let is_current = std::fs::read_to_string(&file).is_ok_and(|stored| stored == text);
        assert!(is_current, "docs/reference/{name}.md is out of date: run `{UPDATE_COMMAND}`");
    }
}

/// The page of commands. It has one row for each, because `--help` has the text.
fn command_index() -> String {
    let mut rows = Vec::new();
    for command in visible_subcommands(&Cli::command()) {
        let about = paragraph(&command.get_about().unwrap().to_string());
        let subcommands: Vec<_> =
            visible_subcommands(command).map(|it| format!("`{}`", it.get_name())).collect();
        rows.push([format!("`{}`", command.get_name()), about, subcommands.join(", ")]);
    }
    format!(
        "# Commands\n\n`switchboard COMMAND --help` describes a command, with its options and \
         examples.\nThe servers also have [settings](settings.md).\n{}\n{CONVENTIONS}",
        table(["command", "does", "subcommands"], &rows)
    )
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

/// Joins the lines of `text`, shows flags as code, and escapes what Markdown would take for markup.
fn paragraph(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let mut markdown = String::new();
    for (index, part) in text.split('`').enumerate() {
        let is_code = index % 2 == 1;
        if is_code {
            markdown += &format!("`{part}`");
        } else {
            markdown += &part.split(' ').map(plain_word).collect::<Vec<_>>().join(" ");
        }
    }
    markdown
}

fn plain_word(word: &str) -> String {
    let core = word.trim_start_matches('(').trim_end_matches([',', '.', ';', ':', ')', ']']);
    // An address would become a link, and a name such as `SWITCHBOARD_*` would start an emphasis.
    let is_code = core.starts_with("--") || core.contains("://") || core.contains("_*");
    if is_code { word.replacen(core, &format!("`{core}`"), 1) } else { word.replace('<', "\\<") }
}

/// Returns a table, or nothing if there are no rows.
fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: &[String; N]| {
        format!("| {} |\n", cells.each_ref().map(|cell| cell.replace('|', "\\|")).join(" | "))
    };
    let body: String = rows.iter().map(line).collect();
    format!("\n| {} |\n|{}\n{body}", header.join(" | "), "---|".repeat(N))
}
