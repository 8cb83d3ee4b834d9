//! Delays the responses to successful pushes, so that several share one write and one wake-up. No
//! device waits for these responses; they only let the chat send further requests.

use switchboard_api::v1::{DeliverRequest, DeliverResponse, ItemStatus};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tonic::Status;

use crate::limits::{DELIVER_RESPONSE_DELAY_MAX, DELIVER_RESPONSES_HELD_MAX};

pub(super) type DeliverResponseSender = mpsc::Sender<Result<DeliverResponse, Status>>;

#[derive(Default)]
pub(super) struct HeldResponses {
    responses: Vec<DeliverResponse>,
    due_at: Option<Instant>,
}

/// Whether a request comes from a chat. Other callers wait for each response.
pub(super) fn is_from_chat(request: &DeliverRequest) -> bool {
    !request.pushes.is_empty() || !request.relayed.is_empty()
}

impl HeldResponses {
    /// Adds a response. Returns false if the held responses must be sent now: there are too many,
    /// or a push has failed and the chat may have to wake its device up.
    pub(super) fn push(&mut self, response: DeliverResponse) -> bool {
        let is_success = response.statuses().all(|status| status == ItemStatus::Ok);
        self.responses.push(response);
        self.due_at.get_or_insert_with(|| Instant::now() + DELIVER_RESPONSE_DELAY_MAX);
        is_success && self.responses.len() < DELIVER_RESPONSES_HELD_MAX
    }

    pub(super) async fn wait_until_due(&self) {
        match self.due_at {
            Some(due_at) => sleep_until(due_at).await,
            None => std::future::pending().await,
        }
    }

    /// Returns false if the stream has ended.
    pub(super) async fn send(&mut self, stream: &DeliverResponseSender) -> bool {
        self.due_at = None;
        for response in self.responses.drain(..) {
            if stream.send(Ok(response)).await.is_err() {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(id: u64, status: ItemStatus) -> DeliverResponse {
        DeliverResponse { id, statuses: vec![status.into()] }
    }

    #[tokio::test(start_paused = true)]
    async fn successes_wait_for_a_bounded_time_and_keep_their_order() {
        let mut held = HeldResponses::default();
        let start = Instant::now();
        assert!(held.push(response(1, ItemStatus::Ok)));
        tokio::time::sleep(DELIVER_RESPONSE_DELAY_MAX / 2).await;
        assert!(held.push(response(2, ItemStatus::Ok)));
        held.wait_until_due().await;
        assert_eq!(start.elapsed(), DELIVER_RESPONSE_DELAY_MAX);
        let (stream, mut sent) = mpsc::channel(2);
        assert!(held.send(&stream).await);
        assert_eq!([(); 2].map(|()| sent.try_recv().unwrap().unwrap().id), [1, 2]);
    }

    #[test]
    fn a_fenced_push_or_many_responses_end_the_wait() {
        assert!(!HeldResponses::default().push(response(1, ItemStatus::Fenced)));
        let mut held = HeldResponses::default();
        let last = (1..100).find(|id| !held.push(response(*id, ItemStatus::Ok)));
        assert_eq!(last, Some(DELIVER_RESPONSES_HELD_MAX as u64));
    }
}
