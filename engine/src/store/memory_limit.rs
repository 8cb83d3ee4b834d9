//! The memory limit of an embedded store. It has the rules of a node with one shard.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    command::{Command, MessageKind},
    limits::VALUE_MEMORY_BYTES_MAX,
    os::{MachineMemory, MemorySample},
    shard::Shard,
    state::{MemoryGauge, MemoryLevel, MemoryLevels, StateMemory},
};

/// A refused message holds up its conversation for at most this many rounds of the upkeep.
const REFUSAL_ROUNDS: u8 = 2;
/// Bounds the memory of the refusals.
const REFUSED_CONVERSATIONS_MAX: usize = 16_384;

#[derive(Debug)]
pub(super) struct StoreMemoryLimit {
    machine: MachineMemory,
    /// What the values may take beside the other data. Writes read this and `is_ample` without a lock.
    value_bytes_max: AtomicU64,
    /// True if every command is admitted.
    is_ample: AtomicBool,
    /// `value_bytes_max` and `is_ample` change only under this lock.
    known: Mutex<KnownMemory>,
}

#[derive(Debug, Default)]
struct KnownMemory {
    sample: MemorySample,
    /// The limit for values that the program has set.
    configured_bytes: Option<u64>,
    gauge: MemoryGauge,
    levels: MemoryLevels,
    /// The first refused message, by sender and recipient. Its caller may have begun later ones, which must
    /// not overtake it if memory becomes free just then.
    refused: BTreeMap<(Bytes, Bytes), RefusedMessage>,
}

#[derive(Debug)]
struct RefusedMessage {
    id: [u8; 16],
    rounds_left: u8,
}

impl KnownMemory {
    fn admit(&mut self, shard: &Shard, command: &Command) -> bool {
        let Some(message) = command.message().filter(|it| it.kind == MessageKind::Content) else {
            return shard.admits(command, self.levels);
        };
        let conversation = (message.from.user.clone(), message.to_user.clone());
        let refused_id = self.refused.get(&conversation).map(|refused| refused.id);
        let mut levels = self.levels;
        if refused_id.is_some_and(|id| id != message.message_id) {
            levels.state = levels.state.max(MemoryLevel::Reserve);
            return shard.admits(command, levels);
        }
        let is_admitted = shard.admits(command, levels);
        if is_admitted {
            self.refused.remove(&conversation);
        } else if refused_id.is_some() || self.refused.len() < REFUSED_CONVERSATIONS_MAX {
            let refused = RefusedMessage { id: message.message_id, rounds_left: REFUSAL_ROUNDS };
            self.refused.insert(conversation, refused);
        }
        is_admitted
    }
}

impl StoreMemoryLimit {
    pub(super) fn new(machine: MachineMemory, stored: StateMemory) -> Self {
        let limit = Self {
            machine,
            value_bytes_max: AtomicU64::new(0),
            is_ample: AtomicBool::new(true),
            known: Mutex::default(),
        };
        limit.follow_machine(stored);
        limit
    }

    /// The limit that a write of values carries.
    #[inline]
    pub(super) fn value_bytes_max(&self) -> u64 {
        self.value_bytes_max.load(Relaxed)
    }

    pub(super) fn configured_bytes(&self) -> Option<u64> {
        self.known.lock().configured_bytes
    }

    #[inline]
    pub(super) fn is_ample(&self) -> bool {
        self.is_ample.load(Relaxed)
    }

    #[inline]
    pub(super) fn admits(&self, shard: &Shard, commands: &[Command]) -> bool {
        if self.is_ample() {
            return true;
        }
        let mut known = self.known.lock();
        // No caller repeats a cancellation, and its claim may still wait for its commit.
        let is_cancellation = |command: &Command| matches!(command, Command::CancelClaim(_));
        commands.iter().all(|command| is_cancellation(command) || known.admit(shard, command))
    }

    pub(super) fn configure(&self, value_bytes: u64, stored: StateMemory) {
        self.known.lock().configured_bytes = Some(value_bytes);
        self.follow_state(stored);
    }

    /// Measures the process again, because a container can be resized, and the rest of the process can grow.
    pub(super) fn follow_machine(&self, stored: StateMemory) -> MemorySample {
        let sample = self.machine.sample(stored.total(), stored.values);
        let mut known = self.known.lock();
        known.sample = sample;
        known.refused.retain(|_, refused| {
            refused.rounds_left -= 1;
            refused.rounds_left > 0
        });
        drop(known);
        self.follow_state(stored);
        sample
    }

