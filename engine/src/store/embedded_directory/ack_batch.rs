//! Joins the acknowledgements of async callers into one call of the committer.
//!
//! An acknowledgement joins the open batch, and yields once. Meanwhile, the executor polls its other ready
//! futures, whose acknowledgements join too. The first future that is polled again submits the batch.
//!
//! Rejected alternatives:
//! - Submit each acknowledgement at once. The commit thread would begin with the first few, so that the
//!   others need a second sync.
//! - Let only the first future yield. The batch would wait permanently if nothing polls that one.

use std::sync::Arc;

use futures_channel::oneshot;
use futures_lite::future::yield_now;
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use parking_lot::Mutex;

use super::EmbeddedDirectory;
use crate::{
    command::{Ack, Command, CommandStatus, Reply},
    limits::ACK_SEQS_MAX,
    store::{
        StoreError,
        committer::{CallResult, copy_error},
        directory::DirectoryError,
    },
};

/// A batch with this many commands is submitted at once.
const BATCH_COMMANDS_MAX: usize = 4_096;

type BatchResult = Shared<BoxFuture<'static, Arc<CallResult>>>;

/// The batch that has not been submitted yet. The lock is held to join it, or to take it.
#[derive(Default)]
pub(super) struct OpenAckBatch(Mutex<Option<AckBatch>>);

struct AckBatch {
    commands: Vec<Command>,
    sender: oneshot::Sender<CallResult>,
    result: BatchResult,
}

impl AckBatch {
    fn new() -> Self {
        let (sender, receiver) = oneshot::channel::<CallResult>();
        let result = receiver.map(|result| Arc::new(result.unwrap_or(Err(StoreError::Closed))));
        Self { commands: Vec::new(), sender, result: result.boxed().shared() }
    }

    /// Consecutive acknowledgements of one session share a command. Returns the command's index.
    fn add(&mut self, ack: Ack) -> usize {
        if let Some(Command::Ack(last)) = self.commands.last_mut()
            && last.epoch == ack.epoch
            && last.device == ack.device
            && last.seqs.len() + ack.seqs.len() <= ACK_SEQS_MAX
        {
            last.up_to_seq = last.up_to_seq.max(ack.up_to_seq);
            last.seqs.extend(ack.seqs);
        } else {
            self.commands.push(Command::Ack(ack));
        }
        self.commands.len() - 1
    }
}

/// Submits a batch when it is dropped. So a dropped acknowledgement precedes its caller's next call.
struct BatchSubmission<'a> {
    directory: &'a EmbeddedDirectory,
    result: &'a BatchResult,
}

impl Drop for BatchSubmission<'_> {
    fn drop(&mut self) {
        if self.directory.owner.is_forked() {
            return;
        }
        let open = &self.directory.shared.ack_batch.0;
        let batch = open.lock().take_if(|batch| batch.result.ptr_eq(self.result));
        let Some(AckBatch { commands, sender, .. }) = batch else { return };
        // A closed store drops `sender`, which fails all acknowledgements of the batch.
        let _ = self.directory.with_committer(|committer| {
            committer.submit_batch(commands, sender);
            Ok(())
        });
    }
}

/// Returns false if the device has no session with the ack's epoch.
pub(super) async fn commit_ack(
    directory: &EmbeddedDirectory,
    ack: Ack,
) -> Result<bool, DirectoryError> {
    let (index, result) = {
        let mut open = directory.shared.ack_batch.0.lock();
        let batch = open.get_or_insert_with(AckBatch::new);
        (batch.add(ack), batch.result.clone())
    };
    let submission = BatchSubmission { directory, result: &result };
    if index + 1 < BATCH_COMMANDS_MAX {
        yield_now().await;
    }
    drop(submission);
    let status = match &*result.await {
        Ok(replies) => match replies.get(index) {
            Some(Reply::Acked(acked)) => return Ok(acked.status == CommandStatus::Ok),
            Some(reply) => reply.status(),
            // Replies are missing if the disk became full between two entries.
            None => CommandStatus::Overloaded,
        },
        Err(StoreError::Closed) => return Err(DirectoryError::Closed),
        Err(error) => return Err(copy_error(error).into()),
    };
    Err(StoreError::Refused { status }.into())
}
