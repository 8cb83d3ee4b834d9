//! Applies `StepEffects`, and stores the replies to their steps.
//!
//! The replies to an origin are a hash under a reserved name. So they are in checkpoints and in both
//! halves of a split, and they expire. Each commit adds one field, which is named by its last ticket.

use std::sync::Arc;

use super::{table::ValueTable, write::decide};
use crate::{
    command::{
        RecordRef, StepEffects, ValueOperation, WriteValue, locate_writes,
        step_effects::NewStoredReplies,
    },
    limits::{ORIGIN_REPLIES_BYTES_MAX, PREFETCH_COMMANDS, VALUE_REPLY_LIFE_MS},
    reply::{ValueOutcome, ValueReply},
    state::ApplyContext,
    value::{Fields, ValueKey, ValueKind, ValueRecord},
};

/// The name of the field with the two bounds of the tickets. It is the first field.
const BOUNDS_FIELD: &[u8] = b"";

/// What a shard remembers of the steps of one origin.
#[derive(Debug, Default)]
pub struct StoredReplies {
    /// 0 if the shard remembers nothing.
    pub version: u64,
    /// See [`NewStoredReplies::answered_below`].
    pub answered_below: u64,
    /// Stored replies with lower tickets may have been dropped for lack of room.
    pub forgotten_below: u64,
    fields: Fields,
}

impl StoredReplies {
    pub(crate) fn read(record: Option<&ValueRecord>) -> Self {
        let Some(record) = record else { return Self::default() };
        let fields = record.fields().unwrap_or_default().into_owned();
        let mut bounds = fields.get(BOUNDS_FIELD).unwrap_or_default().chunks(8).map(read_ticket);
        let answered_below = bounds.next().unwrap_or(0);
        let forgotten_below = bounds.next().unwrap_or(0);
        Self { version: record.version(), answered_below, forgotten_below, fields }
    }

    /// The [`NewStoredReplies::data`] that is still kept.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.fields.iter().skip(1).map(|(_, data)| data)
    }

    /// Returns the fields with `new`, and without the parts that are answered or too old.
    fn add(&self, new: &NewStoredReplies) -> Fields {
        let answered_below = self.answered_below.max(new.answered_below);
        let mut forgotten_below = self.forgotten_below;
        let mut bytes = self.fields.encoded_len() + new.data.len();
        // An empty value removes its field.
        let mut changes = Vec::<(&[u8], &[u8])>::new();
        for (name, data) in self.fields.iter().skip(1) {
            let last_ticket = read_ticket(name);
            if last_ticket >= answered_below && bytes <= ORIGIN_REPLIES_BYTES_MAX {
                break;
            }
            forgotten_below = forgotten_below.max(last_ticket.saturating_add(1));
            bytes -= name.len() + data.len();
            changes.push((name, &[]));
        }
        let name = new.last_ticket.to_be_bytes();
        let bounds = [answered_below, forgotten_below].map(u64::to_be_bytes);
        changes.push((&name, &new.data));
        changes.push((BOUNDS_FIELD, bounds.as_flattened()));
        let changes = Fields::from_iter(changes);
        self.fields.merge(&changes, |_, given| Some(given).filter(|data| !data.is_empty()))
    }
}

fn read_ticket(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_be_bytes)
}

impl ValueTable {
    /// `in_entry` says where the first large value is.
    pub(in crate::state) fn apply_effects(
        &mut self,
        effects: &StepEffects,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        for writes in effects.writes.chunks(PREFETCH_COMMANDS).filter(|writes| writes.len() > 1) {
            self.index.prefetch(writes.iter().map(|write| &write.key));
        }
        if !self.is_unchanged(effects, context.now_ms) {
            return ValueReply::new(ValueOutcome::ConditionFailed, 0);
        }
        Arc::clone(&self.index).write_batch(|| {
            for (write, in_entry) in locate_writes(&effects.writes, in_entry) {
                self.apply_effect(write, in_entry, context);
            }
            for new in &effects.stored_replies {
                self.add_stored_replies(new, context);
            }
        });
        // A short lifetime may have ended before the commit. No read would notice that value.
        self.remove_expired(context.now_ms, effects.writes.len());
        ValueReply::new(ValueOutcome::Applied, context.position.get())
    }

    fn is_unchanged(&mut self, effects: &StepEffects, now_ms: u64) -> bool {
        let has_same_replies = effects.stored_replies.iter().all(|new| {
            let record = self.get_live(&ValueKey::of_stored_replies(&new.origin), now_ms);
            record.map_or(0, |record| record.version()) == new.if_version
        });
        has_same_replies
            && effects.reads.iter().all(|read| {
                let record = self.get_live(&read.key, now_ms);
                read.holds(record.map(|record| (record.version(), record.expires_at_ms())))
            })
    }

    fn apply_effect(
        &mut self,
        write: &WriteValue,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) {
        // The steps had their own times, so nothing expires between two of their effects.
        const NO_TIME_MS: u64 = 0;
        let is_put = matches!(write.operation, ValueOperation::Put(_));
        let now_ms = if is_put { context.now_ms } else { NO_TIME_MS };
        let (id, old) = self.find_live(&write.key, now_ms).unzip();
        // Only a removal can fail, if the value has expired by itself.
        match decide(write, old.as_ref(), in_entry, context.position.get(), NO_TIME_MS) {
            Ok((Some(new), _)) => self.publish(&write.key, id.zip(old.as_ref()), Some(new)),
            Ok((None, _)) => self.remove(write.key.name(), write.cause_of_removal()),
            Err(_) => {}
        }
    }

    fn add_stored_replies(&mut self, new: &NewStoredReplies, context: &ApplyContext) {
        let key = ValueKey::of_stored_replies(&new.origin);
        let fields = StoredReplies::read(self.index.get(&key).as_ref()).add(new);
        let version = context.position.get();
        let until_ms = context.now_ms.saturating_add(VALUE_REPLY_LIFE_MS);
        self.insert(ValueRecord::with_fields(&key, version, until_ms, ValueKind::Hash, fields));
    }
}
