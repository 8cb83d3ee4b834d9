//! The format of an entry: a timestamp and up to 65,535 commands.
//!
//! ```text
//! byte 0      format version: 1, or 2 for a paced entry
//! bytes 1-8   timestamp, Unix milliseconds
//! bytes 9-10  number of commands
//! then        the commands, each a tag and its fields
//! ```
//! All numbers are little-endian. Commands have no length prefix: the decoder finds the end of a
//! command by reading its fields.

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::{Command, RecordRef};
use crate::{
    codec::{ByteReader, DecodeError},
    command::CommandStatus,
    limits::{ENTRY_BYTES_MAX, ENTRY_COMMANDS_MAX, ENTRY_HEAD_BYTES, STEP_ENTRY_BYTES_MAX},
    redacted::redacted_debug,
};

const VERSION: u8 = 1;
/// A *paced* entry frees expired values between its commands, and not at its start.
const PACED_VERSION: u8 = 2;
/// Offset of the number of commands.
const COUNT_OFFSET: usize = 9;

/// Why a command was not added to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PushError {
    /// The entry has no room for the command. Add it to the next entry.
    #[error("the entry is full: add the command to the next one")]
    Full,
    /// The command exceeds its limits, so no entry can contain it. Reply with this status. See
    /// [`Command::check`].
    #[error("the command exceeds its limits: {0:?}")]
    Refused(CommandStatus),
}

/// Collects commands into an entry.
///
/// ```
/// use switchboard_engine::internal::{Command, EntryBuilder, EntryReader};
/// let mut builder = EntryBuilder::new(1_700_000_000_000);
/// builder.push(&Command::Tick)?;
/// let mut reader = EntryReader::new(builder.finish())?;
/// assert_eq!((reader.stamp_ms(), reader.len()), (1_700_000_000_000, 1));
/// assert_eq!(reader.next().transpose()?.map(|c| c.command), Some(Command::Tick));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct EntryBuilder {
    bytes: BytesMut,
    count: u16,
}

redacted_debug!(EntryBuilder { count } redacted { bytes });

impl EntryBuilder {
    /// Begins an entry. `stamp_ms` is its timestamp, which `apply` uses as the current time.
    pub fn new(stamp_ms: u64) -> Self {
        Self::with_capacity(stamp_ms, 256)
    }

    /// Begins an entry with memory for `capacity` bytes.
    pub fn with_capacity(stamp_ms: u64, capacity: usize) -> Self {
        let bytes = BytesMut::with_capacity(capacity.clamp(ENTRY_HEAD_BYTES, ENTRY_BYTES_MAX));
        let mut builder = Self { bytes, count: 0 };
        builder.restart(stamp_ms, false);
        builder
    }

    /// Adds a command. Its body is copied once, into the entry.
    ///
    /// Fails if the entry would have more than 65,535 commands or 1 MiB. Every command that passes
    /// [`Command::check`] fits into an empty entry, even if it is longer.
    pub fn push(&mut self, command: &Command) -> Result<(), PushError> {
        command.check().map_err(PushError::Refused)?;
        if usize::from(self.count) >= ENTRY_COMMANDS_MAX {
            return Err(PushError::Full);
        }
        let len_before = self.bytes.len();
        command.encode(&mut self.bytes);
        if self.bytes.len() > if self.count == 0 { STEP_ENTRY_BYTES_MAX } else { ENTRY_BYTES_MAX } {
            self.bytes.truncate(len_before);
            return Err(PushError::Full);
        }
        self.count += 1;
        Ok(())
    }

    /// Number of commands.
    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    /// Whether the entry has no command.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Length of the encoded entry.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the payload for [`EntryPayload::Commands`](crate::log::EntryPayload::Commands).
    pub fn finish(mut self) -> Bytes {
        self.encoded();
        self.bytes.freeze()
    }

    /// The entry with the commands so far.
    pub(crate) fn encoded(&mut self) -> &[u8] {
        set_command_count(&mut self.bytes, self.count);
        &self.bytes
    }

    /// Begins another entry in the same memory.
    pub(crate) fn restart(&mut self, stamp_ms: u64, is_paced: bool) {
        self.bytes.clear();
        self.bytes.put_u8(if is_paced { PACED_VERSION } else { VERSION });
        self.bytes.put_u64_le(stamp_ms);
        self.bytes.put_u16_le(0);
        self.count = 0;
    }

    /// Takes back the last command, which began at `offset`.
    pub(crate) fn pop(&mut self, offset: usize) {
        self.bytes.truncate(offset);
        self.count -= 1;
    }
}

pub(crate) fn read_stamp_ms(entry: &[u8]) -> Option<u64> {
    entry.get(1..)?.first_chunk().copied().map(u64::from_le_bytes)
}

pub(crate) fn copy_as_paced(entry: &[u8]) -> Bytes {
    [&[PACED_VERSION], entry.get(1..).unwrap_or_default()].concat().into()
}

pub(crate) fn set_command_count(entry: &mut [u8], count: u16) {
    if let Some(field) = entry.get_mut(COUNT_OFFSET..ENTRY_HEAD_BYTES) {
        field.copy_from_slice(&count.to_le_bytes());
    }
}

/// A command of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedCommand {
    /// The command. Its fields share memory with the entry.
    pub command: Command,
    /// The location of the command's message record in the payload of the entry. `None` if the
    /// command has no message record.
    pub record: Option<RecordRef>,
}

/// Decodes the commands of an entry. Ends after the last command or the first error.
#[derive(Clone, Debug)]
pub struct EntryReader {
    reader: ByteReader,
    stamp_ms: u64,
    count: u16,
    remaining: u16,
    is_paced: bool,
    has_failed: bool,
}

impl EntryReader {
    /// Creates a reader for `payload`, and decodes the entry's version, timestamp and command
    /// count.
    pub fn new(payload: Bytes) -> Result<Self, DecodeError> {
        let is_paced = payload.first() == Some(&PACED_VERSION);
        let mut reader = ByteReader::new(payload);
        reader.version("entry", if is_paced { PACED_VERSION } else { VERSION })?;
        let stamp_ms = reader.u64()?;
        let count = reader.u16()?;
        if count == 0 {
            // An entry without commands ends here. With commands, `decode_next` checks the end.
            reader.expect_end()?;
        }
        Ok(Self { reader, stamp_ms, count, remaining: count, is_paced, has_failed: false })
    }

    /// The timestamp of the entry, Unix milliseconds. `apply` uses it as the current time.
    pub fn stamp_ms(&self) -> u64 {
        self.stamp_ms
    }

    /// Number of commands in the entry.
    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    /// Whether the entry has no command.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn is_paced(&self) -> bool {
        self.is_paced
    }

    fn decode_next(&mut self) -> Result<DecodedCommand, DecodeError> {
        let decoded = Command::decode(&mut self.reader)?;
        self.remaining -= 1;
        if self.remaining == 0 {
            self.reader.expect_end()?;
        }
        Ok(decoded)
    }
}

impl Iterator for EntryReader {
    type Item = Result<DecodedCommand, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_failed || self.remaining == 0 {
            return None;
        }
        let result = self.decode_next();
        self.has_failed = result.is_err();
        Some(result)
    }
}
