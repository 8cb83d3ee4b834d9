//! What a command can do with the values, wherever it runs.

use bytes::Bytes;
use switchboard_engine::{
    Expiry, SortedSet, ValueKind,
    internal::{
        ValueKey, ValueOperation, ValueReply, WriteValue,
        limits::{SMALL_VALUE_BYTES_MAX, SORTED_SET_OVERHEAD_BYTES, VALUE_RECORD_BYTES},
    },
};
use switchboard_node::{DataSelection, ValueView, data_len};

use crate::{
    RespError,
    limits::{RESP_DATABASES, RESP_REPLY_BYTES_MAX},
    notices::{Notice, NoticeKind},
    replies::quote,
    results::{RespResult, check_value_len, check_write, decode_fields, expect_kind, is_applied},
};

/// The refused calls that are counted for the scripts of one step.
const SCRIPT_REFUSALS_MAX: usize = 16;

/// Ends a run whose result is not used.
pub(crate) const INTERRUPTED: RespError = RespError::fixed("ERR the step was interrupted");
/// Selects the bytes of a string, and nothing of another value.
pub(crate) const STRING_DATA: DataSelection = DataSelection::Fields(Vec::new());

/// Database 0 is the default namespace. Each other is the namespace with its number as the name.
pub(crate) const NAMESPACES: [&str; RESP_DATABASES as usize] =
    ["", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10", "11", "12", "13", "14", "15"];

pub(crate) fn name_key(database: u8, key: &[u8]) -> RespResult<ValueKey> {
    Ok(ValueKey::new(&[], NAMESPACES[usize::from(database)].as_bytes(), key)?)
}

/// What a value of `len` bytes counts against the memory limit of one replica.
pub(crate) fn measure_value(key: &ValueKey, kind: ValueKind, len: usize) -> i64 {
    let data_bytes = match kind {
        // A large string stays on the disk.
        ValueKind::String if len > SMALL_VALUE_BYTES_MAX => 0,
        // Members are kept by name and by score.
        ValueKind::SortedSet => 2 * len + SORTED_SET_OVERHEAD_BYTES,
        _ => len,
    };
    (VALUE_RECORD_BYTES + key.key().len() + data_bytes) as i64
}

/// The executor's view of a shard, or what stands in for it in `fallback`.
pub(crate) trait ValueSource {
    fn read(&mut self, key: &ValueKey, selection: &DataSelection) -> RespResult<Option<ValueView>>;

    /// Fails for another kind of value. A source that has the value in memory does not copy it.
    fn read_sorted_set(&mut self, key: &ValueKey) -> RespResult<Option<SortedSet>> {
        let Some(value) = self.read(key, &DataSelection::All)? else { return Ok(None) };
        Ok(SortedSet::from_fields(&decode_fields(Some(value), ValueKind::SortedSet)?))
    }

    /// Announces work on this many bytes. Fails if the step has to run elsewhere for that.
    fn charge(&mut self, _bytes: usize) -> RespResult<()> {
        Ok(())
    }

    /// May take the data out of `write`, so the caller must not use `write` again.
    fn write(&mut self, write: &mut WriteValue) -> RespResult<ValueReply>;

    /// The Unix time of the whole step, in milliseconds.
    fn date_ms(&self) -> u64;

    /// The Unix time that `TIME` tells a script, in microseconds. Each step has its own.
    fn read_time_us(&mut self) -> u64;

    /// Returns the same number for as long as the key stays without a value, or 0 if that is unknown.
    fn mark_absence(&mut self, _: &ValueKey) -> u64 {
        0
    }

    fn may_block(&self) -> bool {
        true
    }

    /// Has the step run again where it may block.
    fn ask_for_thread(&mut self) {}
}

/// The values during one step.
pub(crate) struct Keyspace<'a> {
    pub(crate) source: &'a mut dyn ValueSource,
    pub(crate) reply_bytes_max: usize,
    pub(crate) database: u8,
    pub(crate) hits: u32,
    pub(crate) misses: u32,
    pub(crate) notices: Vec<Notice>,
    published_bytes: usize,
    noted_refusals: usize,
    /// If this is set, the step has no effect, and this is its reply.
    pub(crate) refusal: Option<RespError>,
}

