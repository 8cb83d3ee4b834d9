//! Checks that the servers give no reason of an error that the manual lacks, and generates that page.

use std::collections::BTreeSet;

use switchboard_api::reasons::TOPICS;

use super::{check_reference_page, list_files, read_without_tests};

const INTRODUCTION: &str = "\
# Reasons of errors

A program acts on the `reason` of an error, which keeps its name in later releases. The message is for people: it has
the wrong value and the [limit](../limits.md), and may change. [gRPC](../protocol.md#errors-of-the-store) and
[HTTP](../http-api.md#errors) use the same reasons.
";

/// The files in which the store makes its errors.
const ERROR_FILES: &[&str] = &[
    "client/api/src/validate.rs",
    "raft/controller/src/error.rs",
    "server/admin/src/errors.rs",
    "server/http/src/problem.rs",
    "server/messaging/src/errors.rs",
    "server/node/src/errors.rs",
];

fn is_reason(text: &str) -> bool {
    text.len() > 2 && text.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
}

#[test]
fn every_reason_of_an_error_has_a_meaning() {
    let reasons = TOPICS.iter().flat_map(|topic| topic.reasons);
    let explained: BTreeSet<&str> = reasons.map(|(name, _)| *name).collect();
    let files = list_files(ERROR_FILES);
    assert_eq!(files.len(), ERROR_FILES.len());
    for file in files {
        for reason in read_without_tests(&file).split('"').filter(|text| is_reason(text)) {
            assert!(explained.contains(reason), "add {reason} to client/api/src/reasons.rs");
        }
    }
}

#[test]
fn the_reference_of_errors_matches_the_code() {
    let mut page = INTRODUCTION.to_owned();
    for topic in TOPICS {
        page += &format!("\n## {}\n\n| reason | meaning |\n|---|---|\n", topic.title);
        for (name, meaning) in topic.reasons {
            page += &format!("| `{name}` | {} |\n", meaning.trim());
        }
    }
    check_reference_page("errors", &page);
}
