//! The steps that commands leave for the pipeline, and the plan that collects them.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::{Expiry, ValueKey, ValueReply, WriteValue};
use switchboard_node::{DataSelection, ValueView, data_len};

use super::draft::KeyDraft;
use crate::{
    LuaScript, RespError, RespReply, ScriptInput,
    results::{RespResult, check_value_len},
    server::RespServer,
};

/// Builds the step for a key and its arguments.
pub(crate) type KeyStep = fn(ValueKey, &[Bytes]) -> RespStep;
pub(crate) type PlanCommand = fn(&mut CommandPlan, &[Bytes]) -> RespResult<()>;
pub(crate) type ReadReply = Box<dyn Fn(Option<ValueView>) -> RespResult + Send>;
type DraftChange = Box<dyn Fn(&mut KeyDraft, ValueKey) -> RespResult + Send>;

pub(crate) const NOT_IN_SCRIPT: RespError =
    RespError::fixed("ERR This Redis command is not allowed from script");

pub(crate) enum RespStep {
    Reply(RespReply),
    /// Begins an array whose items are the replies of further steps.
    ArrayHead(usize),
    /// Adds up the integers of this many further steps, and replies once.
    Sum(usize, fn(i64) -> RespReply),
    /// Says whether later replies are in RESP3.
    Protocol(bool),
    /// Replies with a string. The second field says what another kind of value gets.
    Get(ValueKey, fn() -> RespResult),
    /// Reads all but the data.
    Inspect(ValueKey, fn(Option<ValueView>) -> RespResult),
    /// Reads the data of one key, or some of its fields.
    Read(ValueKey, DataSelection, ReadReply),
    Write(WriteValue, fn(ValueReply) -> RespReply),
    Update(ValueKey, DraftChange),
    /// `GETEX`. Redis reports an invalid time only if there is a value.
    GetAndTouch(ValueKey, RespResult<Expiry>),
    Script(Arc<ScriptCall>),
    /// Becomes a step for each key, some at a time.
    EachKey(KeyList),
    Atomic(Box<AtomicSteps>),
    /// A channel and a message.
    Publish(Bytes, Bytes),
    /// Runs by itself, after all earlier steps. It uses no key.
    Run(BoxFuture<'static, RespResult>),
    /// The same, but it uses several keys. So it cannot be part of something atomic.
    RunOnKeys(BoxFuture<'static, RespResult>),
}

pub(crate) struct ScriptCall {
    pub(crate) script: Arc<LuaScript>,
    pub(crate) input: ScriptInput,
    pub(crate) namespace: Bytes,
    /// The first of its keys, which it will probably use.
    pub(crate) first_key: Option<ValueKey>,
    /// Gets the words of each `redis.call`.
    pub(crate) plan_command: PlanCommand,
}

/// Steps on one key that take effect together.
pub(crate) struct AtomicSteps {
    pub(crate) key: Option<ValueKey>,
    pub(crate) steps: Vec<RespStep>,
    /// What `WATCH` has seen of the key.
    pub(crate) watched: Option<WatchedState>,
    /// Whether the steps make one reply, which an error of the store then replaces.
    pub(crate) is_one_reply: bool,
}

/// The version and the expiry of a value, or 0 and `None`. It is set when the read has been answered.
pub(crate) type WatchedState = Arc<OnceLock<(u64, Option<u64>)>>;

/// The keys of a command that may name millions.
pub(crate) struct KeyList {
    pub(crate) namespace: Bytes,
    pub(crate) words: std::vec::IntoIter<Bytes>,
    pub(crate) words_per_key: usize,
    pub(crate) step: KeyStep,
}

impl KeyList {
    /// The steps of the next keys, for one batch.
    pub(crate) fn take_steps(&mut self) -> Vec<RespStep> {
        let words =
            Vec::from_iter(self.words.by_ref().take(ITEMS_PER_BATCH_MAX * self.words_per_key));
        let build = |item: &[Bytes]| match ValueKey::new(&[], &self.namespace, &item[0]) {
            Ok(key) => (self.step)(key, &item[1..]),
            Err(error) => RespStep::Reply(RespReply::Error(error.into())),
        };
        words.chunks(self.words_per_key).map(build).collect()
    }
}

impl RespStep {
    /// The key of a step that has one.
    pub(crate) fn key(&self) -> Option<&ValueKey> {
        match self {
            Self::Get(key, _)
            | Self::Inspect(key, _)
            | Self::Read(key, ..)
            | Self::Update(key, _)
            | Self::GetAndTouch(key, _) => Some(key),

            Self::Write(write, _) => Some(&write.key),
            Self::Script(call) => call.first_key.as_ref(),
            _ => None,
        }
    }

    pub(crate) fn has_several_keys(&self) -> bool {
        matches!(self, Self::EachKey(_) | Self::RunOnKeys(_))
    }

    /// Replaces the work of the step by an error. A list of keys stays: a lost shard fails at once.
    pub(crate) fn refuse(&mut self, error: &RespError) {
        match self {
            Self::Reply(_) | Self::ArrayHead(_) | Self::Sum(..) | Self::Protocol(_) => {}
            Self::EachKey(_) => {}
            Self::Atomic(atomic) if !atomic.is_one_reply => {
                atomic.steps.iter_mut().for_each(|step| step.refuse(error));
                atomic.key = None;
            }
            _ => *self = Self::Reply(RespReply::Error(error.clone())),
        }
    }
}

/// A connection has one, and so has each call of a script.
pub(crate) struct CommandPlan {
    pub(crate) server: Arc<RespServer>,
    pub(crate) namespace: Bytes,
    pub(crate) steps: VecDeque<RespStep>,
}

impl CommandPlan {
    pub(crate) fn new(server: Arc<RespServer>, namespace: Bytes) -> Self {
        Self { server, namespace, steps: VecDeque::new() }
    }

    /// Names a key in the selected database.
    pub(crate) fn key(&self, key: &Bytes) -> RespResult<ValueKey> {
        Ok(ValueKey::new(&[], &self.namespace, key)?)
    }

    pub(crate) fn push(&mut self, step: RespStep) -> RespResult<()> {
        self.steps.push_back(step);
        Ok(())
    }

    pub(crate) fn reply(&mut self, reply: RespReply) -> RespResult<()> {
        self.push(RespStep::Reply(reply))
    }

    /// Builds a long reply only when it is due, so that a pipeline does not hold thousands of them.
    pub(crate) fn reply_later(
        &mut self,
        build: impl FnOnce() -> RespReply + Send + 'static,
    ) -> RespResult<()> {
        self.push(RespStep::Run(Box::pin(async move { Ok(build()) })))
    }

    /// Replies from what is known of a value without its data.
    pub(crate) fn inspect(
        &mut self,
        key: &Bytes,
        reply: fn(Option<ValueView>) -> RespResult,
    ) -> RespResult<()> {
        self.push(RespStep::Inspect(self.key(key)?, reply))
    }

    pub(crate) fn write(
        &mut self,
        write: WriteValue,
        reply: fn(ValueReply) -> RespReply,
    ) -> RespResult<()> {
        check_value_len(data_len(&write))?;
        self.push(RespStep::Write(write, reply))
    }

    /// Makes a change that depends on the old value. `change` runs again if another client was faster.
    pub(crate) fn update(
        &mut self,
        key: &Bytes,
        change: impl Fn(&mut KeyDraft, ValueKey) -> RespResult + Send + 'static,
    ) -> RespResult<()> {
        self.push(RespStep::Update(self.key(key)?, Box::new(change)))
    }

    /// Adds a step for each key. `words` has the keys, each followed by `words_per_key - 1` arguments.
    pub(crate) fn for_each_key(
        &mut self,
        words: &[Bytes],
        words_per_key: usize,
        step: KeyStep,
    ) -> RespResult<()> {
        for item in words.chunks(words_per_key) {
            self.key(&item[0])?;
            item[1..].iter().try_for_each(|value| check_value_len(value.len()))?;
        }
        let mut items = words.chunks(words_per_key);
        if items.len() <= ITEMS_PER_BATCH_MAX && items.clone().all(|item| item[0] == words[0]) {
            return items.try_for_each(|item| self.push(step(self.key(&item[0])?, &item[1..])));
        }
        let (namespace, words) = (self.namespace.clone(), Vec::from(words).into_iter());
        self.push(RespStep::EachKey(KeyList { namespace, words, words_per_key, step }))
    }
}
