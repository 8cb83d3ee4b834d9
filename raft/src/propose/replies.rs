//! Collects a proposal's replies from one or more entries, and delivers them to the caller.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use switchboard_engine::internal::Reply;
use tokio::sync::oneshot;

use crate::error::ProposeError;

type ProposalResult = Result<Vec<Reply>, ProposeError>;

/// Resolves with the replies of a proposal, one for each command.
///
/// Dropping it does not cancel the proposal.
#[derive(Debug)]
pub struct PendingReplies {
    receiver: oneshot::Receiver<ProposalResult>,
}

impl PendingReplies {
    /// Creates the future, and the slot for its result.
    pub(super) fn new() -> (ReplySlot, Self) {
        let (sender, receiver) = oneshot::channel();
        (ReplySlot::Whole(sender), Self { receiver })
    }

    pub(crate) fn ready(result: ProposalResult) -> Self {
        let (sender, receiver) = oneshot::channel();
        // Sending cannot fail, because the receiver still exists.
        let _ = sender.send(result);
        Self { receiver }
    }
}

impl Future for PendingReplies {
    type Output = ProposalResult;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // The sender is dropped without a result only if the group stops before it has applied the
        // entry, or if the writer's task ends unexpectedly.
        Pin::new(&mut self.receiver)
            .poll(cx)
            .map(|received| received.unwrap_or(Err(ProposeError::OutcomeUnknown)))
    }
}

/// Delivers the replies of a proposal to its caller.
pub(super) enum ReplySlot {
    /// All commands are in one entry.
    Whole(oneshot::Sender<ProposalResult>),
    /// The commands are spread over several entries. Each entry holds a clone of this slot.
    Split(Arc<Mutex<SplitReplies>>),
}

/// The replies of a proposal whose commands are spread over several entries.
pub(super) struct SplitReplies {
    /// The replies of each part, by its number. Parts may complete in any order, because an entry
    /// can be committed while the previous entry is still being applied.
    parts: Vec<Option<Vec<Reply>>>,
    /// The number of parts, known once the last part has completed.
    part_count: Option<usize>,
    /// `None` once the proposal has a result.
    sender: Option<oneshot::Sender<ProposalResult>>,
}

impl ReplySlot {
    /// Whether the proposal failed, so that its remaining commands must not be submitted.
    pub(super) fn has_failed(&self) -> bool {
        match self {
            Self::Whole(_) => false,
            Self::Split(split) => split.lock().sender.is_none(),
        }
    }

    /// Moves the slot out of `self`. Afterwards, `self.has_failed()` is true.
    pub(super) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::Split(SplitReplies::new(None)))
    }

    /// Clones the slot, for a proposal that continues in the next entry.
    pub(super) fn share(&mut self) -> Self {
        let split = match self.take() {
            Self::Split(split) => split,
            Self::Whole(sender) => SplitReplies::new(Some(sender)),
        };
        *self = Self::Split(split.clone());
        Self::Split(split)
    }

    /// Ends the proposal with an error.
    ///
    /// If an earlier part was submitted, the error becomes [`ProposeError::OutcomeUnknown`]: every
    /// other error says that nothing was applied.
    pub(super) fn fail(self, error: ProposeError, has_earlier_part: bool) {
        let error = if has_earlier_part { ProposeError::OutcomeUnknown } else { error };
        let sender = match self {
            Self::Whole(sender) => Some(sender),
            Self::Split(split) => split.lock().sender.take(),
        };
        if let Some(sender) = sender {
            // Sending fails if the caller no longer waits.
            let _ = sender.send(Err(error));
        }
    }

    /// Delivers the replies of part `number`.
    pub(super) fn complete_part(self, replies: Vec<Reply>, number: usize, is_last: bool) {
        match self {
            // Sending fails if the caller no longer waits. The commands stay applied.
            Self::Whole(sender) => drop(sender.send(Ok(replies))),
            Self::Split(split) => split.lock().complete_part(replies, number, is_last),
        }
    }
}

impl SplitReplies {
    fn new(sender: Option<oneshot::Sender<ProposalResult>>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { parts: Vec::new(), part_count: None, sender }))
    }

    fn complete_part(&mut self, replies: Vec<Reply>, number: usize, is_last: bool) {
        if self.parts.len() <= number {
            self.parts.resize_with(number + 1, || None);
        }
        self.parts[number] = Some(replies);
        if is_last {
            self.part_count = Some(number + 1);
        }
        let is_complete = self.part_count == Some(self.parts.iter().flatten().count());
        if is_complete && let Some(sender) = self.sender.take() {
            let _ = sender.send(Ok(self.parts.drain(..).flatten().flatten().collect()));
        }
    }
}
