//! Bounds what the slow scripts of all shards together take of the cores and of the memory.
//!
//! Slow scripts take turns on a few cores. A script keeps its memory while it is paused. So it pauses
//! only if that memory has room, and otherwise keeps its core until it ends. No script fails for the
//! memory of others.

use std::{
    cell::RefCell,
    sync::{
        LazyLock,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use futures::executor::block_on;
use parking_lot::{FairMutex, FairMutexGuard};
use switchboard_allocator::Allocator;
use switchboard_engine::internal::MachineMemory;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::limits::MAX_SCRIPT_MEMORY_BYTES;

/// After this time, a slow script lets the others have its core.
const SLOW_SCRIPT_SLICE: Duration = Duration::from_millis(2);
/// The paused scripts take at most the machine's memory divided by this number.
const PAUSED_MEMORY_DIVISOR: usize = 10;
/// A script on a core may be of any size. So the machine needs this much memory for each core.
const MACHINE_BYTES_PER_CORE: usize = 8 * MAX_SCRIPT_MEMORY_BYTES;
/// The same for each script that has begun. Its thread has partly used pages of the allocator.
const MACHINE_BYTES_PER_SCRIPT: usize = 8 << 20;
/// The same for each thread that keeps its interpreter, with the scripts that it has compiled.
const MACHINE_BYTES_PER_IDLE_INTERPRETER: usize = 32 << 20;
/// Assumed if the system does not tell the size of its memory.
const MACHINE_BYTES_DEFAULT: u64 = 2 << 30;

pub(super) static SCRIPT_CORES: LazyLock<ScriptCores> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let bytes = MachineMemory::find("/".as_ref()).total_bytes().unwrap_or(MACHINE_BYTES_DEFAULT);
    ScriptCores::new(cores, usize::try_from(bytes).unwrap_or(usize::MAX))
});

thread_local! {
    static HELD_CORE: RefCell<Option<HeldCore>> = const { RefCell::new(None) };
    static INTERPRETER_PERMIT: RefCell<Option<SemaphorePermit<'static>>> =
        const { RefCell::new(None) };
}

pub(super) struct ScriptCores {
    /// A slow script runs only while it holds one of these. There is one for every second core.
    cores: Vec<FairMutex<()>>,
    next_core: AtomicUsize,
    begun_scripts: Semaphore,
    paused_bytes: Semaphore,
    idle_interpreters: Semaphore,
}

struct HeldCore {
    cores: &'static ScriptCores,
    guard: FairMutexGuard<'static, ()>,
    slice_ends_at: Instant,
    /// What the step has read stays in memory until its end.
    read_bytes: usize,
}

/// The turn of this thread on the cores. It ends when this is dropped.
pub(super) struct CoreShare {
    _permit: Option<SemaphorePermit<'static>>,
}

impl ScriptCores {
    pub(super) fn new(machine_cores: usize, machine_bytes: usize) -> Self {
        let count = |bytes_each: usize| (machine_bytes / bytes_each).max(1);
        let cores = machine_cores.div_ceil(2).min(count(MACHINE_BYTES_PER_CORE));
        Self {
            cores: (0..cores).map(|_| FairMutex::new(())).collect(),
            next_core: AtomicUsize::new(0),
            begun_scripts: Semaphore::new(count(MACHINE_BYTES_PER_SCRIPT)),
            paused_bytes: Semaphore::new(machine_bytes / PAUSED_MEMORY_DIVISOR),
            idle_interpreters: Semaphore::new(count(MACHINE_BYTES_PER_IDLE_INTERPRETER)),
        }
    }

    /// Blocks until another script may begin, and then for the slices of those that wait already.
    pub(super) fn take_share(&'static self) -> CoreShare {
        // The semaphore is never closed.
        let permit = block_on(self.begun_scripts.acquire()).ok();
        let guard = self.cores.iter().find_map(FairMutex::try_lock).unwrap_or_else(|| {
            let next = self.next_core.fetch_add(1, Ordering::Relaxed);
            self.cores[next % self.cores.len()].lock()
        });
        let slice_ends_at = Instant::now() + SLOW_SCRIPT_SLICE;
        HELD_CORE.set(Some(HeldCore { cores: self, guard, slice_ends_at, read_bytes: 0 }));
        CoreShare { _permit: permit }
    }

    /// Once this is true for a thread, it stays true until that thread ends.
    pub(super) fn may_keep_interpreter(&'static self) -> bool {
        INTERPRETER_PERMIT.with_borrow_mut(|permit| {
            if permit.is_none() {
                *permit = self.idle_interpreters.try_acquire().ok();
            }
            permit.is_some()
        })
    }
}

impl Drop for CoreShare {
    fn drop(&mut self) {
        HELD_CORE.take();
    }
}

/// Adds to the memory of the slow script on this thread, if there is one.
pub(crate) fn note_read_bytes(bytes: usize) {
    HELD_CORE.with_borrow_mut(|held| {
        if let Some(core) = held {
            core.read_bytes += bytes;
        }
    });
}

/// Lets other slow scripts run if this one's slice has ended, and if its memory has room. Returns how
/// long they have taken.
pub(super) fn yield_core(now: Instant, measure_script: impl FnOnce() -> usize) -> Option<Duration> {
    HELD_CORE.with_borrow_mut(|held| {
        let core = held.as_mut().filter(|core| core.slice_ends_at <= now)?;
        let bytes = u32::try_from(measure_script() + core.read_bytes).unwrap_or(u32::MAX);
        if let Ok(_room) = core.cores.paused_bytes.try_acquire_many(bytes) {
            Allocator::trim_thread();
            FairMutexGuard::bump(&mut core.guard);
        }
        let waited = now.elapsed();
        core.slice_ends_at = now + waited + SLOW_SCRIPT_SLICE;
        Some(waited)
    })
}
