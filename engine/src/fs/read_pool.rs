//! The threads on which clients' reads wait for the disk. Raft never uses them.
//!
//! A read first waits for its turn, which costs no thread and no buffer. Then the caller's thread
//! allocates the buffer for the result, and lends it to the pool. An allocator keeps megabytes for
//! each size that a thread has used, so buffers of the pool's own would multiply that memory.
//!
//! That needs a caller who polls its future when the turn has come. The futures of an embedded store
//! belong to the program, which may leave them unpolled. So those reads start by themselves.
//!
//! A read needs no thread if its bytes are in the log's cache or the page cache.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    task::{Poll, Waker},
    thread,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use parking_lot::{Condvar, Mutex};

/// Maximum number of threads, and of the slots that the running reads take.
pub const READ_THREADS_MAX: usize = 16;
/// A read takes one slot for this many bytes, so that the running reads have bounded memory.
const READ_SLOT_BYTES: usize = 512 << 10;
/// A thread ends after this time without a read.
const READ_THREAD_IDLE_MAX: Duration = Duration::from_secs(10);

type ReadJob = Box<dyn FnOnce() + Send>;

thread_local! {
    /// What is left of the buffer of the read that runs on this thread.
    static LENT_BUFFER: RefCell<BytesMut> = RefCell::default();
}

/// Returns an empty buffer with room for `len` bytes of a file.
pub(crate) fn take_buffer(len: usize) -> BytesMut {
    let lent = LENT_BUFFER.try_with(|lent| {
        let mut lent = lent.borrow_mut();
        if lent.capacity() < len {
            return None;
        }
        let rest = lent.split_off(len);
        Some(std::mem::replace(&mut *lent, rest))
    });
    lent.ok().flatten().unwrap_or_else(|| BytesMut::with_capacity(len))
}

/// Copies bytes of a file into a buffer from [`take_buffer`].
pub(crate) fn copy_to_buffer(bytes: &[u8]) -> Bytes {
    let mut buffer = take_buffer(bytes.len());
    buffer.extend_from_slice(bytes);
    buffer.freeze()
}

/// The pool of one data directory, so that a hung disk holds up no store on another disk.
#[derive(Default)]
pub struct ReadPool(Arc<PoolShared>);

#[derive(Default)]
struct PoolShared {
    /// Never locked during a read.
    state: Mutex<PoolState>,
    job_added: Condvar,
}

#[derive(Default)]
struct PoolState {
    used_slots: usize,
    /// The reads that wait for their turn, by ticket. Their callers bound the number.
    waiting: BTreeMap<u64, WaitingRead>,
    next_ticket: u64,
    /// Each job has a slot, which bounds this queue.
    jobs: VecDeque<ReadJob>,
    threads: usize,
    idle_threads: usize,
    is_closed: bool,
}

struct WaitingRead {
    slots: usize,
    start: ReadStart,
}

/// What starts a read once it has its slots.
enum ReadStart {
    Caller(Waker),
    Job(ReadJob),
}

/// A read's place in the queue, and then its slots.
struct ReadTurn {
    pool: Arc<PoolShared>,
    ticket: u64,
    slots: usize,
}

impl ReadPool {
    /// Runs `read`, which returns about `bytes` from files. Reads start in their order. One that has
    /// started goes on if the future is dropped.
    pub async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let turn = ReadTurn::join(&self.0, bytes);
        turn.wait().await;
        let buffer = allocate_buffer(bytes);
        let (job, result) = build_job(turn, move || buffer, read);
        self.0.start(job);
        result.await
    }

    /// Like [`Self::run`], but the read starts in its turn even if nothing polls the future. So an
    /// unpolled future holds up no other read.
    pub(crate) fn spawn<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        bytes: usize,
        read: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let turn = ReadTurn::join(&self.0, bytes);
        let ticket = turn.ticket;
        let (job, result) = build_job(turn, move || allocate_buffer(bytes), read);
        let mut state = self.0.state.lock();
        if let Some(waiting) = state.waiting.get_mut(&ticket) {
            waiting.start = ReadStart::Job(job);
        } else {
            drop(state);
            self.0.start(job);
        }
        result
    }

    /// The number of reads that wait for their turn.
    #[must_use]
    pub fn count_waiting(&self) -> usize {
        self.0.state.lock().waiting.len()
    }
}

