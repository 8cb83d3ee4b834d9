//! Single commands on the sessions and mailboxes of a [`Store`], for tests that choose every field and
//! compare every reply. Programs use the [directory](super::directory).

use bytes::Bytes;

use super::{Store, StoreError, refused_error};
use crate::{
    command::{
        Ack, AckReply, Claim, ClaimReply, Command, CommandStatus, DeviceId, Enqueue, EnqueueReply,
        Purge, PurgeReply, Release, Reply, Sweep, Unregister, UnregisterReply,
    },
    limits::SWEEP_SESSIONS_MAX,
    shard::Page,
    state::{SessionRecord, UserPresence},
};

/// Commits commands, and reads the shard, without a gateway or a connection.
pub trait StoreCommands {
    /// Records that a device is connected, through connection `connection` of gateway `gateway`.
    /// The caller chooses both numbers. The newest claim wins.
    fn claim(
        &self,
        device: &DeviceId,
        gateway: u32,
        connection: u64,
    ) -> Result<ClaimReply, StoreError>;

    /// Ends the session with this epoch, or any session if `epoch` is 0. Returns false if `epoch`
    /// is not 0 and the device has no session with this epoch.
    fn release(&self, device: &DeviceId, epoch: u64) -> Result<bool, StoreError>;

    /// Removes a device with its session and its mailbox. The primary device remains, with an empty
    /// mailbox.
    fn unregister(&self, device: &DeviceId) -> Result<UnregisterReply, StoreError>;

    /// Stores messages, durably. Returns one reply for each message, in order. A refused message
    /// does not affect the others. If the disk becomes full during a large batch, the remaining
    /// messages are refused as [`CommandStatus::Overloaded`].
    fn enqueue(&self, items: &[Enqueue]) -> Result<Vec<EnqueueReply>, StoreError>;

    /// Removes all messages up to and including `up_to_seq`.
    fn ack(&self, device: &DeviceId, up_to_seq: u64) -> Result<AckReply, StoreError>;

    /// Removes all messages up to and including `up_to_seq`, and the messages with the seqs in
    /// `seqs` (at most 1,024). If the device's session has another epoch, the status is `Fenced`
    /// and nothing changes. An epoch of 0 matches any session.
    fn ack_fenced(
        &self,
        device: &DeviceId,
        epoch: u64,
        up_to_seq: u64,
        seqs: &[u64],
    ) -> Result<AckReply, StoreError>;

    /// Removes messages of several devices with one sync. Returns one reply for each item, in
    /// order. A refused item does not affect the others.
    fn ack_batch(&self, items: &[Ack]) -> Result<Vec<AckReply>, StoreError>;

    /// Removes all messages from a mailbox.
    fn purge(&self, device: &DeviceId, reason: &str) -> Result<PurgeReply, StoreError>;

    /// Reads messages with a seq above `after_seq`, in order. Stops at `messages_max` messages,
    /// 1,024 messages or 4 MiB of bodies, but returns at least one message if there is any. It
    /// returns no expired message.
    fn fetch(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
    ) -> Result<Page, StoreError>;

    /// The sessions and devices of a user.
    fn locate(&self, user: &[u8]) -> UserPresence;

    /// The session of a device.
    fn session(&self, user: &[u8], device: u16) -> Option<SessionRecord>;

    /// Ends all sessions of a gateway, for example after its crash. Returns their number.
    fn end_gateway_sessions(&self, gateway: u32) -> Result<u64, StoreError>;
}

impl StoreCommands for Store {
    fn claim(
        &self,
        device: &DeviceId,
        gateway: u32,
        connection: u64,
    ) -> Result<ClaimReply, StoreError> {
        self.check_space()?;
        let command = Command::Claim(Claim {
            device: device.clone(),
            gateway_id: gateway,
            incarnation: 0,
            connection_id: connection,
            push_token: Bytes::new(),
        });
        match self.commit_one(command)? {
            Reply::Claimed(claimed) if claimed.status == CommandStatus::Ok => Ok(claimed),
            reply => Err(refused_error(&reply)),
        }
    }

    fn release(&self, device: &DeviceId, epoch: u64) -> Result<bool, StoreError> {
        match self.commit_one(Command::Release(Release { device: device.clone(), epoch }))? {
            Reply::Released(released) => Ok(released.status == CommandStatus::Ok),
            reply => Err(refused_error(&reply)),
        }
    }

