//! Reads how much memory this process may use, and how much it uses. Only Linux says so.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use crate::limits::{
    HOLE_BYTES_MIN, HOLES_DIVISOR, MEMORY_FOR_STATE_PERCENT, MEMORY_FULL_PERCENT,
    MEMORY_RESERVE_BYTES, MEMORY_STATE_MIN_DIVISOR, URGENT_HOLES_DIVISOR,
};

/// A checkpoint's copies of changed users may take the memory divided by this number. In a process that
/// is almost full, the copies of all exports have the same bound.
const COPIES_DIVISOR: u64 = 32;

/// The memory of this process at one moment. Nodes and embedded stores draw the same conclusions.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct MemorySample {
    /// See [`MachineMemory::total_bytes`].
    pub machine_bytes: Option<u64>,
    /// See [`MachineMemory::resident_bytes`]. 0 if the system does not say it.
    pub resident_bytes: u64,
    /// The memory that all stored data counts for.
    pub state_bytes: u64,
    /// The part of `state_bytes` that values take.
    pub value_bytes: u64,
}

impl MemorySample {
    /// True if the process would use more than `percent` of its memory with `further_bytes`.
    #[must_use]
    pub fn exceeds(self, further_bytes: u64, percent: u64) -> bool {
        let needed = self.resident_bytes.saturating_add(further_bytes);
        self.machine_bytes.is_some_and(|total| needed > total / 100 * percent)
    }

    /// True if the process uses more than [`MEMORY_FULL_PERCENT`] of its memory.
    #[must_use]
    pub fn is_almost_full(self) -> bool {
        self.exceeds(0, MEMORY_FULL_PERCENT)
    }

    /// What the state may take until the memory is almost full. A process whose memory is taken by other
    /// things still gets room for some data.
    pub(crate) fn room_for_state(self) -> Option<u64> {
        let total = self.machine_bytes?;
        let usable_bytes = total / 100 * MEMORY_FULL_PERCENT + self.state_bytes;
        let room_bytes = usable_bytes.saturating_sub(self.resident_bytes);
        Some(room_bytes.max(total / MEMORY_STATE_MIN_DIVISOR))
    }

    /// What snapshots may keep of the data that has changed since they began. `None` means any amount.
    pub(crate) fn room_for_copies(self) -> Option<u64> {
        Some(self.machine_bytes? / COPIES_DIVISOR)
    }

    /// True if the state must not grow, whatever its limit is.
    #[must_use]
    pub fn is_exhausted(self) -> bool {
        self.room_for_state().is_some_and(|room_bytes| self.state_bytes > room_bytes)
    }

    /// `hole_bytes` is the sum of [`Shard::value_hole_bytes`](crate::shard::Shard::value_hole_bytes).
    #[must_use]
    pub fn is_defragmentation_due(self, hole_bytes: u64) -> bool {
        let divisor = if self.is_almost_full() { URGENT_HOLES_DIVISOR } else { HOLES_DIVISOR };
        hole_bytes >= HOLE_BYTES_MIN.max(self.value_bytes / divisor)
    }
}

/// The files in which the system describes the memory of this process.
#[derive(Clone, Debug)]
pub struct MachineMemory {
    proc_dir: PathBuf,
    /// The control groups of the process and all their visible ancestors. Each may have a limit.
    cgroup_dirs: Vec<PathBuf>,
    /// The limit of an ancestor that a container cannot see. Only version 1 names it.
    hidden_limit_bytes: Option<u64>,
}

