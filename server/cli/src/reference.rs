//! Generates the pages in `docs/reference`. Only tests compile this module.

mod commands;
mod markdown;
mod settings;

use std::path::{Path, PathBuf};

use clap::CommandFactory;
use switchboard_chat::ChatConfig;
use switchboard_gateway::GatewayConfig;
use switchboard_store::StoreConfig;

use crate::Cli;
use crate::command::dev::DevConfig;

const UPDATE_COMMAND: &str = "UPDATE_REFERENCE=1 cargo test -p switchboard-cli --lib reference";

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[test]
fn the_reference_pages_match_the_code() {
    // The default directory depends on the user who runs the test.
    let mut dev = DevConfig::default();
    dev.data = "~/.local/share/switchboard/dev".into();
    let pages = [
        ("commands.md", commands::page(Cli::command())),
        ("store.md", settings::page("store", &StoreConfig::default())),
        ("gateway.md", settings::page("gateway", &GatewayConfig::default())),
        ("chat.md", settings::page("chat", &ChatConfig::default())),
        ("dev.md", settings::page("dev", &dev)),
    ];
    for (name, text) in pages {
        let text =
            format!("<!-- Generated from the code. To update: {UPDATE_COMMAND} -->\n\n{text}");
        let file = repository_root().join("docs/reference").join(name);
        if std::env::var_os("UPDATE_REFERENCE").is_some() {
            std::fs::write(&file, &text).unwrap();
        }
        let is_current = std::fs::read_to_string(&file).is_ok_and(|stored| stored == text);
        assert!(is_current, "docs/reference/{name} is out of date: run `{UPDATE_COMMAND}`");
    }
}