    pub(super) fn follow_state(&self, stored: StateMemory) {
        let mut known = self.known.lock();
        let machine_bytes = known.sample.machine_bytes;
        let default_bytes =
            machine_bytes.map_or(VALUE_MEMORY_BYTES_MAX, MachineMemory::share_for_state);
        let limit_bytes = default_bytes.max(known.configured_bytes.unwrap_or(0));
        let room_bytes = known.sample.room_for_state().unwrap_or(u64::MAX);
        let is_exhausted = stored.total() > room_bytes;
        let level =
            known.gauge.measure(stored.total(), stored.record_bytes(), limit_bytes, is_exhausted);
        known.levels =
            MemoryLevels { is_exhausted, ..MemoryLevels::new(level, stored.marks, limit_bytes) };
        self.is_ample.store(known.levels.is_ample() && known.refused.is_empty(), Relaxed);

        let other_bytes = stored.total() - stored.values;
        // A program that sets the limit for values also answers for the rest of its process.
        let value_bytes_max = match known.configured_bytes {
            Some(bytes) => bytes.min(limit_bytes.saturating_sub(other_bytes)),
            None => limit_bytes.min(room_bytes).saturating_sub(other_bytes),
        };
        self.value_bytes_max.store(value_bytes_max, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        time::{Duration, SystemTime},
    };

    use super::*;
    use crate::{DirectoryError, Options, Store, ValueError, fs::sim::SimFiles, log::WriterMode};

    const MIB: u64 = 1 << 20;

    fn stored(value_mib: u64, message_mib: u64) -> StateMemory {
        StateMemory {
            values: value_mib * MIB,
            messages: message_mib * MIB,
            ..StateMemory::default()
        }
    }

    #[test]
    fn a_store_that_is_full_of_messages_refuses_growth_until_a_device_has_read_some() {
        let mut options =
            Options { files: std::sync::Arc::new(SimFiles::new(1)), ..Options::default() };
        options.log.writer = WriterMode::Stepped;
        options.log.segment_bytes = 4 << 20;
        options.log.reserve_bytes = 0;
        let issued_at = SystemTime::UNIX_EPOCH + Duration::from_millis(options.clock.unix_ms());
        let store = Store::open("/store", options).unwrap();
        let directory = store.directory();
        let gateway = directory.gateway("gateway").unwrap();
        let mut known = store.committer.memory_limit.known.lock();
        known.sample = MemorySample { machine_bytes: Some(32 << 10), ..MemorySample::default() };
        drop(known);

        let send = |id: u128| directory.send(("shop", 1), id, "bob", "hello");
        let refused_id = (1..1_000).find(|id| send(*id).is_err()).unwrap();
        let Err(DirectoryError::Unavailable { message }) = send(refused_id) else { panic!() };
        assert!(message.contains("memory"), "{message}");
        assert!(matches!(store.put("key", "value", None), Err(ValueError::MemoryFull { .. })));
        assert!(gateway.connect(("ann", 1), issued_at).is_err());
        assert!(send(1).is_ok());

        let bob = gateway.connect(("bob", 1), issued_at).unwrap();
        for _ in 1..refused_id {
            bob.ack(&bob.next().unwrap().unwrap()).unwrap();
        }
        assert!(send(refused_id + 1).is_err(), "it would overtake the refused message");
        assert!(send(refused_id).is_ok() && send(refused_id + 1).is_ok());
        store.put("key", "value", None).unwrap();
    }

    #[test]
    fn the_limit_follows_the_container_and_the_process_until_the_program_sets_one() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let resize = |mib: u64| write("sys/memory.max", &(mib * MIB).to_string());
        let start = || StoreMemoryLimit::new(MachineMemory::find(root.path()), stored(0, 0));
        assert_eq!(start().value_bytes_max(), VALUE_MEMORY_BYTES_MAX);

        write("proc/self/cgroup", "0::/");
        write("proc/self/mountinfo", "1 1 0:1 / /sys rw - cgroup2 cgroup2 rw");
        resize(1_128);
        let limit = start();
        assert_eq!(limit.value_bytes_max(), 660 * MIB);

        limit.follow_state(stored(100, 500));
        assert_eq!((limit.value_bytes_max(), limit.is_ample()), (160 * MIB, true));
        limit.follow_state(stored(160, 500));
        assert!(!limit.is_ample());

        resize(328);
        limit.follow_machine(stored(0, 0));
        assert_eq!(limit.value_bytes_max(), 132 * MIB);

        resize(1_000);
        for (resident_mib, value_mib, limit_mib) in
            [(800, 300, 400), (950, 300, 250), (950, 0, 125)]
        {
            write("proc/self/status", &format!("RssAnon: {} kB", resident_mib * 1_024));
            limit.follow_machine(stored(value_mib, 0));
            assert_eq!(limit.value_bytes_max(), limit_mib * MIB);
            assert_eq!(limit.is_ample(), value_mib < limit_mib);
        }

        limit.configure(7, stored(0, 0));
        limit.follow_machine(stored(0, 0));
        assert_eq!((limit.value_bytes_max(), limit.is_ample()), (7, true));
    }
}
