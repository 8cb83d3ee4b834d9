//! Receives the result of a proposed entry from openraft.

use openraft::RaftTypeConfig;
use openraft::alias::LogIdOf;
use openraft::raft::responder::Responder;
use tokio::sync::oneshot;

/// Passes the result of a committed entry on at once, on the task that has applied it.
pub struct EntryResponder<T> {
    /// Taken at the commit. A result that comes without a commit goes here as an error.
    pub(super) committed: Option<oneshot::Sender<Result<(), T>>>,
    pub(super) on_result: Box<dyn FnOnce(T) + Send>,
}

impl<C: RaftTypeConfig, T: Send + 'static> Responder<C, T> for EntryResponder<T> {
    fn on_commit(&mut self, _: LogIdOf<C>) {
        // Sending fails if the proposer has stopped.
        drop(self.committed.take().map(|committed| committed.send(Ok(()))));
    }

    fn on_complete(self, result: T) {
        match self.committed {
            Some(committed) => drop(committed.send(Err(result))),
            None => (self.on_result)(result),
        }
    }
}
