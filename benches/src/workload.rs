//! Users, messages and entries that all rows and peers use.

pub mod messenger_users;

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::executor::block_on;
use futures::future::try_join_all;
use switchboard_engine::internal::fs::{Files, RealFiles};
use switchboard_engine::{
    DeviceId, Directory, GroupId, LogId, MessageKind, PRIMARY_DEVICE, Rules,
    internal::{
        Claim, Command, Enqueue, EntryBuilder, EntryPayload, Init, PushError, Reply, Shard,
        ShardOptions, group_of_shard,
    },
};
use switchboard_engine::{
    LogOptions,
    internal::log::{Log, Record},
};

pub use switchboard_loadgen::load::mix;

/// The same log group as in the embedded store, so that the store can open data that a benchmark
/// has prepared.
pub const GROUP: GroupId = group_of_shard(0);
/// The timestamp of generated log entries: a day in 2026.
pub const STAMP_MS: u64 = 1_790_000_000_000;
/// The size of message bodies, unless a row of the report uses another one.
pub const BODY_BYTES: usize = 256;
/// The size of a public key with its signature.
pub const PUBLIC_KEY_BYTES: usize = 96;
/// Number of one-time keys per device. Real devices publish ten times as many, but the number
/// affects only file sizes.
pub const ONE_TIME_KEYS: u16 = 10;
/// The size of the signed device list of a user with one device.
pub const DEVICE_LIST_BYTES: usize = 200;
const TERM: u64 = 1;
/// The cache of recent payloads is small, so that it adds little to the measured memory.
const RECENT_BYTES: usize = 1 << 20;

/// The name of a user.
pub type UserName = [u8; 16];

/// The name of user `n`: 16 bytes, like a UUID.
pub fn user(n: u64) -> UserName {
    let high = mix(n).to_be_bytes();
    let low = mix(!n).to_be_bytes();
    let mut name = [0; 16];
    name[..8].copy_from_slice(&high);
    name[8..].copy_from_slice(&low);
    name
}

/// The name of user `n` with `N` bytes, at least 16. A UUID as text has 36.
#[inline]
pub fn sized_user<const N: usize>(n: u64) -> [u8; N] {
    let mut name = [b'-'; N];
    name[..size_of::<UserName>()].copy_from_slice(&user(n));
    name
}

/// The primary device of a user.
pub fn device(n: u64) -> DeviceId {
    DeviceId { user: Bytes::copy_from_slice(&user(n)), device: PRIMARY_DEVICE }
}

/// A claim of the session of user `n`.
pub fn claim(n: u64) -> Command {
    Command::Claim(Claim {
        device: device(n),
        gateway_id: 1 + (n % 64) as u32,
        incarnation: 1,
        connection_id: mix(n ^ 1),
        push_token: Bytes::new(),
    })
}

/// The body of message number `n`. Like ciphertext, it does not compress, alone or beside others.
pub fn body(n: u64) -> Bytes {
    const POOL_WORDS: u64 = 128 << 10;
    static POOL: LazyLock<Bytes> =
        LazyLock::new(|| (0..POOL_WORDS).flat_map(|word| mix(word).to_le_bytes()).collect());
    let start = mix(n) as usize % (POOL.len() - BODY_BYTES);
    POOL.slice(start..start + BODY_BYTES)
}

/// Builds the command that enqueues message number `n` for user `to`.
pub fn message(n: u64, to: u64) -> Enqueue {
    let mut message_id = [0; 16];
    message_id[..8].copy_from_slice(&n.to_be_bytes());
    Enqueue {
        to_user: Bytes::copy_from_slice(&user(to)),
        to_device: PRIMARY_DEVICE,
        message_id,
        from: sender(n),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: body(n),
    }
}

/// Sends the messages with these numbers concurrently, so that they share a sync. `to` returns the
/// user who gets a message.
pub fn send_messages(
    directory: &Directory,
    numbers: Range<u64>,
    to: impl Fn(u64) -> u64,
) -> Result<()> {
    let send = |n: u64| directory.send(sender(n), n.into(), device(to(n)), body(n));
    block_on(try_join_all(numbers.map(send)))?;
    Ok(())
}

fn sender(n: u64) -> DeviceId {
    device(mix(n) % 1_000_000)
}

/// Packs commands into entries and applies them directly to a shard, with or without a log.
pub struct ShardDriver {
    shard: Shard,
    /// If set, entries are written to this log before they are applied, as in the embedded store.
    log: Option<Log>,
    next_index: u64,
    /// The timestamp given to subsequent entries.
    pub stamp_ms: u64,
}

