//! The steps that commands leave for the pipeline, and the plan that collects them.

use std::{
    collections::VecDeque,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{GetValuesRequest, StoredValue, ValueRef, ValueWrite, value_write::Expiry},
    validate,
};
use switchboard_redis::{LuaScript, RespError, RespReply, ScriptInput};

use super::{
    draft::KeyDraft,
    results::{RespResult, check_value_len},
    server::RespServer,
};
use crate::data::values::write::WriteResult;

/// Builds the step for a key and its arguments.
pub(super) type KeyStep = fn(ValueRef, &[Bytes]) -> RespStep;
pub(super) type PlanCommand = fn(&mut CommandPlan, &[Bytes]) -> RespResult<()>;
pub(super) type ReadReply = Box<dyn Fn(Option<StoredValue>) -> RespResult + Send>;
type DraftChange = Box<dyn Fn(&mut KeyDraft, ValueRef) -> RespResult + Send>;

pub(super) const NOT_IN_SCRIPT: RespError =
    RespError::fixed("ERR This Redis command is not allowed from script");

pub(super) enum RespStep {
    Reply(RespReply),
    /// Begins an array whose items are the replies of further steps.
    ArrayHead(usize),
    /// Adds up the integers of this many further steps, and replies once.
    Sum(usize, fn(i64) -> RespReply),
    /// Says whether later replies are in RESP3.
    Protocol(bool),
    /// Replies with a string. The second field says what another kind of value gets.
    Get(ValueRef, fn() -> RespResult),
    /// Reads all but the data.
    Inspect(ValueRef, fn(Option<StoredValue>) -> RespResult),
    /// Reads the data of one key, or some of its fields.
    Read(GetValuesRequest, ReadReply),
    Write(ValueWrite, fn(WriteResult) -> RespReply),
    Update(ValueRef, DraftChange),
    /// `GETEX`. Redis reports an invalid time only if there is a value.
    GetAndTouch(ValueRef, RespResult<Option<Expiry>>),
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

pub(super) struct ScriptCall {
    pub(super) script: Arc<LuaScript>,
    pub(super) input: ScriptInput,
    pub(super) namespace: Bytes,
    /// The first of its keys, which it will probably use.
    pub(super) first_key: Option<ValueRef>,
    /// Gets the words of each `redis.call`.
    pub(super) plan_command: PlanCommand,
}

/// Steps on one key that take effect together.
pub(super) struct AtomicSteps {
    pub(super) key: Option<ValueRef>,
    pub(super) steps: Vec<RespStep>,
    /// What `WATCH` has seen of the key.
    pub(super) watched: Option<WatchedState>,
    /// Whether the steps make one reply, which an error of the store then replaces.
    pub(super) is_one_reply: bool,
}

/// The version and the expiry of a value, or zeros. It is set when the read has been answered.
pub(super) type WatchedState = Arc<OnceLock<(u64, u64)>>;

/// The keys of a command that may name millions.
pub(super) struct KeyList {
    pub(super) namespace: Bytes,
    pub(super) words: std::vec::IntoIter<Bytes>,
    pub(super) words_per_key: usize,
    pub(super) step: KeyStep,
}

impl KeyList {
    /// The steps of the next keys, for one batch.
    pub(super) fn take_steps(&mut self) -> Vec<RespStep> {
        let words =
            Vec::from_iter(self.words.by_ref().take(ITEMS_PER_BATCH_MAX * self.words_per_key));
        let build = |item: &[Bytes]| {
            let name =
                ValueRef { namespace: self.namespace.clone(), ..ValueRef::new(item[0].clone()) };
            (self.step)(name, &item[1..])
        };
        words.chunks(self.words_per_key).map(build).collect()
    }
}

impl RespStep {
    /// The key of a step that has one.
    pub(super) fn key(&self) -> Option<&ValueRef> {
        match self {
            Self::Get(key, _)
            | Self::Inspect(key, _)
            | Self::Update(key, _)
            | Self::GetAndTouch(key, _) => Some(key),
            Self::Read(request, _) => request.keys.first(),
            Self::Write(write, _) => write.key.as_ref(),
            Self::Script(call) => call.first_key.as_ref(),
            _ => None,
        }
    }

    pub(super) fn has_several_keys(&self) -> bool {
        matches!(self, Self::EachKey(_) | Self::RunOnKeys(_))
    }

    /// Replaces the work of the step by an error. A list of keys stays: a lost shard fails at once.
    pub(super) fn refuse(&mut self, error: &RespError) {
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
pub(super) struct CommandPlan {
    pub(super) server: Arc<RespServer>,
    pub(super) namespace: Bytes,
    pub(super) steps: VecDeque<RespStep>,
}

impl CommandPlan {
    pub(super) fn new(server: Arc<RespServer>, namespace: Bytes) -> Self {
        Self { server, namespace, steps: VecDeque::new() }
    }

    /// Names a key in the selected database.
    pub(super) fn key(&self, key: &Bytes) -> RespResult<ValueRef> {
        let name = ValueRef { namespace: self.namespace.clone(), ..ValueRef::new(key.clone()) };
        validate::value_ref(&name).map_err(|fault| RespError::new(format!("ERR {fault}")))?;
        Ok(name)
    }

    pub(super) fn push(&mut self, step: RespStep) -> RespResult<()> {
        self.steps.push_back(step);
        Ok(())
    }

    pub(super) fn reply(&mut self, reply: RespReply) -> RespResult<()> {
        self.push(RespStep::Reply(reply))
    }

    /// Builds a long reply only when it is due, so that a pipeline does not hold thousands of them.
    pub(super) fn reply_later(
        &mut self,
        build: impl FnOnce() -> RespReply + Send + 'static,
    ) -> RespResult<()> {
        self.push(RespStep::Run(Box::pin(async move { Ok(build()) })))
    }

    /// Replies from what is known of a value without its data.
    pub(super) fn inspect(
        &mut self,
        key: &Bytes,
        reply: fn(Option<StoredValue>) -> RespResult,
    ) -> RespResult<()> {
        self.push(RespStep::Inspect(self.key(key)?, reply))
    }

    pub(super) fn write(
        &mut self,
        write: ValueWrite,
        reply: fn(WriteResult) -> RespReply,
    ) -> RespResult<()> {
        check_value_len(write.data.len())?;
        self.push(RespStep::Write(write, reply))
    }

    /// Makes a change that depends on the old value. `change` runs again if another client was faster.
    pub(super) fn update(
        &mut self,
        key: &Bytes,
        change: impl Fn(&mut KeyDraft, ValueRef) -> RespResult + Send + 'static,
    ) -> RespResult<()> {
        self.push(RespStep::Update(self.key(key)?, Box::new(change)))
    }

    /// Adds a step for each key. `words` has the keys, each followed by `words_per_key - 1` arguments.
    pub(super) fn for_each_key(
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
