//! One shard of the real engine on a simulated disk. `server/frames.rs` plays the gateway, the chat
//! process and the store's services.

mod frames;
mod requests;

use std::{collections::BTreeSet, path::Path, sync::Arc};

use switchboard_api::device::v1::error::Code;
use switchboard_engine::{
    DeviceId, LogId, LogOptions, Rules,
    internal::{
        Command, EntryBuilder, EntryPayload, Erase, FORMAT_NEWEST, Init, RaiseFormat, Reply,
        Revoke, Shard, ShardOptions, Unregister,
        fs::{Files, sim::SimFiles},
        log::{Log, Record, WriterMode},
    },
};

pub(crate) use self::frames::Connection;

const GROUP: u32 = 1;

/// A fault that the servers once had, to show that the simulation finds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedBug {
    /// A message that a device cannot read is reported as delivered.
    ReceiptForUnreadable,
    /// Devices are not told that their mailbox has lost messages.
    NoMailboxHistory,
}

/// A message for which the servers wake a device, unless it is connected.
pub(crate) struct WakeUp {
    pub(crate) device: DeviceId,
    pub(crate) message_id: [u8; 16],
}

/// All that is needed to build the shard again.
#[derive(Clone, Default)]
pub(crate) struct ServerBackup {
    entries: Vec<EntryPayload>,
    indexes: requests::Indexes,
    /// The devices whose login tokens are refused.
    pub(crate) revoked: BTreeSet<(Vec<u8>, u16)>,
}

pub(crate) struct Server {
    pub(crate) state: ServerBackup,
    pub(crate) now_ms: u64,
    /// The users of a cell that has no link to the others.
    pub(crate) cut_off: Vec<&'static str>,
    /// The messages that would wake a sleeping device, until the world has looked at them.
    pub(crate) wake_ups: Vec<WakeUp>,
    /// The ids of the files that their owners have deleted.
    pub(crate) deleted_files: BTreeSet<Vec<u8>>,
    /// The error of each request that changes or reads the storage of files. `None` while that works.
    pub(crate) storage_error: Option<Code>,
    generation: u8,
    /// They lie outside the store, so its restore leaves them alone.
    pub(crate) parts: requests::Parts,
    planted: Option<PlantedBug>,
    log: Log,
    shard: Shard,
}

impl Server {
    pub(crate) fn new(now_ms: u64, rules: Rules, planted: Option<PlantedBug>) -> Self {
        let mut server = Self::empty(now_ms, planted);
        server.apply(&Command::Init(Init { generation: 0, dedup_key: [7; 16], rules }));
        server.apply(&Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST }));
        server
    }

    fn empty(now_ms: u64, planted: Option<PlantedBug>) -> Self {
        let files = Arc::new(SimFiles::new(1)) as Arc<dyn Files>;
        let path = Path::new("/data");
        let options = LogOptions {
            segment_bytes: 256 * 1024,
            writer: WriterMode::Stepped,
            reserve_bytes: 0,
            ..LogOptions::default()
        };
        let log = Log::open(files.clone(), path, options).expect("the disk is empty");
        let shard = Shard::open(log.clone(), files, path, GROUP, ShardOptions::default());
        let state = ServerBackup::default();
        let shard = shard.expect("the disk is empty");
        Self {
            state,
            now_ms,
            cut_off: Vec::new(),
            wake_ups: Vec::new(),
            deleted_files: BTreeSet::new(),
            storage_error: None,
            generation: 0,
            planted,
            parts: <_>::default(),
            log,
            shard,
        }
    }

    pub(crate) fn restore(&mut self, backup: &ServerBackup) {
        let generation = self.generation + 1;
        let parts = std::mem::take(&mut self.parts);
        *self = Self { generation, parts, ..Self::empty(self.now_ms, self.planted) };
        backup.entries.iter().for_each(|entry| drop(self.append(entry)));
        self.state.indexes.clone_from(&backup.indexes);
        self.state.revoked.clone_from(&backup.revoked);
        self.apply(&Command::Init(Init {
            generation,
            dedup_key: [7; 16],
            rules: Rules::default(),
        }));
    }

    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        let mut entry = EntryBuilder::new(self.now_ms);
        entry.push(command).expect("the command is valid");
        self.append(&EntryPayload::Commands(entry.finish()))
    }

    fn append(&mut self, payload: &EntryPayload) -> Reply {
        self.state.entries.push(payload.clone());
        let log_id = LogId::new(1, self.state.entries.len() as u64);
        let entry = Record::Entry { group: GROUP, log_id, payload: payload.clone() };
        self.log.append_wait(vec![entry]).expect("the disk has no faults");
        self.shard.apply(log_id, payload).expect("the entry is valid").remove(0)
    }

    pub(crate) fn remove_device(&mut self, device: DeviceId) {
        self.state.revoked.insert((device.user.to_vec(), device.device));
        self.apply(&Command::Revoke(Revoke { device: device.clone() }));
        self.apply(&Command::Unregister(Unregister { device }));
    }

    pub(crate) fn erase(&mut self, user: &'static str) {
        self.state.indexes.remove(user.as_bytes());
        self.apply(&Command::Erase(Erase { user: user.into() }));
    }

    pub(crate) fn waiting_messages(&self, device: &DeviceId) -> u64 {
        self.shard.stat(device).messages
    }

    pub(crate) fn devices_of(&self, user: &[u8]) -> Vec<u16> {
        self.shard.locate(user).devices.to_vec()
    }
}