impl MachineMemory {
    /// `root` has the folders `proc` and `sys`. It is `/`, except in tests.
    #[must_use]
    pub fn find(root: &Path) -> Self {
        let proc_dir = root.join("proc");
        let groups = read(&proc_dir, "self/cgroup");
        let mounts = read(&proc_dir, "self/mountinfo");
        let dirs = mounts.lines().filter_map(|mount| list_cgroup_dirs(mount, &groups)).flatten();
        let cgroup_dirs = dirs.map(|dir| root.join(dir)).collect();
        let visible = Self { proc_dir, cgroup_dirs, hidden_limit_bytes: None };
        // These statistics are slow to collect, so they are read once.
        let stats = visible.cgroup_dirs.iter().map(|dir| read(dir, "memory.stat"));
        let inherited = stats.filter_map(|it| find_number(&it, "hierarchical_memory_limit")).min();
        let is_hidden = |bytes: &u64| visible.total_bytes().is_none_or(|total| *bytes < total);
        Self { hidden_limit_bytes: inherited.filter(is_hidden), ..visible }
    }

    /// The memory of the machine, or the lowest limit of a container around the process. A limit can
    /// change at any time.
    #[must_use]
    pub fn total_bytes(&self) -> Option<u64> {
        let limits = self.cgroup_dirs.iter().flat_map(|dir| {
            // Above `memory.high`, the system slows a process down almost to a halt.
            let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
            files.into_iter().filter_map(|name| read(dir, name).trim().parse().ok())
        });
        let machine = find_kib(&read(&self.proc_dir, "meminfo"), "MemTotal:");
        limits.chain(self.hidden_limit_bytes).chain(machine).filter(|bytes| *bytes > 0).min()
    }

    /// The memory of the process that the system cannot take back. Pages of files do not count.
    #[must_use]
    pub fn resident_bytes(&self) -> Option<u64> {
        find_kib(&read(&self.proc_dir, "self/status"), "RssAnon:")
    }

    /// Measures the process, whose state takes `state_bytes`, of which values take `value_bytes`.
    #[must_use]
    pub fn sample(&self, state_bytes: u64, value_bytes: u64) -> MemorySample {
        let resident_bytes = self.resident_bytes().unwrap_or(0);
        MemorySample { machine_bytes: self.total_bytes(), resident_bytes, state_bytes, value_bytes }
    }

    /// The part of `total_bytes` that all stored data may take by default.
    #[must_use]
    pub fn share_for_state(total_bytes: u64) -> u64 {
        let reserve_bytes = MEMORY_RESERVE_BYTES.min(total_bytes / 2);
        (total_bytes - reserve_bytes) / 100 * MEMORY_FOR_STATE_PERCENT
    }
}

/// A file that cannot be read is empty.
fn read(dir: &Path, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(dir.join(name)).unwrap_or_default()).into_owned()
}

fn find_number(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines
        .find_map(|mut words| words.next().filter(|it| *it == name).and(words.next()))?
        .parse()
        .ok()
}

fn find_kib(text: &str, name: &str) -> Option<u64> {
    find_number(text, name)?.checked_mul(1024)
}

