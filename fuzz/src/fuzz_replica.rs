//! A replica of a group on a simulated disk, for the targets that apply entries.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use switchboard_engine::{
    DeviceId, Expiry, GroupId, ImportError, LogId, LogOptions, MessageKind, Rules, ShardOpenError,
    internal::{
        Ack, Claim, Command, Enqueue, EntryBuilder, EntryPayload, Init, Reply, Revoke, Shard,
        ShardOptions, ValueCondition, ValueKey, ValueOperation, WriteValue,
        fs::{Files, OpenMode, sim::SimFiles},
        limits::SMALL_VALUE_BYTES_MAX,
        log::{Log, Record, WriterMode},
    },
};

pub(crate) const GROUP: GroupId = 1;
pub(crate) const DIR: &str = "/data";
pub(crate) const START_MS: u64 = 1_700_000_000_000;
const TERM: u64 = 1;

/// Options for a log without a writer thread. Its segments are small, so that little data fills
/// several segments.
pub(crate) fn log_options() -> LogOptions {
    LogOptions {
        segment_bytes: 32 * 1024,
        writer: WriterMode::Stepped,
        reserve_bytes: 0,
        disk_id: Some([9; 16]),
        ..LogOptions::default()
    }
}

/// Creates a durable file.
pub(crate) fn create_file(files: &SimFiles, path: &Path, bytes: &[u8]) {
    let dir = path.parent().expect("a path in a directory");
    files.create_dir_all(dir).expect("make the directory");
    let file = files.open(path, OpenMode::CreateNew).expect("create the file");
    file.write_at(bytes, 0).expect("write the file");
    file.sync_data().expect("sync the file");
    files.sync_dir(dir).expect("sync the directory");
}

/// A shard, its log and its disk.
pub(crate) struct FuzzReplica {
    pub(crate) files: SimFiles,
    pub(crate) log: Log,
    pub(crate) shard: Shard,
    pub(crate) now_ms: u64,
}

impl FuzzReplica {
    /// Opens the shard on a disk. The log on the disk must be intact.
    pub(crate) fn open(files: SimFiles) -> Result<Self, ShardOpenError> {
        let shared: Arc<dyn Files> = Arc::new(files.clone());
        // An entry may take a quarter of a segment, and a batch has up to three large values.
        let log_options = LogOptions { segment_bytes: 64 * 1024, ..log_options() };
        let log = Log::open(shared.clone(), Path::new(DIR), log_options).expect("an intact log");
        let options = ShardOptions { purge_after_checkpoint: true };
        let shard = Shard::open(log.clone(), shared, Path::new(DIR), GROUP, options)?;
        let now_ms = shard.log_time_ms().max(START_MS);
        Ok(Self { files, log, shard, now_ms })
    }

    /// An initialized shard on a new disk.
    pub(crate) fn new_initialized(rules: Rules) -> Self {
        let mut replica = Self::open(SimFiles::new(1)).expect("an empty disk");
        let init = Command::Init(Init { generation: 0, dedup_key: [7; 16], rules });
        replica.propose_one(init);
        replica
    }

    /// Kills the process or cuts the power, and opens the shard again.
    pub(crate) fn reopen(self, is_power_cut: bool) -> Result<Self, ShardOpenError> {
        let Self { files, log, shard, .. } = self;
        drop((log, shard));
        if is_power_cut {
            files.power_cut()
        } else {
            files.kill()
        }
        Self::open(files)
    }

    /// Appends a committed entry with these commands to the log and applies it.
    pub(crate) fn propose(&mut self, commands: &[Command]) -> Vec<Reply> {
        let mut entry = EntryBuilder::new(self.now_ms);
        for command in commands {
            entry.push(command).expect("the commands fit an entry");
        }
        let payload = EntryPayload::Commands(entry.finish());
        let last = self.shard.applied().unwrap_or_default();
        let log_id = LogId::new(TERM.max(last.term), last.index + 1);
        self.append(log_id, &payload).expect("an entry that can be applied")
    }

    /// Appends any entry and applies it. `None` if the log or the shard refuses it.
    pub(crate) fn append(&self, log_id: LogId, payload: &EntryPayload) -> Option<Vec<Reply>> {
        let entry = Record::Entry { group: GROUP, log_id, payload: payload.clone() };
        let committed = Record::Committed { group: GROUP, log_id };
        self.log.append_wait(vec![entry, committed]).ok()?;
        self.shard.apply(log_id, payload).ok()
    }

    pub(crate) fn propose_one(&mut self, command: Command) -> Reply {
        self.propose(&[command]).pop().expect("a reply for each command")
    }

    /// Reads the values in the namespace of the samples. `None` if one cannot be read.
    pub(crate) fn read_sample_values(&self) -> Option<Vec<Vec<u8>>> {
        let page = self.shard.scan_values(&sample_key(""), None, usize::MAX);
        let load = |info| Some(self.shard.load_value(info).ok()??.to_vec());
        page.values.into_iter().map(load).collect()
    }

