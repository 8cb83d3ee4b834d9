//! Keeps a call that empties a mailbox from removing messages that have come while it was held.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_engine::{Command, DeviceId};
use switchboard_node::{Replicas, propose};
use tonic::Status;

use crate::errors;

/// Notices the messages that are proposed for a user.
struct RecipientGuard {
    user: Bytes,
    has_message: AtomicBool,
}

#[derive(Default)]
pub(super) struct HeldRemovals {
    /// The lock is held to add guards, or to compare the messages of one request with them.
    guards: Mutex<Vec<Weak<RecipientGuard>>>,
    /// Usually there is no guard, and messages do not take the lock.
    has_guards: AtomicBool,
}

impl HeldRemovals {
    /// Call this before the messages are proposed.
    pub(super) fn note_messages<'a>(&self, recipients: impl Iterator<Item = &'a [u8]>) {
        if !self.has_guards.load(Ordering::SeqCst) {
            return;
        }
        let mut guards = self.guards.lock();
        guards.retain(|guard| guard.strong_count() > 0);
        self.has_guards.store(!guards.is_empty(), Ordering::SeqCst);
        let recipients = Vec::from_iter(recipients);
        for guard in guards.iter().filter_map(Weak::upgrade) {
            if recipients.contains(&&guard.user[..]) {
                guard.has_message.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Returns the devices that have got a message within `waited`. The caller has to propose the
    /// removal for the others without waiting for anything.
    pub(super) async fn find_overtaken(
        &self,
        replicas: &Replicas,
        devices: Vec<DeviceId>,
        waited: Duration,
    ) -> Result<Vec<DeviceId>, Status> {
        if waited.is_zero() || devices.is_empty() {
            return Ok(Vec::new());
        }
        let mut groups = BTreeMap::new();
        let mut checks = Vec::new();
        for device in devices {
            let group = replicas.replica_for_user(&device.user)?;
            let called_at_ms = group.date_now_ms().saturating_sub(waited.as_millis() as u64);
            groups.insert(group.id(), group.clone());
            checks.push((self.add_guard(&device.user), device, group, called_at_ms));
        }
        // A message that was proposed before its guard is applied before this entry.
        for group in groups.values() {
            let passed = propose(group, Command::Tick).await;
            passed.map_err(|_| errors::not_yet("the shard has no leader with a majority"))?;
        }
        let overtaken = checks.into_iter().filter(|(guard, device, group, called_at_ms)| {
            guard.has_message.load(Ordering::SeqCst)
                || group.shard().newest_message_at_ms(device) >= *called_at_ms
        });
        Ok(overtaken.map(|(_, device, ..)| device).collect())
    }

    fn add_guard(&self, user: &Bytes) -> Arc<RecipientGuard> {
        let guard = Arc::new(RecipientGuard { user: user.clone(), has_message: false.into() });
        let mut guards = self.guards.lock();
        guards.retain(|guard| guard.strong_count() > 0);
        guards.push(Arc::downgrade(&guard));
        self.has_guards.store(true, Ordering::SeqCst);
        guard
    }
}
