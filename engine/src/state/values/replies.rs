//! Remembers the replies to writes with a request id, so that a repeated write takes effect once.
//!
//! Replies are records with reserved names. So they are in checkpoints and state hashes, and they expire
//! and count against the memory limit like values. The writes of a batch have consecutive ids, so
//! from [`FORMAT_REPLY_BLOCKS`] on, the replies to neighbouring ids share one record.

use super::table::{BlockRow, EncodedReply, ReplyBlock, RequestId, ValueTable};
use crate::{
    command::{ValueOutcome, ValueReply},
    format::replayed::FORMAT_REPLY_BLOCKS,
    limits::VALUE_REPLY_LIFE_MS,
    state::ApplyContext,
    value::{ValueKey, ValueRecord},
};

const BLOCK_IDS: u8 = 16;

/// The index of an outcome is stored.
const STORED_OUTCOMES: [ValueOutcome; 10] = [
    ValueOutcome::Applied,
    ValueOutcome::NotFound,
    ValueOutcome::ConditionFailed,
    ValueOutcome::NotAnInteger,
    ValueOutcome::Overflow,
    ValueOutcome::MemoryFull,
    ValueOutcome::UserFull,
    ValueOutcome::WrongKind,
    ValueOutcome::TooManyFields,
    ValueOutcome::TooManyExpired,
];

impl ValueTable {
    /// The highest sequence number that the id has had, with its reply.
    pub(super) fn recall_reply(
        &mut self,
        id: &RequestId,
        now_ms: u64,
    ) -> Option<(u64, ValueReply)> {
        let place = self.open_block(id, now_ms);
        match self.replies.find(place) {
            Ok(row) => decode_reply(&self.replies.rows[row][2..]),
            Err(_) => {
                decode_reply(self.get_live(&ValueKey::of_reply(id), now_ms)?.data()?.as_chunks().0)
            }
        }
    }

    pub(super) fn remember_reply(
        &mut self,
        id: &RequestId,
        sequence: u64,
        reply: ValueReply,
        context: &ApplyContext,
    ) {
        let version = context.position.get();
        let encoded = encode_reply(sequence, reply);
        let until_ms = context.now_ms.saturating_add(VALUE_REPLY_LIFE_MS);
        if u32::from(context.format) < FORMAT_REPLY_BLOCKS {
            let key = ValueKey::of_reply(id);
            let record = ValueRecord::new(&key, version, until_ms, encoded.as_flattened(), None);
            return self.insert(record);
        }
        let place = self.open_block(id, context.now_ms);
        let mut row: BlockRow = [u64::from(place).to_le_bytes(); 6];
        row[1] = until_ms.to_le_bytes();
        row[2..].copy_from_slice(&encoded);
        match self.replies.find(place) {
            Ok(at) => self.replies.rows[at] = row,
            Err(at) => self.replies.rows.insert(at, row),
        }
        self.replies.change = Some((version, until_ms));
    }

    /// Loads the block of an id without its forgotten replies, and returns the id's place in it.
    fn open_block(&mut self, id: &RequestId, now_ms: u64) -> u8 {
        let mut first_id = *id;
        let place = id[15] % BLOCK_IDS;
        first_id[15] -= place;
        if self.replies.first_id != Some(first_id) {
            self.close_reply_block();
            self.replies.first_id = Some(first_id);
            let record = self.get_live(&ValueKey::of_reply_block(&first_id), now_ms);
            let data = record.as_ref().and_then(|it| it.data()).unwrap_or_default();
            let rows: &[BlockRow] = data.as_chunks().0.as_chunks().0;
            self.replies.rows.extend(rows.iter().filter(|it| u64::from_le_bytes(it[1]) > now_ms));
        }
        place
    }

    pub(crate) fn close_reply_block(&mut self) {
        let ReplyBlock { first_id, rows, change } = &mut self.replies;
        let changed = first_id.take().zip(change.take()).map(|(first_id, (version, until_ms))| {
            let key = ValueKey::of_reply_block(&first_id);
            let data = rows.as_flattened();
            ValueRecord::new(&key, version, until_ms, data.as_flattened(), None)
        });
        rows.clear();
        if let Some(record) = changed {
            self.insert(record);
        }
    }
}

fn encode_reply(sequence: u64, reply: ValueReply) -> EncodedReply {
    let outcome = STORED_OUTCOMES.iter().take_while(|it| **it != reply.outcome).count();
    [sequence, outcome as u64, reply.version, reply.number.cast_unsigned()].map(u64::to_le_bytes)
}

fn decode_reply(fields: &[[u8; 8]]) -> Option<(u64, ValueReply)> {
    let [sequence, outcome, version, number] = fields.first_chunk()?.map(u64::from_le_bytes);
    let outcome = *STORED_OUTCOMES.get(usize::try_from(outcome).ok()?)?;
    Some((sequence, ValueReply { outcome, version, number: number.cast_signed() }))
}
