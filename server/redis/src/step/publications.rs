//! Lets the leader send the publications of steps after their commit, in the order of the steps.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use switchboard_engine::steps::{StepHalt, StepValues};
use switchboard_node::{ClientNews, PendingReceivers};
use switchboard_raft::executor::{AfterCommit, CommitCertainty, StepAnswer};
use tokio::runtime::Handle;

use crate::notices::Notice;

/// Holds back a step that publishes until the other nodes know its channels. Only a thread can
/// wait for them, so a step with a new channel runs again on one.
pub(super) fn announce_before_commit(
    news: &Arc<ClientNews>,
    channels: &[Bytes],
    values: &mut StepValues<'_>,
) {
    let (group, term) = values.group_and_term();
    if news.has_announced_channels(group, term, channels) || values.is_halted() {
        return;
    }
    if values.context().may_block {
        Handle::current().block_on(news.announce_channels(group, term, channels));
    } else {
        values.halt(StepHalt::NeedsThread);
    }
}

/// The publications of one batch of steps.
pub(super) struct StepPublisher {
    news: Arc<ClientNews>,
    /// The lock is held to add one, or to take all.
    sent: Mutex<Vec<SentPublications>>,
}

struct SentPublications {
    step_index: usize,
    publications: Vec<Notice>,
    receivers: PendingReceivers,
}

impl StepPublisher {
    pub(super) fn new(news: Arc<ClientNews>) -> Arc<Self> {
        Arc::new(Self { news, sent: Mutex::default() })
    }

    /// Removes the publications from the reply to a step, so that its origin does not send them too.
    pub(super) fn take_from(
        self: &Arc<Self>,
        step_index: usize,
        reply: &mut BytesMut,
    ) -> Option<AfterCommit> {
        let mut rest = reply.split().freeze();
        let (publications, others): (Vec<_>, Vec<_>) =
            Notice::take_all(&mut rest).into_iter().partition(Notice::is_publication);
        others.iter().for_each(|notice| notice.encode(reply));
        reply.extend_from_slice(&rest);
        if publications.is_empty() {
            return None;
        }
        let this = Arc::clone(self);
        Some(Box::new(move |certainty| match certainty {
            CommitCertainty::Unknown => this.news.note_lost_publications(),
            CommitCertainty::Committed => {
                let receivers = this.news.publish(publications.iter().map(Notice::to_news));
                this.sent.lock().push(SentPublications { step_index, publications, receivers });
            }
        }))
    }

    /// Waits until all nodes have the publications, and puts their receivers before the replies.
    pub(super) async fn add_receivers(&self, answer: &mut StepAnswer) {
        let sent = std::mem::take(&mut *self.sent.lock());
        for SentPublications { step_index, publications, receivers } in sent {
            let counts = receivers.count().await;
            let Some(reply) = answer.replies.get_mut(step_index) else { continue };
            let mut notices = BytesMut::new();
            for (publication, count) in publications.iter().zip(counts) {
                publication.to_receivers(count).encode(&mut notices);
            }
            notices.extend_from_slice(reply);
            *reply = notices.freeze();
        }
    }
}
