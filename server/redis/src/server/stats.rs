//! Counts the commands and the errors of this node's clients, for `INFO`.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_node::NodeValues;

use super::refusals::Refusals;
use crate::{
    limits::{MADE_UP_NAME_BYTES_MAX, MADE_UP_NAMES_MAX},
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