    fn unregister(&self, device: &DeviceId) -> Result<UnregisterReply, StoreError> {
        match self.commit_one(Command::Unregister(Unregister { device: device.clone() }))? {
            Reply::Unregistered(unregistered) => Ok(unregistered),
            reply => Err(refused_error(&reply)),
        }
    }

    fn enqueue(&self, items: &[Enqueue]) -> Result<Vec<EnqueueReply>, StoreError> {
        self.check_space()?;
        let commands: Vec<_> = items.iter().cloned().map(Command::Enqueue).collect();
        commit_batch(self, commands, EnqueueReply::refused, |reply| match reply {
            Reply::Enqueued(enqueued) => Ok(enqueued),
            reply => Err(refused_error(&reply)),
        })
    }

    fn ack(&self, device: &DeviceId, up_to_seq: u64) -> Result<AckReply, StoreError> {
        self.ack_fenced(device, 0, up_to_seq, &[])
    }

    fn ack_fenced(
        &self,
        device: &DeviceId,
        epoch: u64,
        up_to_seq: u64,
        seqs: &[u64],
    ) -> Result<AckReply, StoreError> {
        let ack = Ack { device: device.clone(), epoch, up_to_seq, seqs: seqs.to_vec() };
        match self.commit_one(Command::Ack(ack))? {
            Reply::Acked(acked) => Ok(acked),
            reply => Err(refused_error(&reply)),
        }
    }

    fn ack_batch(&self, items: &[Ack]) -> Result<Vec<AckReply>, StoreError> {
        let commands = items.iter().cloned().map(Command::Ack);
        commit_batch(self, commands.collect(), AckReply::refused, |reply| match reply {
            Reply::Acked(acked) => Ok(acked),
            reply => Err(refused_error(&reply)),
        })
    }

    fn purge(&self, device: &DeviceId, reason: &str) -> Result<PurgeReply, StoreError> {
        let reason = Bytes::copy_from_slice(reason.as_bytes());
        match self.commit_one(Command::Purge(Purge { device: device.clone(), reason }))? {
            Reply::Purged(purged) => Ok(purged),
            reply => Err(refused_error(&reply)),
        }
    }

    fn fetch(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
    ) -> Result<Page, StoreError> {
        self.committer.fetch(device, after_seq, messages_max, usize::MAX)
    }

    fn locate(&self, user: &[u8]) -> UserPresence {
        self.read_shard(|shard| shard.locate(user)).unwrap_or_else(unknown_presence)
    }

    fn session(&self, user: &[u8], device: u16) -> Option<SessionRecord> {
        self.read_shard(|shard| shard.session(user, device))?
    }

    fn end_gateway_sessions(&self, gateway: u32) -> Result<u64, StoreError> {
        let mut ended = 0;
        let mut next_cursor = Some(0);
        while let Some(cursor) = next_cursor {
            let sweep = Sweep {
                gateway_id: gateway,
                up_to_incarnation: 0,
                cursor,
                sessions_max: SWEEP_SESSIONS_MAX,
            };
            match self.commit_one(Command::Sweep(sweep))? {
                Reply::Swept(swept) if swept.status == CommandStatus::Ok => {
                    ended += u64::from(swept.sessions);
                    next_cursor = swept.next_cursor;
                }
                reply => return Err(refused_error(&reply)),
            }
        }
        Ok(ended)
    }
}

/// Commits the valid commands. `refuse` creates the reply for every other command: an invalid
/// one, or one that found the disk full.
fn commit_batch<T>(
    store: &Store,
    commands: Vec<Command>,
    refuse: impl Fn(CommandStatus) -> T,
    convert: impl Fn(Reply) -> Result<T, StoreError>,
) -> Result<Vec<T>, StoreError> {
    let checks: Vec<_> = commands.iter().map(Command::check).collect();
    let mut valid = Vec::with_capacity(commands.len());
    for (command, check) in commands.into_iter().zip(&checks) {
        if check.is_ok() {
            valid.push(command);
        }
    }
    let mut replies = store.commit(valid)?.into_iter();
    let mut results = Vec::with_capacity(checks.len());
    for check in checks {
        let result = if let Err(status) = check {
            refuse(status)
        } else if let Some(reply) = replies.next() {
            convert(reply)?
        } else {
            refuse(CommandStatus::Overloaded)
        };
        results.push(result);
    }
    Ok(results)
}

fn unknown_presence() -> UserPresence {
    UserPresence { sessions: Default::default(), devices: Default::default() }
}
