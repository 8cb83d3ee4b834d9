//! Applies a `ValueBatch`: decides all its writes first, and then makes all of them or none.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    cells::RecordId,
    table::ValueTable,
    write::{decide, is_within_limit},
};
use crate::{
    command::{RecordRef, ValueBatch, locate_writes},
    reply::{ValueOutcome, ValueReply},
    state::ApplyContext,
    value::{ValueKey, ValueRecord},
};

/// A value before the batch, and after the writes so far.
struct StagedValue {
    id: Option<RecordId>,
    old: Option<ValueRecord>,
    new: Option<ValueRecord>,
}

type StagedValues<'a> = BTreeMap<&'a ValueKey, StagedValue>;

impl ValueTable {
    /// `in_entry` says where the batch is, if it has a large value.
    pub(in crate::state) fn apply_batch(
        &mut self,
        batch: &ValueBatch,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> ValueReply {
        self.apply_once(batch.request, context, |table| {
            match table.stage(batch, in_entry, context) {
                Ok(staged) => {
                    Arc::clone(&table.index).write_batch(|| {
                        for (key, StagedValue { id, old, new }) in staged {
                            if old != new {
                                table.publish(key, id.zip(old.as_ref()), new);
                            }
                        }
                    });
                    ValueReply::new(ValueOutcome::Applied, context.position.get())
                }
                Err(refusal) => refusal,
            }
        })
    }

    fn stage<'a>(
        &mut self,
        batch: &'a ValueBatch,
        in_entry: Option<RecordRef>,
        context: &ApplyContext,
    ) -> Result<StagedValues<'a>, ValueReply> {
        let mut staged = StagedValues::new();
        for (number, (write, in_entry)) in (0..).zip(locate_writes(&batch.writes, in_entry)) {
            let value = staged.entry(&write.key).or_insert_with(|| {
                let (id, old) = self.find_live(&write.key, context.now_ms).unzip();
                StagedValue { id, new: old.clone(), old }
            });
            match decide(
                write,
                value.new.as_ref(),
                in_entry,
                context.position.get(),
                context.now_ms,
            ) {
                Ok((new, _)) => value.new = new,
                Err(ValueOutcome::NotFound) => {}
                Err(outcome) => {
                    let version = value.old.as_ref().map_or(0, |it| it.version());
                    return Err(ValueReply { outcome, version, number });
                }
            }
        }
        self.check_room_for_batch(batch, &staged).map_err(|it| ValueReply::new(it, 0))?;
        Ok(staged)
    }

    fn check_room_for_batch(
        &self,
        batch: &ValueBatch,
        staged: &StagedValues<'_>,
    ) -> Result<(), ValueOutcome> {
        let mut size = self.size;
        let mut added_by_scope = BTreeMap::new();
        for (key, StagedValue { old, new, .. }) in staged {
            size.subtract(old.as_ref().map(|it| it.size()).unwrap_or_default());
            size.add(new.as_ref().map(|it| it.size()).unwrap_or_default());
            added_by_scope.entry(key.scope()).or_insert((key, 0)).1 +=
                i64::from(new.is_some()) - i64::from(old.is_some());
        }
        if !batch.writes.iter().all(|write| is_within_limit(write, self.size, size)) {
            return Err(ValueOutcome::MemoryFull);
        }
        let has_room = |&(key, added): &(&&ValueKey, i64)| {
            added <= 0 || self.has_room_for_user(key, added.unsigned_abs())
        };
        added_by_scope.values().all(has_room).then_some(()).ok_or(ValueOutcome::UserFull)
    }
}
