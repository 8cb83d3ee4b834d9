//! A step is what takes effect at one moment: a command, a script or a transaction.

pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod encoding;
pub(crate) mod reply_room;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use bytes::BytesMut;
use switchboard_engine::internal::{ValueKey, steps::NOT_ABSENT};
use switchboard_node::{DataSelection, KeyPlacement, ValueView};
use switchboard_raft::limits::SHORT_STEP_BYTES_MAX;

use self::call::StepCall;
use crate::{
    RespError, RespReply,
    keyspace::{Keyspace, ValueSource, name_key},
    limits::{RESP_COMMAND_BYTES_MAX, RESP_STEP_KEYS_MAX},
    lua::run_in_turns,
    replies::ReplyWriter,
    results::RespResult,
};

pub(crate) enum RespStep {
    Single(StepCall),
    Transaction(Transaction),
}

pub(crate) struct Transaction {
    pub(crate) calls: Vec<StepCall>,
    pub(crate) watched: Vec<(ValueKey, ValueStamp)>,
    pub(crate) is_resp3: bool,
}

/// Changes whenever a value does. The default stands for no value.
#[derive(Clone, Copy, Default)]
pub(crate) struct ValueStamp {
    pub(crate) version: u64,
    pub(crate) expires_at_ms: Option<u64>,
    /// See [`ValueSource::mark_absence`].
    pub(crate) absence_mark: u64,
}

impl ValueStamp {
    pub(crate) fn of(value: Option<&ValueView>) -> Self {
        let Some(&ValueView { version, expires_at_ms, .. }) = value else { return Self::default() };
        Self { version, expires_at_ms, absence_mark: 0 }
    }

    fn is_current(self, key: &ValueKey, source: &mut dyn ValueSource) -> RespResult<bool> {
        let found = Self::of(source.read(key, &DataSelection::Nothing)?.as_ref());
        let is_same = found.version == self.version && found.expires_at_ms == self.expires_at_ms;
        Ok(match self.absence_mark {
            0 => is_same,
            NOT_ABSENT => false,
            mark => is_same && [0, mark].contains(&source.mark_absence(key)),
        })
    }
}

impl RespStep {
    pub(crate) fn calls(&self) -> &[StepCall] {
        match self {
            Self::Single(call) => std::slice::from_ref(call),
            Self::Transaction(transaction) => &transaction.calls,
        }
    }

    pub(crate) fn watched(&self) -> &[(ValueKey, ValueStamp)] {
        match self {
            Self::Single(_) => &[],
            Self::Transaction(transaction) => &transaction.watched,
        }
    }

    /// The keys that the step names. A script may use others too.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let watched = self.watched().iter().map(|(name, _)| name.key());
        watched.chain(self.calls().iter().flat_map(StepCall::keys))
    }

    /// Selects the shard.
    pub(crate) fn first_key(&self) -> &[u8] {
        match self {
            Self::Single(call) => call.keys().next().unwrap_or_default(),
            Self::Transaction(_) => self.keys().next().unwrap_or_default(),
        }
    }

    /// Like [`Self::keys`], with their databases.
    pub(crate) fn list_names(&self) -> Vec<ValueKey> {
        let mut names = Vec::from_iter(self.watched().iter().map(|(name, _)| name.clone()));
        for call in self.calls() {
            names.extend(call.keys().filter_map(|key| name_key(call.database, key).ok()));
        }
        names
    }

    pub(crate) fn may_write(&self) -> bool {
        self.calls().iter().any(StepCall::may_write)
    }

    /// At least the length of the encoded step.
    pub(crate) fn size(&self) -> usize {
        let watched = self.watched().iter().map(|(name, _)| size_of_val(name) + name.key().len());
        watched.chain(self.calls().iter().map(StepCall::size)).sum::<usize>() + self.source_bytes()
    }

    /// Each source is sent once, however often the step calls it.
    fn source_bytes(&self) -> usize {
        let scripts = self.calls().iter().filter_map(StepCall::script);
        if self.calls().len() == 1 {
            return scripts.map(|it| it.source().len()).sum();
        }
        BTreeMap::from_iter(scripts.map(|it| (Arc::as_ptr(it), it.source().len()))).values().sum()
    }

    /// Sources are not logged. They count only where a request could not carry them.
    pub(crate) fn fits_one_entry(&self, placement: KeyPlacement) -> bool {
        let bytes = self.size() - self.source_bytes().min(SHORT_STEP_BYTES_MAX);
        bytes <= SHORT_STEP_BYTES_MAX
            || (bytes <= placement.step_bytes_max() && !self.has_too_many_keys())
    }

    /// Spares the leader the work on a step that it would not take.
    fn has_too_many_keys(&self) -> bool {
        if self.keys().count() <= RESP_STEP_KEYS_MAX {
            return false;
        }
        let mut seen = HashSet::new();
        let mut different_keys = self.keys().filter(|key| seen.insert(*key));
        different_keys.nth(RESP_STEP_KEYS_MAX).is_some()
    }

    pub(crate) fn has_script(&self) -> bool {
        self.calls().iter().any(|call| call.script().is_some())
    }

    /// Writes the notices and the reply to `out`, which is empty. Returns false if the step is
    /// refused, so that its writes have to be dropped.
    pub(crate) fn run(&self, keyspace: &mut Keyspace<'_>, out: &mut BytesMut) -> bool {
        if keyspace.source.may_block() && self.has_script() {
            run_in_turns(|| self.run_calls(keyspace, out));
        } else {
            self.run_calls(keyspace, out);
        }
        if let Some(error) = keyspace.refusal.take() {
            out.clear();
            ReplyWriter::resp2(out).put(&RespReply::Error(error));
            return false;
        }
        if !keyspace.notices.is_empty() {
            let reply = out.split();
            keyspace.notices.iter().for_each(|notice| notice.encode(out));
            out.extend_from_slice(&reply);
        }
        true
    }

    fn run_calls(&self, keyspace: &mut Keyspace<'_>, out: &mut BytesMut) {
        match self {
            Self::Single(call) => call.run(keyspace, out),
            Self::Transaction(transaction) => {
                if let Err(error) = transaction.run(keyspace, out) {
                    keyspace.refuse_step(error);
                }
            }
        }
    }
}

impl Transaction {
    fn run(&self, keyspace: &mut Keyspace<'_>, out: &mut BytesMut) -> RespResult<()> {
        let mut writer = ReplyWriter::new(out, self.is_resp3);
        for (key, stamp) in &self.watched {
            if !stamp.is_current(key, keyspace.source)? {
                writer.put(&RespReply::NullArray);
                return Ok(());
            }
        }
        writer.put_array_head(self.calls.len());
        for call in &self.calls {
            call.run(keyspace, out);
            keyspace.refusal.take().map_or(Ok(()), Err)?;
            if out.len() > RESP_COMMAND_BYTES_MAX {
                return Err(RespError::new(format!(
                    "ERR the replies of a transaction can take at most {RESP_COMMAND_BYTES_MAX} bytes"
                )));
            }
        }
        Ok(())
    }
}
