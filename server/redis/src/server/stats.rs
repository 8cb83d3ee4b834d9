//! Counts the commands and the errors of this node's clients, for `INFO`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_node::NodeValues;

use crate::{
    limits::{MADE_UP_NAME_BYTES_MAX, MADE_UP_NAMES_MAX, REFUSAL_LOG_INTERVAL},
    replies::split_array,
};

/// The first words of the store's own errors. Those that scripts make up cannot crowd them out.
const OWN_ERROR_CODES: [&str; 13] = [
    "BUSYKEY",
    "CROSSSLOT",
    "ERR",
    "EXECABORT",
    "LOADING",
    "NOAUTH",
    "NOPERM",
    "NOPROTO",
    "NOSCRIPT",
    "OOM",
    "TRYAGAIN",
    "WRONGPASS",
    "WRONGTYPE",
];

/// A place in the table of commands.
pub(crate) type CommandId = usize;

/// The command that a reply answers.
#[derive(Clone, Default)]
pub(crate) struct ReplyOrigin {
    /// `None` for an unknown command, and for input that is none.
    pub(crate) command: Option<CommandId>,
    /// True if the command was refused before it ran.
    pub(crate) is_rejected: bool,
    /// The client had logged in when it sent the command.
    pub(crate) is_logged_in: bool,
    /// The commands of the transaction, if this is `EXEC`.
    pub(crate) queued: Vec<CommandId>,
    /// The database and the first key of a `WATCH` or an `EXEC` that runs as a task. A step knows its
    /// own keys.
    pub(crate) task_key: Option<(u8, Bytes)>,
}

struct CommandCounts {
    name: &'static str,
    calls: AtomicU64,
    rejected: AtomicU64,
    failed: AtomicU64,
}

pub(crate) struct CommandStats {
    /// By [`CommandId`].
    commands: Vec<CommandCounts>,
    /// The error replies by their first word. The lock is held to count one.
    errors: Mutex<BTreeMap<String, u64>>,
    /// The lock is held to count one.
    refusals: Mutex<Refusals>,
}

impl CommandStats {
    /// `names` are those in the table of commands.
    pub(crate) fn new(names: impl Iterator<Item = &'static str>, values: Arc<NodeValues>) -> Self {
        let build =
            |name| CommandCounts { name, calls: 0.into(), rejected: 0.into(), failed: 0.into() };
        Self {
            commands: names.map(build).collect(),
            errors: Mutex::default(),
            refusals: Mutex::new(Refusals::new(values)),
        }
    }

    pub(crate) fn count_call(&self, command: CommandId) {
        self.commands[command].calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts the errors in an encoded reply that leaves for its client.
    pub(crate) fn count_reply(&self, origin: &ReplyOrigin, reply: &Bytes) {
        if let Some(error) = reply.strip_prefix(b"-") {
            return self.count_error(origin, &String::from_utf8_lossy(error));
        }
        if origin.queued.is_empty() || memchr::memmem::find(reply, b"\n-").is_none() {
            return;
        }
        for (command, item) in
            origin.queued.iter().zip(split_array(reply.clone(), origin.queued.len()))
        {
            let origin = ReplyOrigin {
                command: Some(*command),
                is_logged_in: true,
                ..ReplyOrigin::default()
            };
            self.count_reply(&origin, &item);
        }
    }

    fn count_error(&self, origin: &ReplyOrigin, error: &str) {
        let command = origin.command.map(|id| &self.commands[id]);
        if let Some(CommandCounts { rejected, failed, .. }) = command {
            let count = if origin.is_rejected { rejected } else { failed };
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.refusals.lock().count(command.map(|it| it.name), error, origin.is_logged_in);

        // A script can make up the first word.
        let word = error.split_whitespace().next().unwrap_or_default();
        let is_code = (1..=MADE_UP_NAME_BYTES_MAX).contains(&word.len())
            && word.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
        let mut errors = self.errors.lock();
        let has_room = errors.len() < MADE_UP_NAMES_MAX
            || errors.contains_key(word)
            || OWN_ERROR_CODES.contains(&word);
        let code = if is_code && has_room { word } else { "ERR" };
        *errors.entry(code.to_owned()).or_default() += 1;
    }

    /// Counts the error of a command that a script has called.
    pub(crate) fn count_in_script(&self, name: &[u8], error: &[u8]) {
        let mut names = self.commands.iter().map(|command| command.name);
        let command = names.find(|known| name.eq_ignore_ascii_case(known.as_bytes()));
        self.refusals.lock().count(command, &String::from_utf8_lossy(error), true);
    }

    pub(crate) fn total_errors(&self) -> u64 {
        self.errors.lock().values().sum()
    }

    /// The fields of `INFO commandstats`. No times are taken, but monitors need those fields.
    pub(crate) fn describe_commands(&self) -> Vec<String> {
        let describe = |CommandCounts { name, calls, rejected, failed }: &CommandCounts| {
            let [calls, rejected, failed] =
                [calls, rejected, failed].map(|it| it.load(Ordering::Relaxed));
            (calls + rejected > 0).then(|| {
                format!(
                    "cmdstat_{name}:calls={calls},usec=0,usec_per_call=0.00,\
                     rejected_calls={rejected},failed_calls={failed}"
                )
            })
        };
        self.commands.iter().filter_map(describe).collect()
    }

    /// The fields of `INFO errorstats`.
    pub(crate) fn describe_errors(&self) -> Vec<String> {
        let errors = self.errors.lock();
        errors.iter().map(|(code, count)| format!("errorstat_{code}:count={count}")).collect()
    }

    /// The fields of `INFO refusals`.
    pub(crate) fn describe_refusals(&self) -> Vec<String> {
        self.refusals.lock().describe().collect()
    }
}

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

/// Counts the refused commands by name and cause, for `INFO`, the metrics and the log.
///
/// Many libraries swallow errors, so this may be the only trace of a limiter that does not work.
struct Refusals {
    /// They have the sum for all interfaces.
    values: Arc<NodeValues>,
    /// By command and cause.
    counts: BTreeMap<(String, &'static str), RefusalCount>,
    made_up_names: usize,
}

impl Refusals {
    fn new(values: Arc<NodeValues>) -> Self {
        Self { values, counts: BTreeMap::new(), made_up_names: 0 }
    }

    /// `command` is `None` if the store does not know it. Only a client that has logged in can add
    /// names.
    fn count(&mut self, command: Option<&str>, error: &str, is_logged_in: bool) {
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
    fn describe(&self) -> impl Iterator<Item = String> {
        let counts = self.counts.iter();
        counts.map(|((name, cause), refusal)| {
            format!("refused_{name}_{cause}:count={}", refusal.count)
        })
    }
}
