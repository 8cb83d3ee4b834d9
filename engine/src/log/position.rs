//! Positions order all commands of a shard.
//!
//! The `epoch` of a session and the `seq` of a message are the position of the command that created
//! them. A position is derived from the entry's log index and the command's index within the entry
//! (its *place*). So no counter is stored, and all replicas compute the same value.
//!
//! ```text
//!  63   62        56 55                               16 15            0
//! ┌───┬─────────────┬───────────────────────────────────┬───────────────┐
//! │ 0 │ generation 7│             log index 40          │    place 16   │
//! └───┴─────────────┴───────────────────────────────────┴───────────────┘
//! ```
//!
//! The top bit is always 0, so that a position fits a signed 64-bit integer.
//!
//! The generation is part of the replicated state. It is raised when the log of a shard begins
//! again, so new positions are higher than all earlier ones, even if the log index starts at a
//! lower number. A restore takes both from the date: see [`Position::after_restore`].
//!
//! Rejected alternatives:
//! - The operator gives each restore a higher number. Operators forget that in an emergency, and
//!   the embedded store has no operator.
//! - A count of restores, stored beside the backup. The count is lost when only the backup is
//!   copied.
//! - A random first position. It can be lower than earlier positions, which breaks fencing.

use std::fmt;

use crate::{
    limits::{
        DATED_GENERATION_MIN, GENERATION_MAX, GENERATION_PERIOD_MS, LOG_INDEX_MAX,
        RESTORE_INDEXES_PER_MS,
    },
    planted,
};

/// The periods of Unix time before generation 0.
const PERIODS_BEFORE_GENERATIONS: u64 = 88;

/// The position of a command: generation, log index, and place in the entry. 0 means no position.
///
/// ```
/// use switchboard_engine::internal::Position;
/// let position = Position::new(1, 42, 7).expect("in range");
/// assert_eq!((position.generation(), position.index(), position.place()), (1, 42, 7));
/// assert!(position < Position::new(1, 43, 0).expect("in range"));
/// assert!(position < Position::new(2, 0, 0).expect("in range"));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(u64);

impl Position {
    /// No position. Stands for "no session", "the mailbox was empty" or "from the beginning".
    pub const NONE: Self = Self(0);

    const PLACE_BITS: u32 = 16;
    const INDEX_BITS: u32 = 40;

    /// Creates a position. `None` if the generation or the index is out of range.
    pub const fn new(generation: u8, index: u64, place: u16) -> Option<Self> {
        if generation > GENERATION_MAX || index > LOG_INDEX_MAX {
            return None;
        }
        let high = (generation as u64) << (Self::PLACE_BITS + Self::INDEX_BITS);
        Some(Self(high | (index << Self::PLACE_BITS) | place as u64))
    }

    /// Where the log continues if a backup that ends at `last` is restored at `unix_ms`. `None` if
    /// no generation is left.
    ///
    /// A backup does not know what happened after it was made, so the result comes from the date. It
    /// is above all positions since any earlier restore, if both clocks were right and no group has
    /// averaged 32,000 entries a second in between. If the date gives no position above `last`, the
    /// result is in the generation after `last`.
    ///
    /// ```
    /// use switchboard_engine::internal::Position;
    /// let monday = Position::new(0, 5_000, 0).expect("in range");
    /// let first = Position::after_restore(monday, 1_800_000_000_000);
    /// let second = Position::after_restore(monday, 1_800_000_060_000);
    /// assert!(Some(monday) < first && first < second);
    /// ```
    #[must_use]
    pub fn after_restore(last: Self, unix_ms: u64) -> Option<Self> {
        if planted::RESTORE_WITHOUT_DATE.is_planted() {
            return Self::new(last.generation() + 1, last.index(), 0);
        }
        let index = (unix_ms % GENERATION_PERIOD_MS + 1) * RESTORE_INDEXES_PER_MS;
        let generation = (unix_ms / GENERATION_PERIOD_MS).checked_sub(PERIODS_BEFORE_GENERATIONS);
        let dated = generation
            .and_then(|it| u8::try_from(it).ok())
            .filter(|it| *it >= DATED_GENERATION_MIN)
            .and_then(|it| Self::new(it, index, 0));
        dated.filter(|it| *it > last).or(Self::new(last.generation() + 1, index, 0))
    }

