//! Replicas of a group on simulated disks, and a driver that proposes entries to them.

use std::{path::Path, sync::Arc};

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, DeviceId, GroupId, LogId, LogOptions, MessageKind, Rules, ShardOpenError,
    internal::{
        Ack, Claim, ClaimReply, ClaimWithToken, Command, Enqueue, EnqueueReply,
        EnqueueWithDeadline, EntryBuilder, EntryPayload, Init, MessageDeadline, Page, Release,
        Reply, ResumeTab, Shard, ShardOptions,
        fs::{Files, sim::SimFiles},
        log::{Log, Record, WriterMode},
    },
};

pub(crate) const GROUP: GroupId = 1;
pub(crate) const START_MS: u64 = 1_700_000_000_000;

/// A replica of a group on its own disk.
pub(crate) struct TestReplica {
    pub(crate) files: SimFiles,
    pub(crate) log: Log,
    pub(crate) shard: Shard,
    pub(crate) options: ShardOptions,
    group: GroupId,
}

impl TestReplica {
    pub(crate) fn new(seed: u64, options: ShardOptions) -> Self {
        Self::open(SimFiles::new(seed), GROUP, options)
    }

    /// Creates a replica of `group`, for example the meta group.
    pub(crate) fn of_group(seed: u64, group: GroupId) -> Self {
        Self::open(SimFiles::new(seed), group, ShardOptions::default())
    }

    /// Opens the shard a second time, to see whether a restart would succeed.
    pub(crate) fn open_again(&self) -> Result<Shard, ShardOpenError> {
        let files = Arc::new(self.files.clone());
        Shard::open(self.log.clone(), files, Path::new("/data"), self.group, self.options)
    }

    /// Opens the replica stored on `files`.
    pub(crate) fn open(files: SimFiles, group: GroupId, options: ShardOptions) -> Self {
        let shared: Arc<dyn Files> = Arc::new(files.clone());
        let log_options = LogOptions {
            segment_bytes: 256 * 1024,
            writer: WriterMode::Stepped,
            reserve_bytes: 0,
            ..LogOptions::default()
        };
        let log = Log::open(shared.clone(), Path::new("/data"), log_options).expect("log");
        let shard = Shard::open(log.clone(), shared, Path::new("/data"), group, options);
        Self { files, log, shard: shard.expect("shard"), options, group }
    }

    /// Kills the process and opens the replica again.
    pub(crate) fn reopen(self) -> Self {
        let Self { files, log, shard, options, group } = self;
        drop((log, shard));
        files.kill();
        Self::open(files, group, options)
    }

    /// Cuts the power and opens the replica again.
    pub(crate) fn reopen_after_power_cut(self) -> Self {
        let Self { files, log, shard, options, group } = self;
        drop((log, shard));
        files.power_cut();
        Self::open(files, group, options)
    }

    /// Appends a committed entry to the log and applies it.
    pub(crate) fn append(&self, at: LogId, payload: &EntryPayload) -> Vec<Reply> {
        let entry = Record::Entry { group: self.group, log_id: at, payload: payload.clone() };
        let committed = Record::Committed { group: self.group, log_id: at };
        self.log.append_wait(vec![entry, committed]).expect("append");
        self.shard.apply(at, payload).expect("apply")
    }

    pub(crate) fn fetch(&self, device: &DeviceId) -> Page {
        self.shard.fetch(device, 0, 1_024, 4 << 20).expect("fetch")
    }
}

/// Proposes commands to one or more replicas, like a leader.
pub(crate) struct LogDriver {
    pub(crate) now_ms: u64,
    index: u64,
}

impl LogDriver {
    pub(crate) fn new() -> Self {
        Self { now_ms: START_MS, index: 0 }
    }

    /// Purges the log of a restored `replica` up to its last applied entry, and continues proposing
    /// from there.
    pub(crate) fn continue_after(&mut self, replica: &TestReplica) {
        let upto = replica.shard.applied().expect("something was applied");
        let purge = Record::Purge { group: replica.group, upto };
        replica.log.append_wait(vec![purge]).expect("append");
        self.index = upto.index;
    }

    /// Initializes the group.
    pub(crate) fn initialize(replicas: &[&TestReplica], rules: Rules) -> Self {
        let mut driver = Self::new();
        let init = Command::Init(Init { generation: 0, dedup_key: [7; 16], rules });
        driver.propose(replicas, &[init]);
        driver
    }

