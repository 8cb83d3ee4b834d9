//! The memory that a split needs on one node. The check of a request, each piece of advice to split,
//! and the node that is about to make a copy all decide by it.

use std::{fmt, sync::Arc};

use switchboard_engine::internal::{
    MachineMemory, StateMemory,
    limits::{MEMORY_FOR_STATE_PERCENT, MEMORY_FULL_PERCENT},
};

use crate::group::Group;

/// While a copy is loaded, it takes this fraction more than its source. A node with 906 MiB of
/// messages took 2,034 MiB during a split.
const COPY_OVERHEAD_DIVISOR: u64 = 8;

/// The replicas of one node, as a split sees them.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct SplitMemory {
    /// The memory beyond the reserve of the process. `None` if it is unknown.
    usable_bytes: Option<u64>,
    stored_bytes: u64,
    /// The part of `stored_bytes` that each new shard keeps in full.
    undivided_bytes: u64,
    /// The most that one replica has besides. Shards are copied one at a time.
    divided_bytes_max: u64,
}

/// A node has too little memory for a split, or for the next copy of one.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitShortage {
    needed_bytes: u64,
    limit_bytes: u64,
    /// The part of `needed_bytes` that expires by itself.
    undivided_bytes: u64,
}

impl SplitMemory {
    /// A node without replicas. A `machine_bytes` of 0 is unknown, and refuses nothing.
    #[must_use]
    pub fn new(machine_bytes: u64) -> Self {
        let share_bytes = MachineMemory::share_for_state(machine_bytes);
        let usable_bytes = share_bytes / MEMORY_FOR_STATE_PERCENT * 100;
        Self { usable_bytes: (machine_bytes > 0).then_some(usable_bytes), ..Self::default() }
    }

    /// `table` has the replica of each shard. During a split, two neighbours may have the same one.
    pub(crate) fn measure(machine_bytes: u64, table: &[Option<Arc<Group>>]) -> Self {
        let mut groups = Vec::from_iter(table.iter().flatten());
        groups.dedup_by_key(|group| group.id());
        let mut memory = Self::new(machine_bytes);
        for stored in groups.iter().map(|group| group.shard().memory()) {
            memory.add_replica(stored.total(), Self::count_undivided(stored));
        }
        memory
    }

    /// Message ids and marks name no user, so both halves keep them all until they expire.
    #[must_use]
    pub fn count_undivided(stored: StateMemory) -> u64 {
        stored.message_ids.saturating_add(stored.marks)
    }

    /// `undivided_bytes` is a part of `bytes`. See [`Self::count_undivided`].
    pub fn add_replica(&mut self, bytes: u64, undivided_bytes: u64) {
        self.stored_bytes = self.stored_bytes.saturating_add(bytes);
        self.undivided_bytes = self.undivided_bytes.saturating_add(undivided_bytes);
        self.divided_bytes_max = self.divided_bytes_max.max(bytes.saturating_sub(undivided_bytes));
    }

    /// Checks a split of each shard into `factor`. It leaves room for what is stored meanwhile.
    pub fn check(self, factor: u32) -> Result<(), SplitShortage> {
        self.check_within(factor, MEMORY_FULL_PERCENT)
    }

    /// Like [`Self::check`], if the split may take only `percent` of the usable memory.
    pub fn check_within(self, factor: u32, percent: u64) -> Result<(), SplitShortage> {
        let further_shards = u64::from(factor.saturating_sub(1));
        let undivided_bytes = self.undivided_bytes.saturating_mul(further_shards);
        self.check_growth(self.divided_bytes_max, undivided_bytes, percent)
    }

    /// Checks the copy that a node is about to make. It may take the room that [`Self::check`] has
    /// left, so that a split does not stall for a little growth.
    pub(crate) fn check_copy(self, source: StateMemory) -> Result<(), SplitShortage> {
        let undivided_bytes = Self::count_undivided(source);
        self.check_growth(source.total() - undivided_bytes, undivided_bytes, 100)
    }

    fn check_growth(
        self,
        divided_bytes: u64,
        undivided_bytes: u64,
        percent: u64,
    ) -> Result<(), SplitShortage> {
        let Some(usable_bytes) = self.usable_bytes else { return Ok(()) };
        let limit_bytes = usable_bytes / 100 * percent;
        let copy_bytes = divided_bytes.saturating_add(divided_bytes / COPY_OVERHEAD_DIVISOR);
        let needed_bytes =
            self.stored_bytes.saturating_add(copy_bytes).saturating_add(undivided_bytes);
        if needed_bytes > limit_bytes {
            return Err(SplitShortage { needed_bytes, limit_bytes, undivided_bytes });
        }
        Ok(())
    }
}

impl fmt::Display for SplitShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let needed = self.needed_bytes.div_ceil(1 << 20);
        let limit = self.limit_bytes >> 20;
        write!(
            f,
            "the split needs {needed} MiB of memory for data, and the node has {limit} MiB for it: \
             give the node more memory, or delete data"
        )?;
        if self.needed_bytes.saturating_sub(self.undivided_bytes) <= self.limit_bytes {
            f.write_str(
                ". Each new shard keeps all message ids and marks for about ten minutes, so you \
                 can also split in smaller steps, or when fewer messages are sent",
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// 128 MiB are usable, and the default limit is 84 MiB.
    fn small_node(stored_mib: u64, undivided_mib: u64) -> SplitMemory {
        let mut memory = SplitMemory::new(256 * MIB);
        memory.add_replica(stored_mib * MIB, undivided_mib * MIB);
        memory
    }

    #[test]
    fn a_split_leaves_the_process_its_reserve() {
        assert_eq!(small_node(0, 0).check(1_024), Ok(()));
        assert_eq!(small_node(43, 0).check(16), Ok(()));
        let text = small_node(84, 0).check(2).unwrap_err().to_string();
        assert!(text.contains("needs 179 MiB") && text.contains("has 115 MiB"), "{text}");
        assert!(!text.contains("smaller steps"), "{text}");
    }

    #[test]
    fn each_new_shard_counts_with_all_message_ids_and_marks() {
        assert_eq!(small_node(32, 12).check(4), Ok(()));
        let text = small_node(32, 12).check(16).unwrap_err().to_string();
        assert!(text.contains("needs 235 MiB") && text.contains("smaller steps"), "{text}");
    }

    #[test]
    fn a_copy_may_use_the_room_that_the_request_has_left_but_not_the_reserve() {
        let source = |mib| StateMemory { users: mib * MIB, ..StateMemory::default() };
        assert!(small_node(58, 0).check(2).is_err());
        assert_eq!(small_node(58, 0).check_copy(source(58)), Ok(()));
        assert!(small_node(65, 0).check_copy(source(65)).is_err());
        assert_eq!(SplitMemory::new(0).check_copy(source(65)), Ok(()));
    }
}
