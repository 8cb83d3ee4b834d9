//! The replicated state of one group in memory, and `apply`, the only way to change it.
//!
//! ```text
//!   entry (log id, stamp, commands)                readers, any number of threads
//!          │ one writer                                  │
//!          ▼                                             ▼
//!      apply ──▶ header │ users (1,024 buckets) │ dedup │ meta ◀── look-ups and fetches
//!                                │
//!                                └─▶ snapshot: the users as of one entry, bucket by bucket
//! ```
//!
//! | module | content |
//! |---|---|
//! | `apply` | takes an entry and calls the function of each command |
//! | `values` | the key-value store |
//! | `messaging` | the messenger's users: sessions, mailboxes, keys and access lists |
//! | `marks`, `repeats` | let a call take effect once, however late its attempts arrive |
//! | `memory`, `growth` | count the memory of each kind of data; say which commands may take more |
//! | `hand_over` | gives half of the users to a new group |
//! | `meta` | nodes, gateways and the placement of replicas |
//! | `seqlock` | lets readers without a lock detect a concurrent write |
//! | `snapshot` | the state as of one entry, for checkpoints and exports |
//!
//! `apply` is a pure function of the state and the entry. It reads no clock, no randomness and no
//! file, and it iterates in a fixed order. One thread calls it at a time. Readers see each command
//! completely or not at all.
//!
//! Message bodies are not part of this state. It stores only their locations on disk.

mod apply;
mod growth;
mod hand_over;
mod header;
mod marks;
mod memory;
mod messaging;
mod meta;
mod repeats;
mod seqlock;
mod snapshot;
mod values;

pub use apply::ApplyError;
pub use growth::{MemoryGauge, MemoryLevel, MemoryLevels};
pub(crate) use header::GroupHeader;
pub use header::{HandOver, HandOverPhase};
pub(crate) use marks::MarkBuckets;
pub use memory::{StateMemory, format_bytes};
pub(crate) use messaging::access::AccessTable;
pub use messaging::access::{AccessMarks, AccessStatus, SenderAccess, StoredReport};
pub(crate) use messaging::dedup::{
    Dedup, DedupEntry, DedupIndex, DedupWindow, decode_dedup, decode_dedup_index, decode_ids,
    encode_dedup, encode_dedup_index, encode_ids,
};
pub use messaging::device_keys::{LoginStatus, PublishedKeyStatus};
pub use messaging::logins::RevokedSessions;
pub(crate) use messaging::mailboxes::MailboxPage;
pub use messaging::mailboxes::MailboxStat;
pub(crate) use messaging::primary_logins::PrimaryLogins;
pub(crate) use messaging::revocations::{RevocationList, Revocations};
pub use messaging::sessions::{CompactUserPresence, UserPresence};
pub use messaging::user_map::DeviceSessions;
pub(crate) use messaging::user_map::{BulkLoader, SessionIndex};
pub(crate) use messaging::users::{
    DecodedUser, LiveRecord, MessageLocation, QueuedMessage, UserDecodeContext, UserRecord,
    decode_user_count, decode_users, encode_user, encode_user_count, put_location,
};
pub use messaging::users::{MailboxHistory, SessionRecord};
pub use meta::{
    ActiveMove, ApiKeyInfo, ClusterInfo, GatewayInfo, MetaState, NodeInfo, NodeRole, Placement,
    ShardSplit,
};
pub(crate) use meta::{decode_meta, encode_meta};
pub(crate) use snapshot::StateSnapshot;
pub(crate) use values::{
    DefragmentationProgress, ScanDirection, ValueSnapshot, decide, resolve_expiry,
};
pub use values::{StoredReplies, ValueDraft, ValuePage, ValueSubscription, parse_integer};