    /// Appends one entry to every replica. All replicas must return the same replies.
    pub(crate) fn propose(
        &mut self,
        replicas: &[&TestReplica],
        commands: &[Command],
    ) -> Vec<Reply> {
        let mut entry = EntryBuilder::new(self.now_ms);
        for command in commands {
            entry.push(command).expect("the commands fit an entry");
        }
        self.index += 1;
        let at = LogId::new(1, self.index);
        let payload = EntryPayload::Commands(entry.finish());
        let mut replies = replicas.iter().map(|replica| replica.append(at, &payload));
        let first = replies.next().expect("a replica");
        for other in replies {
            assert_eq!(first, other, "two replicas return different replies");
        }
        first
    }

    pub(crate) fn propose_one(&mut self, replicas: &[&TestReplica], command: Command) -> Reply {
        self.propose(replicas, &[command]).remove(0)
    }
}

pub(crate) fn device(user: &str, number: u16) -> DeviceId {
    DeviceId::new(Bytes::copy_from_slice(user.as_bytes()), number)
}

pub(crate) fn id(number: u64) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_le_bytes());
    id
}

pub(crate) fn enqueue(to: &str, to_device: u16, number: u64, body: impl Into<Bytes>) -> Command {
    Command::Enqueue(Enqueue {
        to_user: Bytes::copy_from_slice(to.as_bytes()),
        to_device,
        message_id: id(number),
        from: device("sender", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: body.into(),
    })
}

/// Gives the message of a command a deadline, with the note "note".
pub(crate) fn with_deadline(command: &Command, ack_within_ms: u64) -> Command {
    Command::EnqueueWithDeadline(EnqueueWithDeadline {
        deadline: Box::new(MessageDeadline { ack_within_ms, note: "note".into() }),
        memory_bytes_max: 1 << 30,
        default_policy: None,
        device_list_version: None,
        enqueue: command.message().expect("a message").clone(),
    })
}

pub(crate) fn claim(device: &DeviceId, connection_id: u64) -> Command {
    Command::Claim(Claim {
        device: device.clone(),
        gateway_id: 1,
        incarnation: 1,
        connection_id,
        push_token: Bytes::new(),
    })
}

pub(crate) fn claim_with_token(
    device: &DeviceId,
    connection_id: u64,
    token_issued_at_ms: u64,
) -> Command {
    let Command::Claim(claim) = claim(device, connection_id) else { unreachable!() };
    Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms })
}

pub(crate) fn claim_tab(tab: &DeviceId, connection_id: u64, token_issued_at_ms: u64) -> Command {
    let claim = claim(tab, connection_id).claim().unwrap().clone();
    Command::ClaimShared(ClaimWithToken { claim, token_issued_at_ms })
}

pub(crate) fn resume_tab(tab: &DeviceId, connection_id: u64, token_issued_at_ms: u64) -> Command {
    let claim = claim(tab, connection_id).claim().unwrap().clone();
    let login = ClaimWithToken { claim, token_issued_at_ms };
    Command::ResumeTab(ResumeTab { login, has_user_token: false })
}

/// Turns a claim with a token into one whose token names no device.
pub(crate) fn with_user_token(claim: Command) -> Command {
    match claim {
        Command::ClaimWithToken(login) => Command::ClaimWithUserToken(login),
        Command::ClaimShared(login) => Command::ClaimSharedWithUserToken(login),
        Command::ResumeTab(resume) => {
            Command::ResumeTab(ResumeTab { has_user_token: true, ..resume })
        }
        other => panic!("{other:?} has no token"),
    }
}

pub(crate) fn release(device: &DeviceId, epoch: u64) -> Command {
    Command::Release(Release { device: device.clone(), epoch })
}

pub(crate) fn ack(device: &DeviceId, epoch: u64, up_to_seq: u64) -> Command {
    Command::Ack(Ack { device: device.clone(), epoch, up_to_seq, seqs: Vec::new() })
}

pub(crate) fn enqueue_reply(reply: Reply) -> EnqueueReply {
    let Reply::Enqueued(reply) = reply else { panic!("not a reply to an enqueue: {reply:?}") };
    reply
}

pub(crate) fn claim_reply(reply: Reply) -> ClaimReply {
    let Reply::Claimed(reply) = reply else { panic!("not a reply to a claim: {reply:?}") };
    reply
}

/// The status in the reply to a claim, a message, a revocation or an erasure. `None` for other replies.
pub(crate) fn status_of(reply: &Reply) -> Option<CommandStatus> {
    match reply {
        Reply::Claimed(reply) => Some(reply.status),
        Reply::Enqueued(reply) => Some(reply.status),
        Reply::Revoked(reply) => Some(reply.status),
        Reply::Erased(reply) => Some(reply.status),
        _ => None,
    }
}
