//! Bounds the replies to one request of steps.
//!
//! The size of a reply is known only when its step has run. A step whose reply has no room is
//! stopped before it takes effect. Its connection waits for the room, and sends it again.

use switchboard_process::budget::{BudgetShare, Charge};

/// A reply up to this size always has room. It takes less memory than its command has taken.
const SHORT_REPLY_BYTES_MAX: usize = 32;

pub(crate) struct ReplyRoom {
    /// What the replies may take, whatever `charge` has.
    free_bytes: usize,
    /// `None` if the room cannot grow.
    charge: Option<Charge>,
    /// The replies before the latest step, and that step's index and reply. It may run again.
    earlier_bytes: usize,
    latest: Option<(usize, usize)>,
}

impl ReplyRoom {
    pub(crate) fn fixed(bytes: usize) -> Self {
        Self { free_bytes: bytes, charge: None, earlier_bytes: 0, latest: None }
    }

    pub(crate) fn unlimited() -> Self {
        Self::fixed(usize::MAX)
    }

    /// Room that grows in the budget. `charge` has what was reserved before.
    pub(crate) fn growing(charge: Charge) -> Self {
        let free_bytes = charge.account().budget().free_buffer_bytes();
        Self { charge: Some(charge), ..Self::fixed(free_bytes) }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.free_bytes.max(self.charge.as_ref().map_or(0, Charge::bytes))
    }

    /// Returns true if the room has `bytes` afterwards.
    pub(crate) fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes() {
            return true;
        }
        let Some(charge) = &mut self.charge else { return false };
        charge.try_grow(BudgetShare::Replies, bytes - charge.bytes()).is_ok()
    }

    /// Returns false if the reply to the step `index` has no room.
    pub(crate) fn admit(&mut self, index: usize, bytes: usize) -> bool {
        if let Some((latest_index, latest_bytes)) = self.latest.replace((index, bytes))
            && latest_index != index
        {
            self.earlier_bytes += latest_bytes;
        }
        bytes <= SHORT_REPLY_BYTES_MAX || self.try_grow_to(self.earlier_bytes + bytes)
    }

    /// True if the room can grow, and nothing was reserved for it. Its step may still wait once.
    pub(crate) fn may_wait(&self) -> bool {
        self.charge.as_ref().is_some_and(|charge| charge.bytes() == 0)
    }

    /// Suspends the charge while `build` runs. `build` charges its own reply, which would count twice.
    pub(crate) async fn lend_to<T>(&mut self, build: impl Future<Output = T>) -> T {
        let Some(charge) = &mut self.charge else { return build.await };
        let reserved_bytes = charge.bytes();
        charge.set_bytes(0);
        let built = build.await;
        charge.set_bytes(reserved_bytes);
        built
    }

    pub(crate) fn take_charge(&mut self) -> Option<Charge> {
        self.charge.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_that_runs_again_counts_once_and_a_short_reply_always_passes() {
        let mut room = ReplyRoom::fixed(1_000);
        assert!(room.admit(0, 600));
        assert!(room.admit(0, 600));
        assert!(room.admit(1, 400));
        assert!(!room.admit(2, 100));
        assert!(room.admit(2, SHORT_REPLY_BYTES_MAX));
    }
}