use std::{
    cell::{Cell, RefCell},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::{
    marks::CallMarks,
    messaging::{
        dedup::MessageIdHash,
        device_keys::ShardDeviceKeys,
        history,
        logins::ShardLogins,
        mailboxes::ShardMailboxes,
        sessions::ShardSessions,
        user_map::{DeviceWriter, UserHashes, UserMap, UserView},
    },
    values::ValueState,
};
use crate::{
    command::Rules,
    format::{FORMAT_RESUMED_TABS, FORMAT_SHARED_BODIES},
    limits::EXPIRED_REVOCATIONS_PER_ENTRY,
    log::{GroupId, LogId, Position},
    planted,
    value::{KeyRouting, ValueKey},
};

/// The bytes on disk that are assumed for a user and for a revocation.
const STORED_RECORD_BYTES: u64 = 64;
/// One copy of a message in a checkpoint, with its location.
const STORED_COPY_BYTES: u64 = 44;
/// What a message record has beyond its body, if the sender's name has about 20 bytes.
const STORED_HEAD_BYTES: u64 = 48;
/// A remembered message id in an export: its hash and its seq.
const EXPORTED_ID_BYTES: u64 = 16 + 8;

/// The values in this namespace say which cluster owns the storage of files. A restored copy must
/// not inherit them.
const STORAGE_NAMESPACE: &[u8] = b"switchboard.storage";

/// The hashes of a command that its prefetch has computed.
#[derive(Clone, Copy, Debug, Default)]
struct CommandHashes {
    user: Option<UserHashes>,
    message_id: Option<MessageIdHash>,
}

/// The inputs that a command needs in addition to its own fields.
#[derive(Debug)]
struct ApplyContext {
    /// Log time of the entry.
    now_ms: u64,
    /// The date of the entry.
    unix_ms: u64,
    position: Position,
    rules: Rules,
    format: u8,
    /// The secret key for the hashes of message ids and of other users.
    dedup_key: [u8; 16],
    group: GroupId,
    is_initialized: bool,
    generation: u8,
    /// Log time minus the date.
    offset_ms: i64,
    has_date_corrections: bool,
    hashes: CommandHashes,
    expired_messages: Cell<u64>,
    /// The tabs that the current command has ended as a side effect.
    ended_tabs: RefCell<Vec<crate::command::Session>>,
}

impl ApplyContext {
    /// Drops and counts the expired messages of a device.
    fn drop_expired(&self, device: &mut DeviceWriter<'_, '_>) {
        let expired = history::drop_expired(device, self.now_ms, &self.rules, self.format);
        self.expired_messages.set(self.expired_messages.get() + expired);
    }

    /// True if the shard writes `format` or a later one.
    fn has_format(&self, format: u32) -> bool {
        u32::from(self.format) >= format
    }
}

/// Totals of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Number of users who have a record.
    pub users: u64,
    /// Number of sessions. Sessions of ended gateway incarnations are included until a sweep
    /// removes them.
    pub sessions: u64,
    /// Number of queued messages. Expired messages are included until they are dropped.
    pub messages: u64,
    /// Total body bytes of the queued messages.
    pub message_bytes: u64,
    /// Number of message ids in the dedup window.
    pub dedup_ids: u64,
    /// How long an id currently stays in the dedup window, in milliseconds of log time.
    pub dedup_horizon_ms: u64,
    /// Log time: the highest timestamp of an applied entry, Unix milliseconds.
    pub log_time_ms: u64,
}

/// The replicated state of one group.
#[derive(Debug)]
pub(crate) struct ReplicatedState {
    /// One lock guards the whole header, because readers need several fields as of the same log
    /// entry.
    header: RwLock<GroupHeader>,
    /// A copy of the header's range, for readers that take no lock.
    range: AtomicU32,
    users: UserMap,
    pub(crate) values: Arc<ValueState>,
    /// Only `apply` and new snapshots take this lock, so look-ups never wait for it.
    dedup: Mutex<Dedup>,
    revocations: RwLock<Revocations>,
    /// Only `apply` holds this lock together with that of a user's bucket, so it may take them in
    /// either order.
    access: RwLock<AccessTable>,
    /// No other lock is taken while this one is held.
    primary_logins: RwLock<PrimaryLogins>,
    /// Held for one look-up or change, and never together with another lock.
    marks: RwLock<CallMarks>,
    /// Changes are rare, so each change replaces the whole value. Readers continue to use the value
    /// that they have loaded.
    meta: RwLock<Arc<MetaState>>,
    /// Number of messages that have expired since this state was created or loaded. Only for
    /// metrics: not replicated.
    expired_messages: AtomicU64,
}

impl ReplicatedState {
    /// Creates an empty state with the given header.
    pub(crate) fn new(header: GroupHeader) -> Self {
        let values = ValueState::new(header.log_time_ms, header.calendar.offset_ms());
        values.set_format(header.format);
        Self {
            range: header.range.0.into(),
            users: UserMap::new(&header.dedup_key),
            values: Arc::new(values),
            dedup: Mutex::new(Dedup::default()),
            revocations: RwLock::default(),
            access: RwLock::default(),
            primary_logins: RwLock::default(),
            marks: RwLock::default(),
            meta: RwLock::new(Arc::new(MetaState::default())),
            header: RwLock::new(header),
            expired_messages: AtomicU64::new(0),
        }
    }

