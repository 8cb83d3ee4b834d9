//! Checks that every metric has a description, and generates the page that lists them.

use std::collections::{BTreeMap, BTreeSet};

use super::{check_reference_page, list_files, read_without_tests, repository_root};

const INTRODUCTION: &str = "\
# Metrics

Every process serves these at `/metrics`; see [Monitor](../operations/monitor.md#metrics-and-alerts). A name that ends
in `_total` is a counter. Many counters appear only with their first event.
";

/// The headings of the page. A metric stands under the first one that has a prefix of its name.
const SECTIONS: &[(&str, &str)] = &[
    ("Cluster", "switchboard_cluster_"),
    ("Store nodes", "switchboard_store_"),
    ("Gateways", "switchboard_gateway_"),
    ("Chat processes", "switchboard_chat_"),
    ("All processes", ""),
];

/// The code of all servers, without their unit tests.
fn read_server_code() -> Vec<String> {
    let servers = repository_root().join("server");
    list_files(&[".rs"])
        .into_iter()
        .filter(|file| {
            file.strip_prefix(&servers).is_ok_and(|path| path.iter().any(|part| part == "src"))
        })
        .map(|file| read_without_tests(&file))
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

/// The argument after the name of a metric, if it is a description. The other strings after a name
/// are labels: `"outcome" => outcome`.
fn find_description(after_name: &str) -> Option<String> {
    let argument = after_name.strip_prefix(',')?.trim_start();
    let (text, rest) = argument.strip_prefix('"')?.split_once('"')?;
    if rest.trim_start().starts_with("=>") {
        return None;
    }
    // A backslash continues a string on the next line.
    let words: Vec<_> = text.split_whitespace().filter(|word| *word != "\\").collect();
    Some(words.join(" "))
}

fn find_descriptions(code: &[String]) -> BTreeMap<&str, String> {
    let names = code.iter().flat_map(|code| metric_names(code));
    names.filter_map(|(name, after_name)| Some((name, find_description(after_name)?))).collect()
}

#[test]
fn every_metric_has_a_description() {
    let code = read_server_code();
    let descriptions = find_descriptions(&code);
    assert!(!descriptions.is_empty(), "the code of the servers has metrics");
    let names = code.iter().flat_map(|code| metric_names(code)).map(|(name, _)| name);
    let missing: BTreeSet<_> = names.filter(|name| !descriptions.contains_key(name)).collect();
    assert!(missing.is_empty(), "these metrics have no description: {missing:#?}");
}

#[test]
fn the_reference_of_metrics_matches_the_code() {
    let code = read_server_code();
    let mut descriptions = find_descriptions(&code);
    let mut page = INTRODUCTION.to_owned();
    for (heading, prefix) in SECTIONS {
        page += &format!("\n## {heading}\n\n| metric | meaning |\n|---|---|\n");
        for (name, meaning) in descriptions.extract_if(.., |name, _| name.starts_with(prefix)) {
            page += &format!("| `{name}` | {meaning} |\n");
        }
    }
    check_reference_page("metrics", &page);
}