fn allocate_buffer(bytes: usize) -> BytesMut {
    BytesMut::with_capacity(bytes.min(READ_THREADS_MAX * READ_SLOT_BYTES))
}

/// Returns the job that runs `read` and then ends its turn, and the result of that job.
fn build_job<T: Send + 'static>(
    turn: ReadTurn,
    get_buffer: impl FnOnce() -> BytesMut + Send + 'static,
    read: impl FnOnce() -> T + Send + 'static,
) -> (ReadJob, impl Future<Output = T>) {
    let (sender, outcome) = async_channel::bounded(1);
    let job = move || {
        if !sender.is_closed() {
            LENT_BUFFER.set(get_buffer());
            let outcome = panic::catch_unwind(AssertUnwindSafe(read));
            LENT_BUFFER.take();
            // Sending fails if the caller has left.
            drop(sender.try_send(outcome));
        }
        drop(turn);
    };
    let result = async move {
        match outcome.recv().await {
            Ok(outcome) => outcome.unwrap_or_else(|payload| panic::resume_unwind(payload)),
            Err(_) => unreachable!("the job sends its outcome, also after a panic"),
        }
    };
    (Box::new(job), result)
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.job_added.notify_all();
    }
}

impl std::fmt::Debug for ReadPool {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadPool")
    }
}

impl PoolShared {
    fn start(self: &Arc<Self>, job: ReadJob) {
        let mut state = self.state.lock();
        state.jobs.push_back(job);
        if state.jobs.len() <= state.idle_threads || state.threads == READ_THREADS_MAX {
            self.job_added.notify_one();
            return;
        }
        let pool = self.clone();
        if thread::Builder::new().name("read-files".into()).spawn(move || pool.serve()).is_ok() {
            state.threads += 1;
        } else if state.threads == 0 {
            // The system refuses threads. Blocking the caller is better than never answering.
            let jobs = std::mem::take(&mut state.jobs);
            drop(state);
            jobs.into_iter().for_each(|job| job());
        }
    }

    fn serve(&self) {
        while let Some(job) = self.wait_for_job() {
            job();
        }
    }

    /// `None` if the thread has to end.
    fn wait_for_job(&self) -> Option<ReadJob> {
        let mut state = self.state.lock();
        state.idle_threads += 1;
        let is_idle = |state: &mut PoolState| state.jobs.is_empty() && !state.is_closed;
        self.job_added.wait_while_for(&mut state, is_idle, READ_THREAD_IDLE_MAX);
        state.idle_threads -= 1;
        let job = state.jobs.pop_front();
        if job.is_none() {
            state.threads -= 1;
        }
        job
    }
}

impl PoolState {
    /// Gives the free slots to the oldest waiting reads, which the caller then starts.
    fn grant_slots(&mut self) -> Vec<ReadStart> {
        let mut starts = Vec::new();
        while let Some(oldest) = self.waiting.first_entry()
            && self.used_slots + oldest.get().slots <= READ_THREADS_MAX
        {
            let granted = oldest.remove();
            self.used_slots += granted.slots;
            starts.push(granted.start);
        }
        starts
    }
}

impl ReadTurn {
    fn join(pool: &Arc<PoolShared>, bytes: usize) -> Self {
        let slots = bytes.div_ceil(READ_SLOT_BYTES).clamp(1, READ_THREADS_MAX);
        let mut state = pool.state.lock();
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        if state.waiting.is_empty() && state.used_slots + slots <= READ_THREADS_MAX {
            state.used_slots += slots;
        } else {
            let start = ReadStart::Caller(Waker::noop().clone());
            state.waiting.insert(ticket, WaitingRead { slots, start });
        }
        Self { pool: pool.clone(), ticket, slots }
    }

