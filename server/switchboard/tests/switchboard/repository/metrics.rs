//! Checks that every metric has a description. `/metrics` shows it to operators.

use std::collections::BTreeSet;

use super::{list_files, repository_root};

/// The code of all servers, without their unit tests.
fn read_server_code() -> Vec<String> {
    let servers = repository_root().join("server");
    list_files(&[".rs"])
        .into_iter()
        .filter(|file| {
            file.strip_prefix(&servers).is_ok_and(|path| path.iter().any(|part| part == "src"))
        })
        .map(|file| std::fs::read_to_string(file).unwrap())
        .map(|text| text.split("\nmod tests {").next().unwrap().to_owned())
        .collect()
}

/// The names of metrics in the code, each with the code that follows it.
fn metric_names(code: &str) -> impl Iterator<Item = (&str, &str)> {
    let strings = code.match_indices('"').filter_map(move |(at, _)| code[at + 1..].split_once('"'));
    strings.filter(|(text, _)| {
        (text.starts_with("switchboard_") || text.starts_with("process_"))
            && text.chars().all(|c| c.is_ascii_lowercase() || c == '_')
    })
}

/// Whether the argument after the name of a metric is a description. The other strings after a name
/// are labels: `"outcome" => outcome`.
fn is_described(after_name: &str) -> bool {
    let argument = after_name.strip_prefix(',').map(str::trim_start);
    let text = argument.and_then(|argument| argument.strip_prefix('"')?.split_once('"'));
    text.is_some_and(|(_, rest)| !rest.trim_start().starts_with("=>"))
}

#[test]
fn every_metric_has_a_description() {
    let code = read_server_code();
    let mut described = BTreeSet::new();
    let mut undescribed = BTreeSet::new();
    for (name, after_name) in code.iter().flat_map(|code| metric_names(code)) {
        let names = if is_described(after_name) { &mut described } else { &mut undescribed };
        names.insert(name);
    }
    assert!(!described.is_empty(), "the code of the servers has metrics");
    let missing: Vec<_> = undescribed.difference(&described).collect();
    assert!(missing.is_empty(), "these metrics have no description: {missing:#?}");
}
