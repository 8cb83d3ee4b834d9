//! How much memory the values of an embedded store may take.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::{MachineMemory, MemorySample, limits::VALUE_MEMORY_BYTES_MAX};

#[derive(Debug)]
pub(super) struct ValueMemoryLimit {
    bytes: AtomicU64,
    machine: MachineMemory,
    /// True once the program has set a limit. The lock is held while `bytes` changes.
    is_fixed: Mutex<bool>,
}

impl ValueMemoryLimit {
    pub(super) fn new(machine: MachineMemory, value_bytes: u64) -> Self {
        let bytes = AtomicU64::new(VALUE_MEMORY_BYTES_MAX);
        let limit = Self { bytes, machine, is_fixed: Mutex::new(false) };
        limit.follow_machine(value_bytes);
        limit
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, bytes: u64) {
        let mut is_fixed = self.is_fixed.lock();
        *is_fixed = true;
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Computes the default limit again, because a container can be resized, and the rest of the process
    /// can grow.
    pub(super) fn follow_machine(&self, value_bytes: u64) -> MemorySample {
        let sample = self.machine.sample(value_bytes);
        let share_bytes = sample.machine_bytes.map(MachineMemory::share_for_values);
        let is_fixed = self.is_fixed.lock();
        if !*is_fixed && let Some(bytes) = share_bytes.min(sample.room_for_values()) {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
        sample
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_limit_follows_the_container_and_the_process_until_the_program_sets_one() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let resize = |mib: u64| write("sys/memory.max", &(mib * MIB).to_string());
        let start = || ValueMemoryLimit::new(MachineMemory::find(root.path()), 0);
        assert_eq!(start().bytes(), VALUE_MEMORY_BYTES_MAX);

        write("proc/self/cgroup", "0::/");
        write("proc/self/mountinfo", "1 1 0:1 / /sys rw - cgroup2 cgroup2 rw");
        resize(1_128);
        let limit = start();
        assert_eq!(limit.bytes(), 660 * MIB);

        resize(328);
        limit.follow_machine(0);
        assert_eq!(limit.bytes(), 132 * MIB);

        resize(1_000);
        for (resident_mib, value_mib, limit_mib) in
            [(800, 300, 400), (950, 300, 250), (950, 0, 125)]
        {
            write("proc/self/status", &format!("RssAnon: {} kB", resident_mib * 1_024));
            limit.follow_machine(value_mib * MIB);
            assert_eq!(limit.bytes(), limit_mib * MIB);
        }

        limit.set(7);
        limit.follow_machine(0);
        assert_eq!(limit.bytes(), 7);
    }
}
