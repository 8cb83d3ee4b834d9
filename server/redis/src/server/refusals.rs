//! Counts the refused commands by name and cause, for `INFO`, the metrics and the log.
//!
//! Many libraries swallow errors, so this may be the only trace of a limiter that does not work.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use switchboard_node::NodeValues;

use crate::limits::{MADE_UP_NAME_BYTES_MAX, MADE_UP_NAMES_MAX, REFUSAL_LOG_INTERVAL};

/// Stands for a command whose name is not kept, and for a cause that has no name.
const OTHER: &str = "other";
const UNKNOWN_COMMAND: &str = "unknown_command";
const UNKNOWN_SUBCOMMAND: &str = "unknown_subcommand";

/// Each cause with parts of its errors. The first match counts. Errors come from the leader as text.
const CAUSES: [(&str, &[&str]); 12] = [
    ("script", &["user_script", "ERR script "]),
    (UNKNOWN_COMMAND, &["ERR unknown command '", "ERR Unknown Redis command"]),
    (UNKNOWN_SUBCOMMAND, &["ERR unknown subcommand '"]),
    ("login", &["NOAUTH ", "WRONGPASS ", "NOPERM ", "wrong passwords"]),
    ("wrong_type", &["WRONGTYPE "]),
    ("memory", &["OOM "]),
    ("old_format", &["`switchboard cluster upgrade`"]),
    ("cross_slot", &["CROSSSLOT "]),
    ("unavailable", &["TRYAGAIN ", "LOADING ", "no leader", "overloaded"]),
    ("not_offered", &["does not offer", "not allowed", "CONFIG SET"]),
    ("too_large", &["too large", "too long", "larger than", "at most", " bytes", " MiB"]),
    ("arguments", &["number of arg", "syntax", " is not ", "valid", "range", "not compatible"]),
];

fn find_cause(error: &str) -> &'static str {
    let found = CAUSES.iter().find(|(_, parts)| parts.iter().any(|part| error.contains(part)));
    found.map_or(OTHER, |(cause, _)| cause)
}

/// The quoted name in an error, if it can be that of a command. Most keys, values and passwords that
/// get into the place of a name have other characters, or are longer.
fn find_made_up_name(error: &str) -> Option<String> {
    let (name, _) = error.split_once('\'')?.1.split_once('\'')?;
    let is_allowed = |byte: u8| byte.is_ascii_alphabetic() || b"._-".contains(&byte);
    let is_name =
        (1..=MADE_UP_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    is_name.then(|| name.to_ascii_lowercase())
}

struct RefusalCount {
    count: u64,
    metric: metrics::Counter,
    logged_at: Option<Instant>,
}

pub(super) struct Refusals {
    /// They have the sum for all interfaces.
    values: Arc<NodeValues>,
    /// By command and cause.
    counts: BTreeMap<(String, &'static str), RefusalCount>,
    made_up_names: usize,
}

impl Refusals {
    pub(super) fn new(values: Arc<NodeValues>) -> Self {
        Self { values, counts: BTreeMap::new(), made_up_names: 0 }
    }

    /// `command` is `None` if the store does not know it. Only a client that has logged in can add
    /// names.
    pub(super) fn count(&mut self, command: Option<&str>, error: &str, is_logged_in: bool) {
        // After this error, clients send the script itself.
        if error.starts_with("NOSCRIPT") {
            return;
        }
        self.values.traffic().count_refusals(1);
        let cause = find_cause(error);
        let made_up = match (command, cause) {
            (None, UNKNOWN_COMMAND) if is_logged_in => find_made_up_name(error),
            (Some(command), UNKNOWN_SUBCOMMAND) if is_logged_in => {
                find_made_up_name(error).map(|name| format!("{command}|{name}"))
            }
            _ => None,
        };
        let name = made_up.filter(|name| self.admit(name, cause));
        let name = name.unwrap_or_else(|| command.unwrap_or(OTHER).to_owned());
        let refusal = self.counts.entry((name.clone(), cause)).or_insert_with(|| {
            let labels = [("command", name.clone()), ("cause", cause.to_owned())];
            let metric = metrics::counter!("switchboard_store_resp_refusals_total", &labels);
            RefusalCount { count: 0, metric, logged_at: None }
        });
        refusal.count += 1;
        refusal.metric.increment(1);
        if refusal.logged_at.is_none_or(|at| at.elapsed() >= REFUSAL_LOG_INTERVAL) {
            refusal.logged_at = Some(Instant::now());
            let total = refusal.count;
            tracing::warn!(command = name, cause, total, "refused a command of a Redis client");
        }
    }

    /// Returns false if there is no room for a further name.
    fn admit(&mut self, name: &str, cause: &'static str) -> bool {
        if self.counts.contains_key(&(name.to_owned(), cause)) {
            return true;
        }
        self.made_up_names += 1;
        self.made_up_names <= MADE_UP_NAMES_MAX
    }

    /// The fields of `INFO`.
    pub(super) fn describe(&self) -> impl Iterator<Item = String> {
        let counts = self.counts.iter();
        counts.map(|((name, cause), refusal)| {
            format!("refused_{name}_{cause}:count={}", refusal.count)
        })
    }
}