    pub(crate) fn sessions(&self) -> ShardSessions<'_> {
        ShardSessions { users: &self.users, primary_logins: &self.primary_logins }
    }

    pub(crate) fn logins(&self) -> ShardLogins<'_> {
        ShardLogins {
            header: &self.header,
            users: &self.users,
            primary_logins: &self.primary_logins,
            revocations: &self.revocations,
            access: &self.access,
        }
    }

    pub(crate) fn mailboxes(&self) -> ShardMailboxes<'_> {
        ShardMailboxes {
            header: &self.header,
            users: &self.users,
            primary_logins: &self.primary_logins,
            dedup: &self.dedup,
            access: &self.access,
            values: &self.values,
            expired_messages: &self.expired_messages,
        }
    }

    pub(crate) fn device_keys(&self) -> ShardDeviceKeys<'_> {
        ShardDeviceKeys { users: &self.users, access: &self.access }
    }

    pub(crate) fn read_access<R>(&self, read: impl FnOnce(&AccessTable) -> R) -> R {
        read(&self.access.read())
    }

    /// The index for session look-ups without a lock.
    pub(crate) fn session_index(&self) -> &Arc<SessionIndex> {
        self.users.session_index()
    }

    pub(crate) fn header(&self) -> GroupHeader {
        self.header.read().clone()
    }

    pub(crate) fn applied(&self) -> Option<LogId> {
        self.header.read().applied
    }

    pub(crate) fn log_time_ms(&self) -> u64 {
        self.header.read().log_time_ms
    }

    pub(crate) fn calendar(&self) -> crate::time::Calendar {
        self.header.read().calendar.clone()
    }

    pub(crate) fn format(&self) -> u32 {
        self.header.read().format.into()
    }

    pub(crate) fn key_routing(&self) -> KeyRouting {
        self.header.read().key_routing
    }

    pub(crate) fn rules(&self) -> Rules {
        self.header.read().rules
    }

    /// Number of revocations that are remembered.
    pub(crate) fn revocation_count(&self) -> usize {
        self.revocations.read().len()
    }

    pub(crate) fn revocation_count_of(&self, user: &Bytes) -> usize {
        self.revocations.read().of_user(user).count()
    }

    /// Whether the time in the table is over for more revocations than one entry removes.
    pub(crate) fn has_revocation_backlog(&self, now_ms: u64) -> bool {
        self.revocations.read().has_more_expired(EXPIRED_REVOCATIONS_PER_ENTRY, now_ms)
    }

    pub(crate) fn meta(&self) -> Arc<MetaState> {
        Arc::clone(&self.meta.read())
    }

    pub(crate) fn stats(&self) -> ShardStats {
        let totals = self.users.totals();
        let header = self.header();
        let dedup = self.dedup.lock();
        ShardStats {
            users: totals.users,
            sessions: totals.sessions,
            messages: totals.mailboxes.messages,
            message_bytes: totals.mailboxes.bytes,
            dedup_ids: dedup.len(),
            dedup_horizon_ms: dedup.horizon_ms(header.log_time_ms, &header.rules),
            log_time_ms: header.log_time_ms,
        }
    }

    pub(crate) fn memory(&self) -> StateMemory {
        // Each lock is released before the next one is taken.
        let mut memory = self.users.memory();
        memory = memory + self.access.read().memory();
        memory.lists += self.revocations.read().memory_bytes();
        memory.users += self.primary_logins.read().memory_bytes();
        memory.message_ids = self.dedup.lock().memory_bytes();
        memory.marks = self.marks.read().memory_bytes();
        memory.values = self.values.table.lock().stats().memory_bytes;
        memory
    }

    /// An estimate of what the state takes in a checkpoint and in body files.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let totals = self.users.totals();
        let revocations = self.revocation_count() as u64;
        let record_bytes = (totals.users + revocations) * STORED_RECORD_BYTES;
        let token_and_list_bytes = self.users.memory().keys;
        let copy_bytes = totals.mailboxes.messages * STORED_COPY_BYTES;
        let head_bytes = totals.mailboxes.minus(totals.repeated).messages * STORED_HEAD_BYTES;
        let message_bytes = copy_bytes + head_bytes + totals.body_bytes();
        record_bytes + token_and_list_bytes + message_bytes + self.values.table.lock().size.stored
    }

    /// The bytes of message bodies and published keys, each counted once.
    pub(crate) fn body_bytes(&self) -> u64 {
        self.users.totals().body_bytes()
    }

    /// An estimate of the length of an export.
    pub(crate) fn export_bytes(&self) -> u64 {
        let id_bytes = self.dedup.lock().len() * EXPORTED_ID_BYTES;
        let mark_bytes = self.marks.read().encoded_len();
        // The access table is shorter in an export than in memory.
        let access_bytes = self.access.read().memory().total();
        let login_bytes = self.primary_logins.read().memory_bytes();
        let mut bytes = self.stored_bytes() + id_bytes + mark_bytes + login_bytes + access_bytes;
        if self.format() < FORMAT_SHARED_BODIES {
            let repeated = self.users.totals().repeated;
            bytes += repeated.messages * STORED_HEAD_BYTES + repeated.bytes;
        }
        bytes
    }

    /// No message, tab, value or revocation expires before the returned time, and only a few marks.
    /// `None` if nothing expires.
    pub(crate) fn next_expiry_ms(&self) -> Option<u64> {
        let values = self.values.table.lock();
        let value_ms = if values.has_hidden_records() { Some(0) } else { values.next_expiry_ms() };
        drop(values);
        let revocation_ms = self.revocations.read().next_expiry_ms();
        let expiries_ms = self.users.next_expiries_ms().chain(value_ms).chain(revocation_ms);
        let mark_ms = self.marks.read().next_due_ms();
        expiries_ms.chain(mark_ms).min().filter(|at_ms| *at_ms != u64::MAX)
    }

    pub(crate) fn expired_messages(&self) -> u64 {
        self.expired_messages.load(Ordering::Relaxed)
    }
}

