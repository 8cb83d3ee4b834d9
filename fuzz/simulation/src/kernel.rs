//! The operating system of all simulated hosts: threads, clocks, random numbers and TCP.
//!
//! The program defines functions with the names of libc's, so the product calls these without knowing
//! it. Its threads are real, but only one has the *turn*. A thread that would block gives the turn to
//! another, which the seed chooses. If none can run, the time jumps to the next timer or packet.
//!
//! ```text
//!  std, Tokio ─▶ libc_calls ─┬─▶ threads ─────▶ scheduler: who waits for what
//!                            └─▶ descriptors ─▶ network: TCP, and links that are cut
//! ```
//! All `unsafe` code is in `libc_calls`, `threads` and `heap`.

mod descriptors;
mod heap;
mod libc_calls;
mod mode;
mod network;
mod scheduler;
mod threads;

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::sync::Mutex;
use std::time::Duration;

use switchboard_engine::internal::fs::sim::Random;

use self::descriptors::Descriptors;
use self::network::Network;
use self::scheduler::{Scheduler, ThreadId, Wait};
use crate::host::Host;

pub(crate) use self::mode::{ThreadMode, run_unsimulated};
pub(crate) use self::network::Link;

/// Nanoseconds since the start of the simulation.
type Nanos = u64;
const NEVER: Nanos = Nanos::MAX;
const MICROSECOND: Nanos = 1_000;
const MILLISECOND: Nanos = 1_000_000;
const SECOND: Nanos = 1_000_000_000;

/// The time that each turn takes, whatever the thread does in it.
const TURN_TIME: Nanos = 5 * MICROSECOND;
/// Further reads of the clock in one turn take time, so that a loop that waits for the clock ends.
const FREE_CLOCK_READS_MAX: u32 = 10_000;
/// What the monotonic clocks show at the start. Programs subtract from them, so it is not 0.
const START_UPTIME: Nanos = 100_000 * SECOND;
/// What the wall clocks show at the start, in Unix time.
const START_DATE: Nanos = 1_800_000_000 * SECOND;

/// A host can open the real files below this folder. They describe a machine with 8 MiB of memory.
pub(crate) const SMALL_MACHINE_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/small-machine");
/// The only other real file. A chat process reads the secret of its webhook from it.
pub(crate) const WEBHOOK_SECRET_FILE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/webhook-secret.txt");

/// An error number of libc.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Errno(c_int);

/// Only the thread with the turn takes this lock, and it releases the lock before the turn.
static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);

pub(crate) struct Kernel {
    now: Nanos,
    random: Random,
    scheduler: Scheduler,
    descriptors: Descriptors,
    network: Network,
    /// How far the wall clock of a host is ahead, in seconds.
    clock_errors: BTreeMap<Host, i64>,
    clock_reads_in_turn: u32,
    turns: u64,
    hash: u64,
}

/// Runs `main` as the first simulated thread, on [`Host::Outside`]. It has to end the process.
pub(crate) fn boot(seed: u64, main: impl FnOnce() + Send + 'static) -> ! {
    let mut random = Random::new(seed);
    let kernel = Kernel {
        now: 0,
        network: Network::new(random.next()),
        random: Random::new(random.next()),
        scheduler: Scheduler::default(),
        descriptors: Descriptors::default(),
        clock_errors: BTreeMap::new(),
        clock_reads_in_turn: 0,
        turns: 0,
        hash: 0,
    };
    *KERNEL.lock().expect("no thread has run") = Some(kernel);
    threads::run_first_thread(Box::new(main))
}

/// `use_kernel` must not block, and must not call the kernel again through libc, as a clock does.
pub(crate) fn with_kernel<T>(use_kernel: impl FnOnce(&mut Kernel) -> T) -> T {
    let mut kernel = KERNEL.try_lock().expect("only the thread with the turn uses the kernel");
    use_kernel(kernel.as_mut().expect("the kernel has booted"))
}

impl Kernel {
    pub(crate) fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.now)
    }

    pub(crate) fn turns(&self) -> u64 {
        self.turns
    }

    /// Covers every turn with its time, and every byte that was sent.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    pub(crate) fn current_host(&self) -> Host {
        self.scheduler.current_host()
    }

    /// Moves the calling thread to a host. The threads that it starts belong to that host too.
    pub(crate) fn enter_host(&mut self, host: Host) {
        self.scheduler.move_current(host);
    }

    /// As with SIGSTOP and SIGCONT, the sockets of a frozen host still receive.
    pub(crate) fn set_frozen(&mut self, host: Host, is_frozen: bool) {
        self.scheduler.set_frozen(host, is_frozen);
    }

    /// As with SIGKILL, no destructor runs, and the peers see their connections end.
    pub(crate) fn kill(&mut self, host: Host) {
        self.scheduler.remove_host(host);
        self.descriptors.close_sockets_of(host, &mut self.network, self.now);
    }

    /// Like [`Self::kill`], but the peers learn nothing until they send.
    pub(crate) fn cut_power(&mut self, host: Host) {
        self.kill(host);
        self.network.discard_unsent(host);
    }

    pub(crate) fn step_clock(&mut self, host: Host, seconds: i64) {
        *self.clock_errors.entry(host).or_default() += seconds;
    }

    /// The links drop all packets. A link that is cut twice has to be mended twice.
    pub(crate) fn cut_links(&mut self, links: &[Link]) {
        self.network.cut_links(links);
    }

    pub(crate) fn mend_links(&mut self, links: &[Link]) {
        self.network.mend_links(links);
    }

    /// Both ends of each connection of the host get an error, and what is on its way is lost.
    pub(crate) fn reset_connections(&mut self, host: Host) {
        self.network.reset_connections(host);
    }

    /// True while TCP has yet to repeat a packet that a link has dropped.
    pub(crate) fn has_late_packets(&self) -> bool {
        self.network.has_late_packets()
    }

    fn add_to_hash(&mut self, number: u64) {
        const FNV_PRIME: u64 = 0x100_0000_01b3;
        self.hash = (self.hash ^ number).wrapping_mul(FNV_PRIME).rotate_left(23);
    }

    fn count_clock_read(&mut self) {
        self.clock_reads_in_turn += 1;
        if self.clock_reads_in_turn > FREE_CLOCK_READS_MAX {
            self.now += MICROSECOND;
        }
    }

    /// The wall clock of the calling thread's host.
    fn date(&self) -> Nanos {
        let error = self.clock_errors.get(&self.current_host()).copied().unwrap_or(0);
        (START_DATE + self.now).saturating_add_signed(error * SECOND.cast_signed())
    }

    /// Wakes the threads whose epolls have new events.
    fn wake_pollers(&mut self) {
        while let Some(socket) = self.network.take_changed_socket() {
            self.descriptors.note_socket_change(socket);
        }
        while let Some(epoll) = self.descriptors.take_changed_epoll() {
            self.scheduler.wake(Wait::Epoll(epoll), usize::MAX);
        }
    }

    /// Chooses the thread for the next turn. Lets time pass until one can run.
    fn begin_next_turn(&mut self) -> ThreadId {
        loop {
            self.network.deliver_due(self.now);
            self.wake_pollers();
            if let Some(thread) = self.scheduler.choose_next(self.now, &mut self.random) {
                self.add_to_hash(thread.0);
                self.add_to_hash(self.now);
                self.now += TURN_TIME;
                self.turns += 1;
                self.clock_reads_in_turn = 0;
                return thread;
            }
            self.now = self.scheduler.next_deadline().min(self.network.next_arrival());
            assert!(self.now != NEVER, "all threads wait for each other");
        }
    }
}