impl ShardDriver {
    /// Creates a shard in an empty directory. If `is_logged` is false, the state of the shard
    /// survives only in checkpoints.
    pub fn new(dir: &Path, rules: Rules, is_logged: bool) -> Result<Self> {
        Self::with_files(Arc::new(RealFiles), dir, rules, is_logged)
    }

    /// Like [`Self::new`], with another implementation of `Files`.
    pub fn with_files(
        files: Arc<dyn Files>,
        dir: &Path,
        rules: Rules,
        is_logged: bool,
    ) -> Result<Self> {
        let log_options = LogOptions { recent_bytes_max: RECENT_BYTES, ..LogOptions::default() };
        let log = Log::open(files.clone(), dir, log_options)?;
        let options = ShardOptions { purge_after_checkpoint: is_logged };
        let shard = Shard::open(log.clone(), files, dir, GROUP, options)?;
        let log = is_logged.then_some(log);
        let mut driver = Self { shard, log, next_index: 1, stamp_ms: STAMP_MS };
        driver.apply([Command::Init(Init { generation: 0, dedup_key: [7; 16], rules })])?;
        Ok(driver)
    }

    /// The shard.
    pub fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Returns the log, or `None` if the driver was created with `is_logged` set to false.
    pub fn log(&self) -> Option<&Log> {
        self.log.as_ref()
    }

    /// Applies commands, in several entries if they do not fit in one.
    pub fn apply(&mut self, commands: impl IntoIterator<Item = Command>) -> Result<()> {
        self.apply_with(commands, |_| ())
    }

    /// Like [`Self::apply`], and calls `on_reply` for each reply in order.
    pub fn apply_with(
        &mut self,
        commands: impl IntoIterator<Item = Command>,
        mut on_reply: impl FnMut(&Reply),
    ) -> Result<()> {
        let mut builder = EntryBuilder::new(self.stamp_ms);
        for command in commands {
            match builder.push(&command) {
                Ok(()) => {}
                Err(PushError::Full) => {
                    let next = EntryBuilder::new(self.stamp_ms);
                    let full = std::mem::replace(&mut builder, next);
                    self.apply_entry(full)?.iter().for_each(&mut on_reply);
                    builder.push(&command)?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        if !builder.is_empty() {
            self.apply_entry(builder)?.iter().for_each(on_reply);
        }
        Ok(())
    }

    fn apply_entry(&mut self, builder: EntryBuilder) -> Result<Vec<Reply>> {
        let commands = builder.len();
        let log_id = LogId::new(TERM, self.next_index);
        let payload = EntryPayload::Commands(builder.finish());
        if let Some(log) = &self.log {
            let entry = Record::Entry { group: GROUP, log_id, payload: payload.clone() };
            log.append_wait(vec![entry, Record::Committed { group: GROUP, log_id }])?;
        }
        let replies = self.shard.apply(log_id, &payload)?;
        ensure!(replies.len() == commands && replies.iter().all(is_done), "a command was refused");
        self.next_index += 1;
        Ok(replies)
    }

    /// Writes a checkpoint and purges the log up to it.
    pub fn checkpoint(&self) -> Result<()> {
        self.shard.checkpoint()?;
        Ok(())
    }
}

fn is_done(reply: &Reply) -> bool {
    use switchboard_engine::CommandStatus::Ok;
    match reply {
        Reply::Done(status) => *status == Ok,
        Reply::Claimed(reply) => reply.status == Ok,
        Reply::Enqueued(reply) => reply.status == Ok,
        Reply::Acked(reply) => reply.status == Ok,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn user_names_are_unique() {
        let users: HashSet<_> = (0..10_000).map(user).collect();
        assert_eq!(users.len(), 10_000);
    }

    #[test]
    fn the_embedded_store_opens_prepared_data() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut driver = ShardDriver::new(dir.path(), Rules::default(), true).expect("driver");
        driver.apply((0..100).map(claim)).expect("claims");
        driver.checkpoint().expect("checkpoint");
        let messages = (0..100).map(|n| Command::Enqueue(message(n, n)));
        driver.apply(messages).expect("messages");
        drop(driver);
        // By today's date, the messages have expired.
        let clock = Arc::new(switchboard_engine::ManualClock::at_unix_ms(STAMP_MS));
        let options = switchboard_engine::Options { clock, ..Default::default() };
        let store = switchboard_engine::Store::open(dir.path(), options).expect("open");
        assert_eq!((store.stats().sessions, store.stats().messages), (100, 100));
    }
}
