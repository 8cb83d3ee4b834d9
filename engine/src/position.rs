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
//! again, for example after a restore. So new positions are higher than all earlier ones, even if
//! the log index starts at a lower number.

use std::fmt;

use crate::limits::{GENERATION_MAX, LOG_INDEX_MAX};

/// The position of a command: generation, log index, and place in the entry. 0 means no position.
///
/// ```
/// use switchboard_engine::Position;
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

    proptest! {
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
