//! Encodes the steps that a node sends to a leader. `docs/file-format.md` has the layout.

use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use switchboard_engine::internal::{
    ValueKey,
    codec::{ByteReader, put_varint},
};

use super::{
    RespStep, Transaction, ValueStamp,
    call::{CallTarget, DataCommand, FindCommand, ScriptCall, StepCall},
};
use crate::{LuaScript, ScriptInput, keyspace::NAMESPACES};

const VERSION: u8 = 1;
const COMMAND: u8 = 0;
const SCRIPT: u8 = 1;
const TRANSACTION: u8 = 2;

pub(super) fn encode_steps(steps: &[Arc<RespStep>]) -> Bytes {
    let out = BytesMut::with_capacity(steps.iter().map(|step| step.size()).sum());
    let mut encoder = StepEncoder { out, scripts: Vec::new() };
    encoder.out.put_u8(VERSION);
    encoder.put_count(steps.len());
    for step in steps {
        match &**step {
            RespStep::Single(call) => encoder.put_call(call),
            RespStep::Transaction(transaction) => encoder.put_transaction(transaction),
        }
    }
    encoder.out.freeze()
}

struct StepEncoder<'a> {
    out: BytesMut,
    /// Each source is sent once.
    scripts: Vec<&'a Arc<LuaScript>>,
}

impl<'a> StepEncoder<'a> {
    fn put_transaction(&mut self, transaction: &'a Transaction) {
        self.out.put_slice(&[TRANSACTION, transaction.is_resp3.into()]);
        self.put_count(transaction.watched.len());
        for (name, stamp) in &transaction.watched {
            let (_, namespace, key) = name.parts();
            self.put_word(namespace);
            self.put_word(key);
            self.out.put_u64_le(stamp.version);
            self.out.put_u64_le(stamp.expires_at_ms.unwrap_or(0));
            self.out.put_u64_le(stamp.absence_mark);
        }
        self.put_count(transaction.calls.len());
        transaction.calls.iter().for_each(|call| self.put_call(call));
    }

    fn put_call(&mut self, call: &'a StepCall) {
        match &call.target {
            CallTarget::Command(command, arguments) => {
                self.out.put_slice(&[COMMAND, call.is_resp3.into(), call.database]);
                self.put_count(1 + arguments.len());
                self.put_word(command.name.as_bytes());
                arguments.iter().for_each(|word| self.put_word(word));
            }
            CallTarget::Script(ScriptCall { script, input, .. }) => {
                self.out.put_slice(&[SCRIPT, call.is_resp3.into(), call.database]);
                let number = self.scripts.iter().position(|sent| Arc::ptr_eq(sent, script));
                self.put_count(number.unwrap_or(self.scripts.len()));
                if number.is_none() {
                    self.put_word(script.source());
                    self.scripts.push(script);
                }
                for words in [&input.keys, &input.arguments] {
                    self.put_count(words.len());
                    words.iter().for_each(|word| self.put_word(word));
                }
            }
        }
    }

    fn put_word(&mut self, word: &[u8]) {
        self.put_count(word.len());
        self.out.extend_from_slice(word);
    }

    fn put_count(&mut self, count: usize) {
        put_varint(&mut self.out, count as u64);
    }
}

/// `None` if the bytes are damaged, or name a command that this build lacks.
pub(crate) fn decode_steps(bytes: Bytes, find_command: FindCommand) -> Option<Vec<Arc<RespStep>>> {
    let mut parser = StepParser {
        reader: ByteReader::new(bytes),
        scripts: Vec::new(),
        words: Vec::new(),
        find_command,
    };
    parser.reader.version("steps", VERSION).ok()?;
    let steps = parser.list(|parser| parser.step().map(Arc::new))?;
    parser.reader.expect_end().is_ok().then_some(steps)
}

struct StepParser {
    reader: ByteReader,
    scripts: Vec<Arc<LuaScript>>,
    /// The words of the current command. All commands reuse this memory.
    words: Vec<Bytes>,
    find_command: FindCommand,
}

impl StepParser {
    fn step(&mut self) -> Option<RespStep> {
        let head @ [kind, is_resp3] = self.reader.array().ok()?;
        if kind != TRANSACTION {
            return self.call(head).map(RespStep::Single);
        }
        let watched = self.list(Self::watched_key)?;
        let calls =
            self.list(|parser| parser.reader.array().ok().and_then(|head| parser.call(head)))?;
        Some(RespStep::Transaction(Transaction { calls, watched, is_resp3: is_resp3 != 0 }))
    }

    fn watched_key(&mut self) -> Option<(ValueKey, ValueStamp)> {
        let name = ValueKey::new(&[], &self.word()?, &self.word()?).ok()?;
        let version = self.reader.u64().ok()?;
        let expires_at_ms = Some(self.reader.u64().ok()?).filter(|at_ms| *at_ms != 0);
        let absence_mark = self.reader.u64().ok()?;
        Some((name, ValueStamp { version, expires_at_ms, absence_mark }))
    }

    fn call(&mut self, [kind, is_resp3]: [u8; 2]) -> Option<StepCall> {
        let is_resp3 = is_resp3 != 0;
        let database =
            self.reader.u8().ok().filter(|number| usize::from(*number) < NAMESPACES.len())?;
        let target = match kind {
            COMMAND => {
                self.words.clear();
                for _ in 0..self.reader.varint_count(1).ok()? {
                    let word = self.word()?;
                    self.words.push(word);
                }
                let command = match &self.words[..] {
                    [name, _] if name == DataCommand::MARK_ABSENCE.name => {
                        DataCommand::MARK_ABSENCE
                    }
                    words => (self.find_command)(words).ok()?,
                };
                CallTarget::Command(command, self.words.drain(..).skip(1).collect())
            }
            SCRIPT => {
                let script = self.script()?;
                let keys = self.list(Self::word)?;
                let input = ScriptInput { keys, arguments: self.list(Self::word)?, is_resp3 };
                CallTarget::Script(ScriptCall { script, input, find_command: self.find_command })
            }
            _ => return None,
        };
        Some(StepCall { target, database, is_resp3 })
    }

    fn script(&mut self) -> Option<Arc<LuaScript>> {
        let number = usize::try_from(self.reader.varint().ok()?).ok()?;
        if number == self.scripts.len() {
            let source = self.word()?;
            self.scripts.push(Arc::new(LuaScript::new(&source)));
        }
        self.scripts.get(number).cloned()
    }

    fn word(&mut self) -> Option<Bytes> {
        self.reader.varint_count(1).and_then(|len| self.reader.bytes(len)).ok()
    }

    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let count = self.reader.varint_count(1).ok()?;
        (0..count).map(|_| item(self)).collect()
    }
}