    /// Exports the shard. `None` if a message body cannot be read.
    pub(crate) fn export(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.shard.export(&mut bytes).ok()?;
        Some(bytes)
    }

    /// Imports an export and purges the log up to the last entry of the export, as the Raft layer
    /// does.
    pub(crate) fn import(&self, export: &[u8]) -> Result<(), ImportError> {
        self.shard.import(&mut &export[..])?;
        let upto = self.shard.applied().expect("an import has a last entry");
        let truncate = Record::Truncate { group: GROUP, after: None };
        let purge = Record::Purge { group: GROUP, upto };
        self.log.append_wait(vec![truncate, purge]).expect("a working log");
        Ok(())
    }
}

pub(crate) fn enqueue(to: &DeviceId, number: u64, body: &[u8]) -> Enqueue {
    Enqueue {
        to_user: to.user.clone(),
        to_device: to.device,
        message_id: u128::from(number).to_le_bytes(),
        from: DeviceId::new("sender", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: Bytes::copy_from_slice(body),
    }
}

pub(crate) fn claim(device: &DeviceId, connection_id: u64, push_token: &'static [u8]) -> Command {
    Command::Claim(Claim {
        device: device.clone(),
        gateway_id: 1,
        incarnation: 1,
        connection_id,
        push_token: Bytes::from_static(push_token),
    })
}

pub(crate) fn ack(device: &DeviceId, epoch: u64, up_to_seq: u64, seqs: Vec<u64>) -> Command {
    Command::Ack(Ack { device: device.clone(), epoch, up_to_seq, seqs })
}

fn sample_key(key: &str) -> ValueKey {
    ValueKey::new(b"ann", b"web", key.as_bytes()).expect("a short key")
}

fn write_value(key: &str, operation: ValueOperation, expiry: Expiry) -> WriteValue {
    WriteValue::new(sample_key(key), operation, expiry)
}

/// Each operation and each kind of expiry. They leave two values and a remembered reply.
pub(crate) fn sample_value_writes() -> [Command; 5] {
    let mut put = write_value("a", ValueOperation::Put("small".into()), Expiry::AfterMs(500));
    put.if_version = Some(0);
    put.request = Some(([8; 16], 300));
    let mut touch = write_value("a", ValueOperation::Touch, Expiry::AtMs(START_MS + 60_000));
    touch.condition = ValueCondition::ExpiresEarlier;
    let increment = write_value("b", ValueOperation::Increment(-7), Expiry::Never);
    let [delete, delete_all] = [ValueOperation::Delete, ValueOperation::DeleteAll]
        .map(|operation| write_value("c", operation, Expiry::Keep));
    [put, touch, increment, delete, delete_all].map(Command::WriteValue)
}

/// Puts the shortest value that is kept in a file.
pub(crate) fn put_large_value() -> Command {
    let put = ValueOperation::Put(vec![4; SMALL_VALUE_BYTES_MAX + 1].into());
    Command::WriteValue(write_value("large", put, Expiry::Never))
}

/// Builds the replica from which seed inputs are made. It has sessions, messages in the log and in
/// body files, an expired message, and small values.
pub(crate) fn sample_shard() -> FuzzReplica {
    let rules = Rules { dedup_horizon_ms: 1_000, ..Rules::default() };
    let mut replica = FuzzReplica::new_initialized(rules);
    let one = DeviceId::new("ann", 1);
    let two = DeviceId::new("ann", 2);
    let long = DeviceId::new("a user with a name that does not fit into a small slot", 1);
    replica.propose(&[claim(&one, 1, b""), claim(&two, 2, b"token"), claim(&long, 3, b"")]);
    let to_all = DeviceId::new("ann", 0);
    replica.propose(&[
        Command::Enqueue(enqueue(&to_all, 1, b"to all devices")),
        Command::Enqueue(Enqueue { kind: MessageKind::Receipt, ..enqueue(&one, 2, b"") }),
        Command::Enqueue(enqueue(&long, 3, &[3; 300])),
    ]);
    let membership = EntryPayload::Membership(Bytes::from_static(b"membership"));
    replica.append(LogId::new(TERM, 3), &membership);
    replica.shard.checkpoint().expect("a checkpoint");
    replica.now_ms += 200;
    let brief = Enqueue { ttl_ms: 50, ..enqueue(&one, 4, b"brief") };
    replica.propose(&[Command::Enqueue(brief), Command::Enqueue(enqueue(&two, 5, b"young"))]);
    replica.now_ms += 100;
    replica.propose(&[Command::Tick, Command::Revoke(Revoke { device: two })]);
    replica.propose(&sample_value_writes());
    replica
}
