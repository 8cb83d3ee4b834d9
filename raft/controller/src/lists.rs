//! Lists of ids in sentences.

use std::fmt::Display;

use crate::limits::LISTED_IDS_MAX;

/// Writes `node 1`, `nodes 1, 2 and 3`, or `nodes 1, 2, … and 20 more`.
pub fn list_ids(noun: &str, ids: impl Iterator<Item = impl Display>) -> String {
    let mut ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    if ids.len() > LISTED_IDS_MAX {
        let rest = ids.split_off(LISTED_IDS_MAX - 1);
        ids.push(format!("{} more", rest.len()));
    }
    match ids.as_slice() {
        [] => format!("the other {noun}s"),
        [only] => format!("{noun} {only}"),
        [first @ .., last] => format!("{noun}s {} and {last}", first.join(", ")),
    }
}
