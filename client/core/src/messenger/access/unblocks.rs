//! Keeps out the messages of a block after it has ended.
//!
//! Their sender takes them for lost, so the repair of lost messages would fetch them all. A device
//! therefore remembers when each block has ended, and tells the other devices of its user.

use crate::{
    encryption::{Notice, Unblock, Unblocks},
    limits::UNBLOCKS_MAX,
    messenger::MessengerState,
};

impl Unblock {
    /// Whether the block of `other` has lasted beyond this end, so that it is a later block. The
    /// versions are compared too, because the clocks of two devices differ a little.
    fn precedes(&self, other: &Self) -> bool {
        self.at_ms < other.read_at_ms && self.read_version < other.read_version
    }

    fn replaces(&self, known: &Self) -> bool {
        let is_better = !self.is_late && (known.is_late || self.at_ms > known.at_ms);
        known.precedes(self) || (is_better && !self.precedes(known))
    }
}

impl MessengerState {
    /// Whether a message of `user` is older than the end of a block. A time of 0 is unknown.
    pub(in crate::messenger) fn is_before_unblock(&self, user: &[u8], written_at_ms: u64) -> bool {
        let mut unblocks = self.access.stored.unblocks.iter();
        unblocks.any(|it| it.user == user && (1..it.at_ms).contains(&written_at_ms))
    }

    pub(super) fn remember_unblock(&mut self, unblock: Unblock) {
        let unblocks = &mut self.access.stored.unblocks;
        unblocks.retain(|it| it.user != unblock.user);
        if unblocks.len() >= UNBLOCKS_MAX {
            unblocks.remove(0);
        }
        unblocks.push(unblock);
    }

    /// Adopts what another device of this user knows better.
    pub(in crate::messenger) fn accept_unblocks(&mut self, Unblocks { unblocks }: Unblocks) {
        for new in unblocks {
            let known = self.access.stored.unblocks.iter().find(|it| it.user == new.user);
            if known.is_none_or(|it| new.replaces(it)) {
                self.remember_unblock(new);
            }
        }
        self.store_access();
    }

    /// Call it when there is a new unblock, or a device of this user that may lack some.
    pub(in crate::messenger) fn share_unblocks(&mut self) {
        if !self.access.stored.unblocks.is_empty() {
            (self.access.stored.has_unshared_unblocks, self.access.is_sharing) = (true, false);
            self.store_access();
        }
    }

    pub(in crate::messenger) fn continue_sharing_unblocks(&mut self) {
        if !self.access.stored.has_unshared_unblocks || !self.is_online {
            return;
        }
        let user = self.user.clone();
        if !std::mem::replace(&mut self.access.is_sharing, true) {
            let unblocks = self.access.stored.unblocks.clone();
            self.notify_devices(&user, &Notice::Unblocks(Unblocks { unblocks }));
            self.send_waiting(&user);
        }
        if !self.has_unsent_notice(&user) {
            (self.access.stored.has_unshared_unblocks, self.access.is_sharing) = (false, false);
            self.store_access();
        }
    }
}
