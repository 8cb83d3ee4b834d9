//! The task of one watch.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    task::Poll,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_engine::{
    Directory, DirectoryError,
    directory::{Presence, PresenceWatch},
};
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    inbox::TaskInbox,
    output::PipeOutput,
    protocol::event::{FailureCause, NameField, PipeCaller, PipeEvent},
};

/// The watches that have a task, by request. The lock is held to use one entry.
pub(crate) type OpenWatches = Mutex<HashMap<u64, Arc<TaskInbox<WatchQueue>>>>;

/// A `watch` with its users, or an `unwatch` without any.
pub(crate) struct WatchLine {
    pub(crate) users: Option<Vec<Bytes>>,
    pub(crate) memory: OwnedSemaphorePermit,
}

#[derive(Default)]
pub(crate) struct WatchQueue {
    /// Bounded by the memory of all unfinished lines.
    pub(crate) lines: VecDeque<WatchLine>,
    /// True after the end of the input.
    pub(crate) is_closing: bool,
}

impl WatchQueue {
    fn poll_work(&mut self) -> Poll<()> {
        if self.lines.is_empty() && !self.is_closing { Poll::Pending } else { Poll::Ready(()) }
    }
}

pub(crate) struct PipeWatch {
    pub(crate) request: u64,
    pub(crate) directory: Directory,
    pub(crate) queue: Arc<TaskInbox<WatchQueue>>,
    pub(crate) all: Arc<OpenWatches>,
    pub(crate) output: Arc<PipeOutput>,
}

impl PipeWatch {
    pub(crate) async fn run(self) {
        let mut watch = None;
        while let Some(line) = self.queue.access(|queue| queue.lines.pop_front()) {
            let result = self.set_users(&mut watch, line.users).await.map_err(FailureCause::from);
            self.answer(result.clone());
            drop(line.memory);
            if let Err(cause) = result
                && cause.needs_repeat()
            {
                self.fail_waiting_lines(&mut watch, &cause);
            }
            if let Some(watch) = &mut watch {
                self.report_until_next_line(watch).await;
            }
        }
        self.all.lock().remove(&self.request);
    }

    fn answer(&self, result: Result<(), FailureCause>) {
        let request = self.request;
        self.output.push(&match result {
            Ok(()) => PipeEvent::Done { request },
            Err(cause) => PipeEvent::failure(PipeCaller::Request(request), None, cause),
        });
    }

    /// While the store is away, each of these lines would wait for a whole deadline of its own.
    fn fail_waiting_lines(&self, watch: &mut Option<PresenceWatch>, cause: &FailureCause) {
        for line in self.queue.access(|queue| std::mem::take(&mut queue.lines)) {
            if line.users.is_some() {
                self.answer(Err(cause.clone()));
            } else {
                *watch = None;
                self.answer(Ok(()));
            }
        }
    }

    async fn set_users(
        &self,
        watch: &mut Option<PresenceWatch>,
        users: Option<Vec<Bytes>>,
    ) -> Result<(), DirectoryError> {
        match (watch.as_mut(), users) {
            (Some(open), Some(users)) => open.set_users(users).await?,
            (None, Some(users)) => *watch = Some(self.directory.watch(users).await?),
            (_, None) => *watch = None,
        }
        Ok(())
    }

    async fn report_until_next_line(&self, watch: &mut PresenceWatch) {
        loop {
            let report = tokio::select! {
                biased;
                () = self.queue.wait(WatchQueue::poll_work) => return,
                report = self.read_when_there_is_room(watch) => report,
            };
            match report {
                Ok(presence) => self.output.push(&PipeEvent::Presence {
                    request: self.request,
                    user: NameField(&presence.user),
                    sessions: presence.sessions.iter().map(Into::into).collect(),
                }),
                // A closed store would repeat this error without a pause.
                Err(DirectoryError::Closed) => return,
                Err(error) => self.output.push(&PipeEvent::interrupted(self.request, error.into())),
            }
        }
    }

    /// Changes merge while the output is full, so each watch adds at most one report to it.
    async fn read_when_there_is_room(
        &self,
        watch: &mut PresenceWatch,
    ) -> Result<Presence, DirectoryError> {
        self.output.wait_for_delivery_room().await;
        watch.next().await
    }
}