/// If a line of `mountinfo` mounts control groups with memory limits, returns the folders from its
/// mount point down to the group of this process. `groups` is the text of `/proc/self/cgroup`.
fn list_cgroup_dirs(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let has_memory = |list: &str| list.split(',').any(|it| it == "memory");
    let (place, file_system) = mount.split_once(" - ")?;
    let is_version_2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_memory(options) => false,
        _ => return None,
    };
    let mut paths =
        place.split(' ').skip(3).map(|it| it.replace("\\040", " ").replace("\\134", "\\"));
    let mounted_group = paths.next()?;
    let mount_point = paths.next()?;
    let own_group = groups.lines().find_map(|line| {
        // The path may contain colons.
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_meant = if is_version_2 { controllers.is_empty() } else { has_memory(controllers) };
        is_meant.then_some(Path::new(path))
    })?;
    // A container may see only its own part of the hierarchy.
    let below = own_group.strip_prefix(mounted_group).unwrap_or(Path::new(""));
    let names = below.components().take_while(|it| matches!(it, Component::Normal(_)));
    let mut dirs = vec![PathBuf::from(mount_point.trim_start_matches('/'))];
    for name in names {
        dirs.push(dirs.last()?.join(name));
    }
    Some(dirs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE_BYTES: u64 = 8_000_000 * 1024;
    const VERSION_2: &str = "30 25 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw";

    /// Paths of `files` begin in `/sys/fs/cgroup`.
    fn total_with(mounts: &str, groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        write("proc/meminfo", "MemTotal:        8000000 kB\nMemFree: 1 kB\n");
        write("proc/self/mountinfo", mounts);
        write("proc/self/cgroup", groups);
        files.iter().for_each(|(path, text)| write(&format!("sys/fs/cgroup/{path}"), text));
        MachineMemory::find(root.path()).total_bytes()
    }

    #[test]
    fn version_2_has_the_lowest_limit_of_the_group_and_its_ancestors() {
        let total = |files| total_with(VERSION_2, "0::/pods/a:b\n", files);
        assert_eq!(total(&[("pods/a:b/memory.max", "max\n")]), Some(MACHINE_BYTES));
        assert_eq!(total(&[("pods/a:b/memory.max", "99999999999\n")]), Some(MACHINE_BYTES));
        assert_eq!(total(&[("pods/a:b/memory.max", "7\n"), ("pods/b/memory.max", "1")]), Some(7));
        assert_eq!(total(&[("pods/a:b/memory.max", "max"), ("pods/memory.max", "5")]), Some(5));
        assert_eq!(total(&[("pods/a:b/memory.max", "7"), ("pods/a:b/memory.high", "6")]), Some(6));
    }

    #[test]
    fn a_container_finds_its_limit_at_the_mount_point() {
        for groups in ["0::/", "0::/../other", "0::/not/visible"] {
            assert_eq!(total_with(VERSION_2, groups, &[("memory.max", "7")]), Some(7), "{groups}");
        }
    }

    #[test]
    fn version_1_is_read_below_the_mounted_group() {
        let mounts = "40 36 0:36 /docker/a\\134x2db /sys/fs/cgroup/memory ro - cgroup cgroup rw,cpu,memory\n\
                      41 36 0:37 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw";
        let groups = "5:pids:/other\n4:cpu,memory:/docker/a\\x2db/inner\n0::/";
        let total = |files| total_with(mounts, groups, files);
        let unlimited = ("memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(total_with(mounts, groups, &[unlimited]), Some(MACHINE_BYTES));
        assert_eq!(total(&[("memory/inner/memory.limit_in_bytes", "7\n")]), Some(7));
        assert_eq!(total(&[("memory/memory.stat", "rss 1\nhierarchical_memory_limit 5")]), Some(5));
    }

    fn sample(resident_mib: u64, value_mib: u64) -> MemorySample {
        MemorySample {
            machine_bytes: Some(1_000 << 20),
            resident_bytes: resident_mib << 20,
            state_bytes: value_mib << 20,
            value_bytes: value_mib << 20,
        }
    }

    #[test]
    fn only_a_process_that_is_full_of_its_state_stops_its_growth() {
        assert!(MemorySample { value_bytes: 0, ..sample(910, 500) }.is_exhausted());
        assert!(!sample(890, 500).is_exhausted());
        assert!(sample(910, 500).is_exhausted());
        assert!(!sample(910, 10).is_exhausted());
        assert!(!MemorySample { machine_bytes: None, ..sample(910, 500) }.is_exhausted());
    }

    #[test]
    fn fewer_holes_are_worth_a_defragmentation_when_the_memory_is_almost_full() {
        assert!(!sample(890, 400).is_defragmentation_due(99 << 20));
        assert!(sample(890, 400).is_defragmentation_due(100 << 20));
        assert!(sample(910, 400).is_defragmentation_due(13 << 20));
        assert!(!sample(910, 0).is_defragmentation_due(3 << 20));
    }

    #[test]
    fn without_the_files_nothing_is_known() {
        let memory = MachineMemory::find(tempfile::tempdir().unwrap().path());
        assert_eq!((memory.total_bytes(), memory.resident_bytes()), (None, None));
    }
}