    async fn wait(&self) {
        poll_fn(|context| match self.pool.state.lock().waiting.get_mut(&self.ticket) {
            Some(waiting) => {
                waiting.start = ReadStart::Caller(context.waker().clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }
}

impl Drop for ReadTurn {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        if state.waiting.remove(&self.ticket).is_none() {
            state.used_slots -= self.slots;
        }
        let granted = state.grant_slots();
        drop(state);
        for start in granted {
            match start {
                ReadStart::Caller(waker) => waker.wake(),
                ReadStart::Job(job) => self.pool.start(job),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, pin::Pin};

    use futures::{FutureExt as _, executor::block_on, future::join_all};
    use parking_lot::RwLock;

    use super::*;

    type PendingRead<'a> = Pin<Box<dyn Future<Output = String> + 'a>>;

    /// Starts reads that wait for `disk`, and return the ids of their threads.
    fn start_reads<'a>(
        pool: &'a ReadPool,
        disk: &Arc<RwLock<()>>,
        count: usize,
        bytes: usize,
    ) -> Vec<PendingRead<'a>> {
        let mut reads = Vec::new();
        for _ in 0..count {
            let disk = disk.clone();
            let mut read: PendingRead<'a> = Box::pin(pool.run(bytes, move || {
                drop(disk.read());
                format!("{:?}", thread::current().id())
            }));
            assert!((&mut read).now_or_never().is_none());
            reads.push(read);
        }
        reads
    }

    #[test]
    fn thousands_of_reads_share_few_threads_and_large_ones_fewer() {
        for (bytes, running) in [(1, READ_THREADS_MAX), (4 * READ_SLOT_BYTES, 4), (usize::MAX, 1)] {
            let pool = ReadPool::default();
            let disk = Arc::new(RwLock::new(()));
            let hang = disk.write();
            let reads = start_reads(&pool, &disk, 2_000, bytes);
            assert_eq!(pool.count_waiting(), 2_000 - running);
            drop(hang);
            let threads = BTreeSet::from_iter(block_on(join_all(reads)));
            assert!(threads.len() <= READ_THREADS_MAX, "{threads:?}");
        }
    }

    #[test]
    fn reads_that_are_given_up_leave_the_queue_and_return_their_slots() {
        let pool = ReadPool::default();
        let disk = Arc::new(RwLock::new(()));
        let hang = disk.write();
        drop(start_reads(&pool, &disk, 100, 1));
        assert_eq!(pool.count_waiting(), 0);
        drop(hang);
        assert_eq!(block_on(pool.run(usize::MAX, || "alone")), "alone");
    }

    #[test]
    fn spawned_reads_that_nothing_polls_hold_up_no_other() {
        let pool = ReadPool::default();
        let disk = Arc::new(RwLock::new(()));
        let hang = disk.write();
        let spawn_read = |_| {
            let disk = disk.clone();
            pool.spawn(1, move || drop(disk.read()))
        };
        let unpolled = Vec::from_iter((0..100).map(spawn_read));
        assert_eq!(pool.count_waiting(), 100 - READ_THREADS_MAX);
        drop(hang);
        assert_eq!(block_on(pool.spawn(usize::MAX, || "last")), "last");
        assert!(join_all(unpolled).now_or_never().is_some());
    }

    #[test]
    fn the_parts_of_a_result_lie_in_the_buffer_of_the_caller() {
        let read = || [b"first", b"other", b"extra"].map(|part| copy_to_buffer(part));
        let [first, other, extra] = block_on(ReadPool::default().run(10, read));
        assert_eq!(first.as_ptr_range().end, other.as_ptr());
        assert_eq!([first, other, extra], ["first", "other", "extra"]);
    }

    #[test]
    fn a_panic_reaches_the_caller_and_spares_the_pool() {
        let pool = ReadPool::default();
        let failed = AssertUnwindSafe(pool.run(usize::MAX, || panic!("on purpose")));
        assert!(block_on(failed.catch_unwind()).is_err());
        assert_eq!(block_on(pool.run(1, || "done")), "done");
    }
}