    /// Converts a number from a peer or a file. `None` if its top bit is set.
    pub const fn try_from_u64(value: u64) -> Option<Self> {
        if value >> 63 == 0 { Some(Self(value)) } else { None }
    }

    /// Converts a number from a client. Values above the highest position become the highest
    /// position.
    pub const fn clamped(value: u64) -> Self {
        if value >> 63 == 0 { Self(value) } else { Self(u64::MAX >> 1) }
    }

    /// The generation of the log, 0 to 127.
    pub const fn generation(self) -> u8 {
        (self.0 >> (Self::PLACE_BITS + Self::INDEX_BITS)) as u8
    }

    /// The log index of the entry, below 2^40.
    pub const fn index(self) -> u64 {
        (self.0 >> Self::PLACE_BITS) & LOG_INDEX_MAX
    }

    /// The zero-based index of the command within its entry.
    pub const fn place(self) -> u16 {
        self.0 as u16
    }

    /// The encoded position, at most 2^63 - 1.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Whether this is [`Position::NONE`].
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.generation(), self.index(), self.place())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn values_out_of_range_are_refused_or_clamped() {
        assert_eq!(Position::new(GENERATION_MAX + 1, 0, 0), None);
        assert_eq!(Position::new(0, LOG_INDEX_MAX + 1, 0), None);
        assert_eq!(Position::try_from_u64(1 << 63), None);
        let top = Position::new(GENERATION_MAX, LOG_INDEX_MAX, u16::MAX).map(Position::get);
        assert_eq!(top, Some(i64::MAX as u64));
        assert_eq!(Position::clamped(u64::MAX).get(), i64::MAX as u64);
    }

    #[test]
    fn a_restore_with_an_impossible_date_takes_the_next_generation() {
        let last = Position::new(2, 9_000, 0).expect("in range");
        for unix_ms in [0, 946_684_800_000, 4_102_444_800_000, u64::MAX] {
            assert_eq!(Position::after_restore(last, unix_ms).map(Position::generation), Some(3));
        }
        assert_eq!(Position::after_restore(Position::clamped(u64::MAX), 1_800_000_000_000), None);
    }

    proptest! {
        #[test]
        fn a_restore_begins_above_its_backup_whatever_the_clock_says(
            generation in 0..GENERATION_MAX,
            index in 0..=LOG_INDEX_MAX,
            unix_ms in 0..5_000_000_000_000_u64,
        ) {
            let last = Position::new(generation, index, u16::MAX).expect("in range");
            let start = Position::after_restore(last, unix_ms).expect("a generation is left");
            prop_assert!(start > last && start.index() <= LOG_INDEX_MAX.div_ceil(2));
        }

        #[test]
        fn a_restore_begins_above_all_earlier_positions_in_any_order_of_backups(
            lives in prop::collection::vec(
                (any::<prop::sample::Index>(), prop_oneof![1..99_u64, 1..1_u64 << 34], 0..32_u64),
                1..30,
            ),
        ) {
            let mut highest = Position::new(1, 77, 0).expect("in range");
            let mut unix_ms = 1_800_000_000_000;
            let mut backups = vec![highest];
            for (backup, length_ms, entries_per_ms) in lives {
                let start = Position::after_restore(*backup.get(&backups), unix_ms);
                let start = start.expect("a generation is left");
                prop_assert!(start > highest, "{start} after {highest}");
                let index = start.index() + length_ms * entries_per_ms;
                highest = Position::new(start.generation(), index, u16::MAX).expect("in range");
                backups.extend([start, highest]);
                unix_ms += length_ms;
            }
        }

        #[test]
        fn positions_are_ordered_by_generation_then_index_then_place(
            a in (0..=GENERATION_MAX, 0..=LOG_INDEX_MAX, any::<u16>()),
            b in (0..=GENERATION_MAX, 0..=LOG_INDEX_MAX, any::<u16>()),
        ) {
            let position = |(g, i, p)| Position::new(g, i, p).expect("in range");
            prop_assert_eq!(position(a).cmp(&position(b)), a.cmp(&b));
            prop_assert_eq!((position(a).generation(), position(a).index(), position(a).place()), a);
            prop_assert_eq!(Position::try_from_u64(position(a).get()), Some(position(a)));
        }
    }
}
