//! Checks that the web client's build output is up to date. The output is committed, so that
//! building Switchboard needs no WebAssembly compiler.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// The inputs of `client/web/build`. That script contains the same list.
const SOURCES: [&str; 8] = [
    "client/api/proto/switchboard/device",
    "client/api/src/franking.rs",
    "client/core/Cargo.toml",
    "client/core/src",
    "client/web/Cargo.lock",
    "client/web/Cargo.toml",
    "client/web/src",
    "client/web/ts",
];

fn add_files(path: &Path, files: &mut Vec<PathBuf>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            add_files(&entry.unwrap().path(), files);
        }
    } else {
        files.push(path.to_owned());
    }
}

#[test]
fn the_built_web_client_is_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut files = Vec::new();
    SOURCES.iter().for_each(|source| add_files(&root.join(source), &mut files));
    let current: BTreeMap<String, String> = files
        .iter()
        .map(|file| {
            let digest = Sha256::digest(fs::read(file).unwrap());
            let digest = digest.iter().map(|byte| format!("{byte:02x}")).collect();
            (file.strip_prefix(&root).unwrap().display().to_string(), digest)
        })
        .collect();
    let built = fs::read_to_string(root.join("client/web/dist/sources.sha256")).unwrap();
    let built: BTreeMap<String, String> = built
        .lines()
        .filter_map(|line| line.split_once("  "))
        .map(|(digest, file)| (file.to_owned(), digest.to_owned()))
        .collect();
    let files = current.keys().chain(built.keys());
    let changed: Vec<_> = files.filter(|file| current.get(*file) != built.get(*file)).collect();
    assert!(
        changed.is_empty(),
        "run `client/web/build`, because these files have changed: {changed:?}"
    );
}
