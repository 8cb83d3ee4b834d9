//! How much memory the values of an embedded store may take.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::{MachineMemory, limits::VALUE_MEMORY_BYTES_MAX};

#[derive(Debug)]
pub(super) struct ValueMemoryLimit {
    bytes: AtomicU64,
    /// `None` once the program has set a limit. The lock is held while `bytes` changes.
    machine: Mutex<Option<MachineMemory>>,
}

impl ValueMemoryLimit {
    pub(super) fn new(machine: MachineMemory) -> Self {
        let bytes = AtomicU64::new(VALUE_MEMORY_BYTES_MAX);
        let limit = Self { bytes, machine: Mutex::new(Some(machine)) };
        limit.follow_machine();
        limit
    }

    #[inline]
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, bytes: u64) {
        let mut machine = self.machine.lock();
        *machine = None;
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Computes the default limit again, because a container can be resized.
    pub(super) fn follow_machine(&self) {
        let machine = self.machine.lock();
        if let Some(total_bytes) = machine.as_ref().and_then(MachineMemory::total_bytes) {
            self.bytes.store(MachineMemory::share_for_values(total_bytes), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_limit_follows_the_container_until_the_program_sets_one() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let resize = |mib: u64| write("sys/memory.max", &(mib * MIB).to_string());
        let start = || ValueMemoryLimit::new(MachineMemory::find(root.path()));
        assert_eq!(start().bytes(), VALUE_MEMORY_BYTES_MAX);

        write("proc/self/cgroup", "0::/");
        write("proc/self/mountinfo", "1 1 0:1 / /sys rw - cgroup2 cgroup2 rw");
        resize(1_128);
        let limit = start();
        assert_eq!(limit.bytes(), 660 * MIB);

        resize(328);
        limit.follow_machine();
        assert_eq!(limit.bytes(), 132 * MIB);

        limit.set(7);
        limit.follow_machine();
        assert_eq!(limit.bytes(), 7);
    }
}
