//! Checks of the repository itself: its structure, its documentation and its generated files.

mod alarms;
mod benchmarks;
mod dependencies;
mod documentation;
mod metrics;
mod modules;
mod permissions;
mod reasons;
mod routes;
mod tasks;
mod versions;
mod web_client;

use std::path::{Path, PathBuf};

use cargo_metadata::{Metadata, MetadataCommand};

fn repository_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

fn read_cargo_metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(repository_root().join("Cargo.toml"))
        // Dependencies are not resolved, because that could need the network.
        .no_deps()
        .exec()
        .expect("cargo metadata")
}

/// True for the folders of Git, of builds, and of the caches of tools.
fn is_generated_folder(name: &str) -> bool {
    let is_hidden = name.starts_with('.') && ![".cargo", ".ci", ".github"].contains(&name);
    is_hidden || name.starts_with("target") || ["node_modules", "__pycache__"].contains(&name)
}

/// Lists the repository's files whose paths end in one of `endings`. Does not ask Git, because the
/// sources may come from an archive.
fn list_files(endings: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![repository_root()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let entry = entry.unwrap();
            let path = entry.path();
            if entry.file_type().unwrap().is_dir() {
                if !is_generated_folder(&entry.file_name().to_string_lossy()) {
                    folders.push(path);
                }
            } else if endings.iter().any(|ending| path.to_string_lossy().ends_with(ending)) {
                files.push(path);
            }
        }
    }
    assert!(!files.is_empty(), "no file ends in one of {endings:?}");
    files.sort();
    files
}

/// Reads a file of Rust up to its unit tests.
fn read_without_tests(file: &Path) -> String {
    let code = std::fs::read_to_string(file).unwrap();
    code.split("\nmod tests {").next().unwrap().to_owned()
}

/// Compares a page of `docs/reference` with `text`. With `UPDATE_REFERENCE`, writes the page first.
fn check_reference_page(name: &str, text: &str) {
    let text = format!("<!-- Generated from the code. To update: just reference -->\n\n{text}");
    let file = repository_root().join(format!("docs/reference/{name}.md"));
    if std::env::var_os("UPDATE_REFERENCE").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    let is_current = std::fs::read_to_string(&file).is_ok_and(|stored| stored == text);
    assert!(is_current, "docs/reference/{name}.md is out of date: run `just reference`");
}
