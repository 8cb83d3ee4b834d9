//! Generates the pages of commands and settings in `docs/reference`.
//! Only tests compile this module.

mod commands;
mod settings;

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use switchboard_chat::ChatConfig;
use switchboard_gateway::GatewayConfig;
use switchboard_store::StoreConfig;

use self::settings::Configuration;
use crate::Cli;
use crate::command::dev::DevConfig;

const UPDATE_COMMAND: &str = "UPDATE_REFERENCE=1 cargo test -p switchboard-cli --lib reference";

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
    let mut pages = vec![("commands", commands::page(Cli::command(), &configurations))];
    pages.extend(configurations.iter().map(|it| (it.name, settings::page(it, &configurations))));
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

/// Joins the lines of `text`, shows flags as code, and escapes what Markdown would take for markup.
fn paragraph(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let convert = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split(' ').map(plain_word).collect::<Vec<_>>().join(" "),
        _ => format!("`{part}`"),
    };
    text.split('`').enumerate().map(convert).collect()
}

fn plain_word(word: &str) -> String {
    let core = word.trim_start_matches('(').trim_end_matches([',', '.', ';', ':', ')', ']']);
    // An address would become a link, and a name such as `SWITCHBOARD_*` would start an emphasis.
    let is_code = core.starts_with("--") || core.contains("://") || core.contains("_*");
    match is_code {
        true => word.replacen(core, &format!("`{core}`"), 1),
        false => word.replace('<', "\\<"),
    }
}

/// Converts the paragraphs of a help text. Those with indented lines keep their layout.
fn help_text(text: &str) -> String {
    let convert = |part: &str| match part.lines().any(|line| line.starts_with("  ")) {
        true => format!("\n```text\n{part}\n```\n"),
        false => format!("\n{}\n", paragraph(part)),
    };
    text.split("\n\n").filter(|part| !part.trim().is_empty()).map(convert).collect()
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
