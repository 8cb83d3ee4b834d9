//! One command or script, with its arguments.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use crate::{
    LuaScript, RespError, RespReply, ScriptInput,
    keyspace::{INTERRUPTED, Keyspace, name_key},
    notices::{Notice, NoticeKind},
    replies::ReplyWriter,
    results::{RespResult, check_value_len},
};

/// The words after a command's name. Up to three need no allocation, and most commands have no more.
pub(crate) type CallArguments = SmallVec<[Bytes; 3]>;
/// A command gets its arguments, whose number has been checked, and returns its reply.
pub(crate) type DataHandler = fn(&mut Keyspace<'_>, &[Bytes]) -> RespResult;
/// Finds the command for a name with its arguments.
pub(crate) type FindCommand = fn(&[Bytes]) -> RespResult<DataCommand>;

/// Which arguments are keys, and what becomes of the command if they cannot be atomic together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyArguments {
    NoKey,
    First,
    /// The word after a subcommand, if there is one.
    Second,
    /// The old and the new name of a value.
    Two,
    /// The counts for each key are added up.
    All,
    /// The reply has an item for each key.
    Listed,
    /// Each key is followed by its value.
    Pairs,
    /// Like `Pairs`, but the command cannot run key by key.
    JointPairs,
    /// Like `All`, but the command cannot run key by key.
    Joint,
}