impl<'a> Keyspace<'a> {
    pub(crate) fn new(source: &'a mut dyn ValueSource, reply_bytes_max: usize) -> Self {
        Self {
            source,
            reply_bytes_max,
            database: 0,
            hits: 0,
            misses: 0,
            notices: Vec::new(),
            published_bytes: 0,
            noted_refusals: 0,
            refusal: None,
        }
    }

    pub(crate) fn read(
        &mut self,
        key: &[u8],
        selection: &DataSelection,
    ) -> RespResult<Option<ValueView>> {
        let value = self.source.read(&name_key(self.database, key)?, selection)?;
        self.count_read(value.is_some());
        Ok(value)
    }

    fn count_read(&mut self, is_hit: bool) {
        if is_hit {
            self.hits += 1;
        } else {
            self.misses += 1;
        }
    }

    /// A missing value has no members. Fails for another kind of value.
    pub(crate) fn sorted_set(&mut self, key: &[u8]) -> RespResult<SortedSet> {
        let members = self.source.read_sorted_set(&name_key(self.database, key)?)?;
        self.count_read(members.is_some());
        Ok(members.unwrap_or_default())
    }

    /// Announces work on `count` of the members.
    pub(crate) fn charge_members(&mut self, members: &SortedSet, count: usize) -> RespResult<()> {
        self.source.charge(count * (members.encoded_len() / members.len().max(1)))
    }

    /// Reads all but the data.
    pub(crate) fn inspect(&mut self, key: &[u8]) -> RespResult<Option<ValueView>> {
        self.read(key, &DataSelection::Nothing)
    }

    /// Fails for another kind of value.
    pub(crate) fn string(&mut self, key: &[u8]) -> RespResult<Option<Bytes>> {
        let value = expect_kind(self.read(key, &STRING_DATA)?, ValueKind::String)?;
        Ok(value.map(|value| value.data))
    }

    /// Builds a write, to which the caller can add conditions.
    #[inline]
    pub(crate) fn prepare(
        &self,
        key: &[u8],
        operation: ValueOperation,
        expiry: Expiry,
    ) -> RespResult<WriteValue> {
        Ok(WriteValue::new(name_key(self.database, key)?, operation, expiry))
    }

    pub(crate) fn write(&mut self, write: &mut WriteValue) -> RespResult<ValueReply> {
        check_value_len(data_len(write))?;
        check_write(Ok(self.source.write(write)?))
    }

    pub(crate) fn change(
        &mut self,
        key: &[u8],
        operation: ValueOperation,
        expiry: Expiry,
    ) -> RespResult<ValueReply> {
        self.write(&mut self.prepare(key, operation, expiry)?)
    }

    pub(crate) fn put(&mut self, key: &[u8], data: Bytes, expiry: Expiry) -> RespResult<()> {
        self.change(key, ValueOperation::Put(data), expiry).map(drop)
    }

    /// Returns true if there was a value.
    pub(crate) fn delete(&mut self, key: &[u8]) -> RespResult<bool> {
        self.change(key, ValueOperation::Delete, Expiry::Never).map(is_applied)
    }

    pub(crate) fn publish(&mut self, notice: Notice) -> RespResult<()> {
        self.published_bytes += size_of::<Notice>() + notice.subject.len() + notice.text.len();
        if self.published_bytes > RESP_REPLY_BYTES_MAX {
            let limit = format!("ERR a script can publish at most {RESP_REPLY_BYTES_MAX} bytes");
            return Err(self.refuse_step(RespError::new(limit)));
        }
        self.notices.push(notice);
        Ok(())
    }

    /// Has the error of a script's call counted, because the script may hide it from its client.
    pub(crate) fn note_refusal(&mut self, command: &[u8], error: &RespError) {
        if self.noted_refusals < SCRIPT_REFUSALS_MAX {
            self.noted_refusals += 1;
            let [subject, text] =
                [command, error.text().as_bytes()].map(|it| quote(it).into_owned().into());
            self.notices.push(Notice { kind: NoticeKind::Refusal, subject, text });
        }
    }

    /// Returns the first refusal.
    pub(crate) fn refuse_step(&mut self, error: RespError) -> RespError {
        self.refusal.get_or_insert(error).clone()
    }
}
