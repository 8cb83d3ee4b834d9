//! The memory of an export or a checkpoint, while all that it has not reached yet changes.

use std::{
    io::Write,
    path::Path,
    sync::{Arc, Barrier, atomic::Ordering},
    thread,
};

use switchboard_engine::{
    Expiry, Rules,
    internal::{
        Command, MemorySample, Shard, ShardOptions, ValueKey, ValueOperation::Put, WriteValue,
    },
};

use super::support::{GROUP, LogDriver, TestReplica, ack, claim, device, enqueue};
use crate::store::slow_callers::SlowDisk;

const USERS: u64 = 2_000;

/// Calls a function before each write.
pub(super) struct InterruptedOutput<F>(pub(super) Vec<u8>, pub(super) F);

impl<F: FnMut()> Write for InterruptedOutput<F> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.1();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Creates a user with a message, or takes that message and leaves another one.
fn change_user(number: u64, round: u64) -> Vec<Command> {
    let name = format!("user-{number}");
    let device = device(&name, 1);
    let message = enqueue(&name, 1, round * USERS + number, format!("{round} {number}"));
    vec![claim(&device, round), ack(&device, 0, u64::MAX), message]
}

fn change_value(number: u64, round: u64) -> Vec<Command> {
    let key = ValueKey::new(b"", b"web", number.to_string().as_bytes()).unwrap();
    let put = Put(round.to_string().into());
    vec![Command::WriteValue(WriteValue::new(key, put, Expiry::Never))]
}

fn memory(machine_bytes: u64, resident_percent: u64) -> MemorySample {
    let mut sample = MemorySample::default();
    sample.machine_bytes = Some(machine_bytes);
    sample.resident_bytes = machine_bytes / 100 * resident_percent;
    sample
}

/// Returns true if the export has succeeded. It then must have the state of its first moment.
fn export_beside_changes(change: fn(u64, u64) -> Vec<Command>, memory: MemorySample) -> bool {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut change_all = |count, round| {
        let commands = Vec::from_iter((0..count).flat_map(|number| change(number, round)));
        for entry in commands.chunks(900) {
            driver.propose(&[&replica], entry);
        }
    };
    // Some bodies are in a body file, and the others in the log.
    change_all(USERS - 100, 1);
    replica.shard.checkpoint().unwrap();
    change_all(USERS / 4, 2);
    let before = replica.shard.state_hash();

    let mut is_changed = false;
    let mut out = InterruptedOutput(Vec::new(), || {
        if !std::mem::replace(&mut is_changed, true) {
            change_all(USERS, 3);
            Shard::bound_copies([&replica.shard], memory);
        }
    });
    let exported = replica.shard.export(&mut out);
    let other = TestReplica::new(2, ShardOptions::default());
    let imported = other.shard.import(&mut &out.0[..]);
    assert_eq!(imported.is_ok(), exported.is_ok(), "{exported:?} {imported:?}");
    match &exported {
        Ok(()) => assert_eq!(other.shard.state_hash(), before),
        Err(error) => assert!(error.to_string().contains("memory"), "{error}"),
    }
    exported.is_ok()
}

#[test]
fn an_export_fails_only_if_its_copies_are_a_cause_of_a_full_memory() {
    for change in [change_user, change_value] {
        assert!(!export_beside_changes(change, memory(1 << 20, 95)));
        assert!(export_beside_changes(change, memory(1 << 20, 80)));
        assert!(export_beside_changes(change, memory(1 << 30, 95)));
    }
}

/// Changes all users while a checkpoint stands at its first body. Returns true if that outruns it.
fn checkpoint_beside_changes(memory: MemorySample) -> bool {
    let mut replica = TestReplica::new(1, ShardOptions::default());
    let files = replica.files.clone();
    let disk = Arc::new(SlowDisk { files, is_armed: false.into(), gate: Barrier::new(2) });
    let log = replica.log.clone();
    let options = replica.options;
    let open = || Shard::open(log.clone(), disk.clone(), Path::new("/store"), GROUP, options);
    replica.shard = open().unwrap();
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut change_all = |round| {
        let commands = Vec::from_iter((0..USERS).flat_map(|number| change_user(number, round)));
        for entry in commands.chunks(900) {
            driver.propose(&[&replica], entry);
        }
    };
    change_all(1);
    let before = replica.shard.state_hash();
    Shard::bound_copies([&replica.shard], memory);

    let hash = replica.shard.begin_state_hash();
    change_all(2);
    assert!(!replica.shard.is_checkpoint_outrun(), "no entry waits for a hash");
    assert_eq!(hash.finish(), before);

    disk.is_armed.store(true, Ordering::Relaxed);
    let outrun = thread::scope(|scope| {
        let checkpoint = scope.spawn(|| replica.shard.checkpoint());
        disk.gate.wait();
        let at_first = replica.shard.is_checkpoint_outrun();
        change_all(3);
        let after_changes = replica.shard.is_checkpoint_outrun();
        disk.gate.wait();
        // The checkpoint ends although no further entry is applied.
        checkpoint.join().unwrap().unwrap();
        assert!(!at_first);
        after_changes
    });
    assert!(!replica.shard.is_checkpoint_outrun());
    outrun
}

#[test]
fn entries_wait_only_while_a_checkpoint_keeps_too_many_copies_of_users() {
    assert!(checkpoint_beside_changes(memory(1 << 20, 50)));
    assert!(!checkpoint_beside_changes(memory(1 << 30, 50)));
}
