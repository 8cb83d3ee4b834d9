//! Counts the steps of a connection that would wait for a commit if the store had several shards.

use std::time::Duration;

use switchboard_engine::limits::SHARDS_MAX;
use switchboard_node::{KeyPlacement, NodeValues};
use tokio::time::Instant;

use crate::step::RespStep;

#[derive(Default)]
pub(super) struct SplitForecast {
    /// The shard of the previous step among very many, if that step is a write in flight.
    write_shard: Option<u32>,
    unreported: u32,
    second_ends_at: Option<Instant>,
    in_second: u32,
}

impl SplitForecast {
    pub(super) fn note_all_answered(&mut self) {
        self.write_shard = None;
    }

    pub(super) fn note_step(&mut self, step: &RespStep, placement: KeyPlacement) {
        let shard = KeyPlacement { shards: SHARDS_MAX, ..placement }.shard_of(step.first_key());
        if self.write_shard.is_some_and(|previous| previous != shard) {
            self.unreported += 1;
        }
        self.write_shard = step.may_write().then_some(shard);
    }

    pub(super) fn report(&mut self, values: &NodeValues) {
        let count = std::mem::take(&mut self.unreported);
        if count == 0 {
            return;
        }
        let now = Instant::now();
        if self.second_ends_at.is_none_or(|end| end <= now) {
            self.second_ends_at = Some(now + Duration::from_secs(1));
            self.in_second = 0;
        }
        self.in_second += count;
        values.note_steps_behind_writes(count, self.in_second);
    }
}
