//! Lets a busy leader answer one half of its clients while the entry of the other half is on its way.
//!
//! ```text
//!  disks and followers   │ commit A │ commit B │ commit A │
//!  the leader's loop     │ run B    │ answer A │ answer B │
//!                                     run A      run B
//! ```
//! This doubles the number of entries. So it pays only if each half is large, or if the disk is slow.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::limits::OVERLAP_COMMANDS_MIN;

/// Whether the leader of a group has other work while its next entry is on its way. If so, that entry
/// leaves before the previous one is applied, and the log's own thread writes it.
#[derive(Default)]
pub(crate) struct Overlap {
    is_active: AtomicBool,
}

impl Overlap {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        self.is_active.store(is_active, Ordering::Relaxed);
    }
}

/// How many of the `waiting` commands the next entry should take, or `None` for all of them. The
/// callers of `answered` commands are about to send their next ones.
pub(crate) fn choose_share(waiting: usize, answered: usize) -> Option<usize> {
    let is_uneven = waiting >= 2 * OVERLAP_COMMANDS_MIN && waiting > 2 * answered;
    is_uneven.then_some((waiting + answered) / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_load_is_divided_and_only_until_its_halves_are_about_even() {
        assert_eq!(choose_share(50, 0), None);
        assert_eq!(choose_share(800, 0), Some(400));
        assert_eq!(choose_share(700, 100), Some(400));
        assert_eq!(choose_share(500, 300), None);
    }
}