/// Builds a state from a checkpoint or an export, and updates the locations of moved messages.
impl ReplicatedState {
    /// Returns a loader that adds users in the order of a checkpoint, bucket by bucket.
    pub(crate) fn bulk_load(&self) -> BulkLoader<'_> {
        self.users.bulk_load()
    }

    /// Sets everything that a checkpoint or export has besides the header and the users.
    pub(crate) fn restore_tables(
        &mut self,
        dedup: Dedup,
        revocations: Revocations,
        mut access: AccessTable,
        primary_logins: PrimaryLogins,
        marks: MarkBuckets,
        meta: MetaState,
    ) {
        *self.dedup.get_mut() = dedup;
        *self.revocations.get_mut() = revocations;
        access.count_memory();
        *self.access.get_mut() = access;
        *self.primary_logins.get_mut() = primary_logins;
        *self.marks.get_mut() = CallMarks::new(marks);
        *self.meta.get_mut() = Arc::new(meta);
    }

    /// Gives a restored state a new generation, membership and cluster id. The new log continues
    /// after `index`, in the term of the backup.
    pub(crate) fn reset_after_restore(
        &self,
        generation: u8,
        index: u64,
        membership: Bytes,
        cluster_id: [u8; 16],
    ) {
        if let Ok(namespace) = ValueKey::new(b"", STORAGE_NAMESPACE, b"")
            && !planted::COPY_OWNS_FILES.is_planted()
        {
            self.values.table.lock().remove_all(&namespace, 0);
        }
        if self.format() >= FORMAT_RESUMED_TABS {
            self.sessions().forbid_resuming_any_tab();
        }
        let mut header = self.header.write();
        header.generation = generation;
        header.applied = header.applied.map(|at| LogId::new(at.term, index));
        header.hand_over.take_if(|it| it.is_move());
        header.membership = header.applied.map(|at| (at, membership));
        let mut meta = self.meta.write();
        let mut next = Arc::unwrap_or_clone(Arc::clone(&meta));
        next.reset_after_restore(cluster_id, header.last_position());
        *meta = Arc::new(next);
    }

    /// Calls `new_location` for each message in a bucket, and updates the message's location if the
    /// result is `Some`.
    pub(crate) fn relocate_messages(
        &self,
        bucket: usize,
        new_location: impl Fn(&QueuedMessage) -> Option<MessageLocation>,
    ) {
        let has_moved = |message: &QueuedMessage| new_location(message).is_some();
        let has_moved_record = |user: UserView<'_>| {
            user.devices().any(|device| {
                device.mailbox().iter().any(has_moved)
                    || device.keys().is_some_and(|keys| has_moved(&keys.record))
            })
        };
        let relocate = |message: &mut QueuedMessage| {
            if let Some(location) = new_location(message) {
                message.set_location(location);
            }
        };
        self.users.write_bucket(bucket, has_moved_record, |_, user| {
            user.for_each_device(|device| {
                device.change_mailbox(|mailbox| mailbox.iter_mut().for_each(relocate));
                if let Some(mut keys) = device.view().keys() {
                    relocate(&mut keys.record);
                    device.set_keys(Some(&keys));
                }
            });
        });
    }
}