impl KeyArguments {
    pub(crate) fn words_per_key(self) -> usize {
        if matches!(self, Self::Pairs | Self::JointPairs) { 2 } else { 1 }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct DataCommand {
    pub(crate) name: &'static str,
    pub(crate) keys: KeyArguments,
    pub(crate) may_write: bool,
    pub(crate) handler: DataHandler,
}

impl DataCommand {
    /// What `WATCH` sends for a key without a value. No client can call it.
    pub(crate) const MARK_ABSENCE: Self = Self {
        name: "watch",
        keys: KeyArguments::First,
        may_write: false,
        handler: |keyspace, keys| {
            let mark = keyspace.source.mark_absence(&name_key(keyspace.database, &keys[0])?);
            Ok(RespReply::Integer(mark.cast_signed()))
        },
    };

    /// Checks all keys and values first, so that a command with several keys does not fail halfway.
    pub(crate) fn check(&self, arguments: &[Bytes]) -> RespResult<()> {
        if matches!(self.keys, KeyArguments::NoKey | KeyArguments::First | KeyArguments::Second) {
            return Ok(());
        }
        if !arguments.len().is_multiple_of(self.keys.words_per_key()) {
            return Err(RespError::argument_count(self.name));
        }
        for item in arguments.chunks(self.keys.words_per_key()) {
            name_key(0, &item[0])?;
            item[1..].iter().try_for_each(|value| check_value_len(value.len()))?;
        }
        Ok(())
    }

    fn run(&self, keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
        self.check(arguments)?;
        (self.handler)(keyspace, arguments)
    }
}

#[derive(Clone)]
pub(crate) struct ScriptCall {
    pub(crate) script: Arc<LuaScript>,
    pub(crate) input: ScriptInput,
    pub(crate) find_command: FindCommand,
}

impl ScriptCall {
    fn run(&self, keyspace: &mut Keyspace<'_>) -> RespResult {
        let may_block = keyspace.source.may_block();
        let mut call = |words: Vec<Bytes>| {
            self.run_command(keyspace, &words).unwrap_or_else(|error| {
                keyspace.note_refusal(&words[0], &error);
                RespReply::Error(error)
            })
        };
        if may_block {
            // A script that does not compile fails alone. A limit undoes the whole step.
            self.script.check()?;
            let result = self.script.run(&self.input, &mut call);
            return result.map_err(|error| keyspace.refuse_step(error));
        }
        self.script.run_briefly(&self.input, &mut call).ok_or_else(|| {
            keyspace.source.ask_for_thread();
            keyspace.refuse_step(INTERRUPTED)
        })
    }

    fn run_command(&self, keyspace: &mut Keyspace<'_>, words: &[Bytes]) -> RespResult {
        let command = (self.find_command)(words)?;
        if command.may_write && self.script.is_read_only() {
            return Err(RespError::fixed(
                "ERR Write commands are not allowed from read-only scripts.",
            ));
        }
        command.run(keyspace, &words[1..])
    }
}

#[derive(Clone)]
pub(crate) enum CallTarget {
    Command(DataCommand, CallArguments),
    Script(ScriptCall),
}

#[derive(Clone)]
pub(crate) struct StepCall {
    pub(crate) target: CallTarget,
    pub(crate) database: u8,
    pub(crate) is_resp3: bool,
}

impl StepCall {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key_words().map(|key| &key[..])
    }

    pub(crate) fn key_words(&self) -> impl Iterator<Item = &Bytes> {
        let (words, words_per_key) = match &self.target {
            CallTarget::Script(call) => (&call.input.keys[..], 1),
            CallTarget::Command(command, arguments) => match command.keys {
                KeyArguments::NoKey => (&arguments[..0], 1),
                KeyArguments::First => (&arguments[..1], 1),
                KeyArguments::Second => (arguments.get(1..2).unwrap_or_default(), 1),
                keys => (&arguments[..], keys.words_per_key()),
            },
        };
        words.iter().step_by(words_per_key)
    }

    pub(crate) fn may_write(&self) -> bool {
        match &self.target {
            CallTarget::Command(command, _) => command.may_write,
            CallTarget::Script(_) => true,
        }
    }

    /// True if the call can run key by key where its keys cannot be atomic together.
    pub(crate) fn is_divisible(&self) -> bool {
        matches!(&self.target, CallTarget::Command(command, _) if !matches!(command.keys, KeyArguments::JointPairs | KeyArguments::Joint))
    }

    pub(crate) fn is_deletion(&self) -> bool {
        matches!(&self.target, CallTarget::Command(command, _) if matches!(command.name, "del" | "unlink"))
    }

    pub(super) fn script(&self) -> Option<&Arc<LuaScript>> {
        let CallTarget::Script(call) = &self.target else { return None };
        Some(&call.script)
    }

    /// `None` unless the call is a `PUBLISH` or an `SPUBLISH`.
    pub(crate) fn to_publication(&self) -> Option<Notice> {
        let CallTarget::Command(command, arguments) = &self.target else { return None };
        let kind = match command.name {
            "publish" => NoticeKind::Publication,
            "spublish" => NoticeKind::ShardPublication,
            _ => return None,
        };
        Some(Notice { kind, subject: arguments[0].clone(), text: arguments[1].clone() })
    }

    /// A script counts if it has the word in its source or as an argument.
    pub(crate) fn may_publish(&self) -> bool {
        const WORD: &[u8] = b"publish";
        let CallTarget::Script(ScriptCall { script, input, .. }) = &self.target else {
            return self.to_publication().is_some();
        };
        let has_word =
            |text: &[u8]| text.windows(WORD.len()).any(|it| it.eq_ignore_ascii_case(WORD));
        let mut names = input.arguments.iter().filter(|it| it.len() <= "spublish".len());
        has_word(script.source()) || names.any(|it| has_word(it))
    }

    /// Without the source of a script.
    pub(super) fn size(&self) -> usize {
        const HEAD_BYTES: usize = 24;
        let size_of_words =
            |words: &[Bytes]| words.iter().map(|word| 3 + word.len()).sum::<usize>();
        let body_bytes = match &self.target {
            CallTarget::Command(_, arguments) => size_of_words(arguments),
            CallTarget::Script(ScriptCall { input, .. }) => {
                size_of_words(&input.keys) + size_of_words(&input.arguments)
            }
        };
        HEAD_BYTES + body_bytes
    }

    pub(crate) fn run(&self, keyspace: &mut Keyspace<'_>, out: &mut BytesMut) {
        keyspace.database = self.database;
        let result = match &self.target {
            CallTarget::Command(command, arguments) => command.run(keyspace, arguments),
            CallTarget::Script(call) => call.run(keyspace),
        };
        let mut writer = ReplyWriter::new(out, self.is_resp3).up_to(keyspace.reply_bytes_max);
        writer.put(&result.unwrap_or_else(RespReply::Error));
    }
}
