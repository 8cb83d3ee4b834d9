//! Knows what each thread waits for, and chooses the one that runs next.

use switchboard_engine::internal::fs::sim::Random;

use super::descriptors::ObjectId;
use super::{NEVER, Nanos};
use crate::host::Host;

/// Threads are numbered in the order of their creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ThreadId(pub(super) u64);

/// What ends the wait of a thread before its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// A wake-up at this address.
    Futex(usize),
    Epoll(ObjectId),
    Exit(ThreadId),
    OnlyDeadline,
}

struct ScheduledThread {
    id: ThreadId,
    host: Host,
    /// `None` once the thread has been woken.
    wait: Option<Wait>,
    /// The thread can run from this time on.
    runs_at: Nanos,
    is_frozen: bool,
}

#[derive(Default)]
pub(super) struct Scheduler {
    /// The threads that have neither ended nor been killed.
    threads: Vec<ScheduledThread>,
    /// The place in `threads` of the thread with the turn.
    current: usize,
    created: u64,
    /// The places of the threads that can run. Only a buffer of `choose_next`.
    runnable: Vec<usize>,
}

impl Scheduler {
    pub(super) fn add_thread(&mut self, host: Host) -> ThreadId {
        let id = ThreadId(self.created);
        self.created += 1;
        self.threads.push(ScheduledThread { id, host, wait: None, runs_at: 0, is_frozen: false });
        id
    }

    pub(super) fn current_id(&self) -> ThreadId {
        self.threads[self.current].id
    }

    pub(super) fn current_host(&self) -> Host {
        self.threads[self.current].host
    }

    pub(super) fn move_current(&mut self, host: Host) {
        self.threads[self.current].host = host;
    }

    pub(super) fn is_alive(&self, id: ThreadId) -> bool {
        self.threads.iter().any(|thread| thread.id == id)
    }

    pub(super) fn begin_wait(&mut self, wait: Wait, deadline: Nanos) {
        let thread = &mut self.threads[self.current];
        thread.wait = Some(wait);
        thread.runs_at = deadline;
    }

    /// Returns false if the deadline has ended the wait.
    pub(super) fn end_wait(&mut self) -> bool {
        self.threads[self.current].wait.take().is_none()
    }

    /// Returns the number of woken threads.
    pub(super) fn wake(&mut self, wait: Wait, count_max: usize) -> usize {
        let mut count = 0;
        for thread in &mut self.threads {
            if count < count_max && thread.wait == Some(wait) {
                thread.wait = None;
                thread.runs_at = 0;
                count += 1;
            }
        }
        count
    }

    /// No thread has the turn until [`Self::choose_next`] has chosen one.
    pub(super) fn remove_current(&mut self) {
        let ended = self.threads.remove(self.current);
        self.wake(Wait::Exit(ended.id), usize::MAX);
    }

    /// The threads of the host never get the turn again.
    pub(super) fn remove_host(&mut self, host: Host) {
        let current = self.current_id();
        self.threads.retain(|thread| thread.host != host);
        let place = self.threads.iter().position(|thread| thread.id == current);
        self.current = place.expect("no host kills itself");
    }

    pub(super) fn set_frozen(&mut self, host: Host, is_frozen: bool) {
        for thread in self.threads.iter_mut().filter(|thread| thread.host == host) {
            thread.is_frozen = is_frozen;
        }
    }

    /// Makes a random one of the threads that can run the current thread.
    pub(super) fn choose_next(&mut self, now: Nanos, random: &mut Random) -> Option<ThreadId> {
        self.runnable.clear();
        for (place, thread) in self.threads.iter().enumerate() {
            if thread.runs_at <= now && !thread.is_frozen {
                self.runnable.push(place);
            }
        }
        let choice = random.below(self.runnable.len() as u64);
        self.current = *self.runnable.get(choice as usize)?;
        Some(self.current_id())
    }

    pub(super) fn next_deadline(&self) -> Nanos {
        let mut earliest = NEVER;
        for thread in &self.threads {
            if thread.runs_at < earliest && !thread.is_frozen {
                earliest = thread.runs_at;
            }
        }
        earliest
    }
}
