//! Checks that the files, tests, settings and headings named in the documentation exist.

use std::collections::BTreeSet;
use std::path::Path;

use super::{list_files, repository_root};

/// Folders of the repository that a path in the documentation may begin with.
const FOLDERS: &[&str] = &[
    "benches/",
    "client/",
    "docs/",
    "engine/",
    "fuzz/",
    "packaging/",
    "raft/",
    "scripts/",
    "server/",
];

/// A word in the manual with at least this many underscores must exist in the code.
const NAME_UNDERSCORES_MIN: usize = 3;

fn read(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap()
}

/// Removes the fenced code blocks from `text`.
fn strip_code_blocks(text: &str) -> String {
    text.split("\n```").step_by(2).collect()
}

/// Words between single backticks.
fn code_words(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The anchor that a heading gets: lower case, spaces as hyphens, without punctuation.
fn heading_to_anchor(heading: &str) -> String {
    let kept = heading.to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().trim().replace(' ', "-")
}

fn read_anchors(file: &Path) -> BTreeSet<String> {
    let text = strip_code_blocks(&read(file));
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| heading_to_anchor(line.trim_start_matches('#'))).collect()
}

/// The words with enough underscores. Unoptimized, a loop over bytes is much faster than `split`.
fn find_long_names(code: &str) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    let bytes = code.as_bytes();
    let mut start = 0;
    let mut end = 0;
    let mut underscores = 0;
    while end < bytes.len() {
        if bytes[end] == b'_' {
            underscores += 1;
        } else if !bytes[end].is_ascii_alphanumeric() {
            if underscores >= NAME_UNDERSCORES_MIN {
                names.insert(&code[start..end]);
            }
            start = end + 1;
            underscores = 0;
        }
        end += 1;
    }
    names
}

#[test]
fn paths_and_names_in_the_documentation_exist() {
    let code: String = list_files(&[".rs", ".toml", ".proto", ".sh"])
        .iter()
        .chain(&list_files(&["scripts/python-client"]))
        .map(|file| read(file))
        .collect();
    let names = find_long_names(&code);
    let mut missing = Vec::new();
    for page in list_files(&[".md"]) {
        for word in code_words(&strip_code_blocks(&read(&page))) {
            let is_path = FOLDERS.iter().any(|folder| word.starts_with(folder));
            let is_plain = !word.contains([' ', '*', '{', '<', '…']);
            let is_name = word.matches('_').count() >= NAME_UNDERSCORES_MIN
                && word.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
            let exists = if is_path && is_plain {
                repository_root().join(word.split(':').next().unwrap()).exists()
            } else {
                !is_name || names.contains(word)
            };
            if !exists {
                missing.push(format!(
                    "{}: {word}",
                    page.strip_prefix(repository_root()).unwrap().display()
                ));
            }
        }
    }
    assert!(missing.is_empty(), "the documentation names missing files or names: {missing:#?}");
}

#[test]
fn links_between_pages_lead_somewhere() {
    let mut broken = Vec::new();
    for page in list_files(&[".md"]) {
        let text = strip_code_blocks(&read(&page));
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target =
                if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            let is_found =
                target.exists() && (heading.is_empty() || read_anchors(&target).contains(heading));
            if !is_found {
                broken.push(format!(
                    "{}: {link}",
                    page.strip_prefix(repository_root()).unwrap().display()
                ));
            }
        }
    }
    assert!(broken.is_empty(), "these links are broken: {broken:#?}");
}
