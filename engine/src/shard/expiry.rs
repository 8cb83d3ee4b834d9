//! Keeps a backlog of expired or flushed values out of the clients' way.
//!
//! An ordinary entry frees hundreds of them before its first command, and two more for each write or
//! tick. A *paced* entry only frees a few before each command. So the ticks in an entry say how many go.

use bytes::Bytes;

use super::Shard;
use crate::{
    Command, EntryReader,
    budget::Urgency,
    command::{copy_as_paced, read_stamp_ms},
    limits::{
        EXPIRED_VALUES_PER_ENTRY, EXPIRED_VALUES_PER_PACED_COMMAND, HURRIED_EXPIRY_PIECE_VALUES,
        PACED_WRITE_MEMORY_MARGIN,
    },
};

impl Shard {
    /// True if there is a [backlog](Self::has_expiry_backlog), and it does not wait for a watcher.
    #[must_use]
    pub fn may_free_backlog(&self, now_ms: u64) -> bool {
        self.has_expiry_backlog(now_ms) && !self.budget.is_expiry_held()
    }

    /// The commands that free the next piece of a [backlog](Self::has_expiry_backlog). At full load,
    /// these are `paced_ticks` ticks.
    #[must_use]
    pub fn list_expiry_ticks(&self, paced_ticks: usize) -> Vec<Command> {
        let min = (paced_ticks * EXPIRED_VALUES_PER_PACED_COMMAND) as u64;
        let values = self.budget.choose_piece(Urgency::Normal, min, HURRIED_EXPIRY_PIECE_VALUES);
        let paced_count = values as usize / EXPIRED_VALUES_PER_PACED_COMMAND;
        let ordinary_count = (values as usize).saturating_sub(EXPIRED_VALUES_PER_ENTRY) / 2;
        vec![Command::Tick; paced_count.max(ordinary_count)]
    }

    /// Makes a new entry a paced one, if clients would otherwise wait for a backlog, or a watcher be
    /// overrun by it. In a cluster, that needs [`FORMAT_STEPS`](crate::FORMAT_STEPS).
    #[must_use]
    pub fn pace_expiry(&self, entry: Bytes) -> Bytes {
        let should_pace = read_stamp_ms(&entry)
            .is_some_and(|now_ms| self.has_expiry_backlog(now_ms))
            && (self.budget.should_yield(Urgency::Normal) || self.budget.is_expiry_held())
            && self.may_pace_entry(&entry);
        if should_pace { copy_as_paced(&entry) } else { entry }
    }

    fn may_pace_entry(&self, entry: &Bytes) -> bool {
        let Ok(mut commands) = EntryReader::new(entry.clone()) else { return false };
        let frees_fewer =
            commands.len() * EXPIRED_VALUES_PER_PACED_COMMAND < EXPIRED_VALUES_PER_ENTRY;
        frees_fewer && commands.all(|decoded| decoded.is_ok_and(|it| self.may_pace(&it.command)))
    }

    /// False if the command may add more than it frees: each write adds a value and a reply. Also false
    /// near the memory limit, where a write may need the memory of many expired values.
    pub(super) fn may_pace(&self, command: &Command) -> bool {
        let writes = command.value_writes();
        let needed_bytes = self.value_stats().memory_bytes + PACED_WRITE_MEMORY_MARGIN;
        // The executor has checked the memory of steps.
        let has_room = matches!(command, Command::StepEffects(_))
            || writes.iter().all(|write| needed_bytes <= write.memory_bytes_max);
        has_room && 2 * writes.len() <= EXPIRED_VALUES_PER_PACED_COMMAND
    }
}
