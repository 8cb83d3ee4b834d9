//! The room that the replies of one connection have in the budget of all clients.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_process::budget::{BudgetShare, Charge, ClientAccount};
use switchboard_raft::limits::STEP_REPLY_BYTES_MAX;

use crate::{limits::RESP_LARGE_BYTES, step::reply_room::ReplyRoom};

/// Each answer forgets only this part of a large one, because writes and small reads come between
/// the large reads of a client.
const FORGETTING_DIVISOR: usize = 16;

pub(crate) struct ReplyAccount {
    /// The room of the replies that have arrived.
    pub(crate) charge: Charge,
    /// The room that was granted to the first step, until it is sent.
    reserved: Option<Charge>,
    /// What the next answer may need, judged by the last ones.
    expected_bytes: usize,
}

impl ReplyAccount {
    pub(super) fn new(account: &Arc<ClientAccount>) -> Self {
        Self { charge: Charge::new(account, 0), reserved: None, expected_bytes: 0 }
    }

    /// A small reply gets room for some more, so that its pipeline is not sent again for each.
    pub(super) fn wait_for_room(&self, bytes: usize) -> BoxFuture<'static, Charge> {
        let account = self.charge.account().clone();
        let bytes = bytes.max(RESP_LARGE_BYTES);
        Box::pin(async move { Charge::wait(&account, BudgetShare::Replies, bytes).await })
    }

    pub(super) fn set_reserved(&mut self, charge: Option<Charge>) {
        self.reserved = charge;
    }

    /// `has_first_step` is true for a request with the first step of the queue.
    pub(super) fn open_room(&mut self, has_first_step: bool) -> ReplyRoom {
        let reserved = self.reserved.take_if(|_| has_first_step);
        ReplyRoom::growing(reserved.unwrap_or_else(|| Charge::new(self.charge.account(), 0)))
    }

    /// Another node cannot take room here. So this much is reserved for its answer, if it is free.
    pub(super) fn expected_bytes(&self) -> usize {
        self.expected_bytes
    }

    /// `lacking_bytes` is the size of a further reply that has had no room.
    pub(super) fn note_answer(&mut self, bytes: usize, lacking_bytes: usize) {
        let needed_bytes = if lacking_bytes > 0 && bytes > 0 {
            2 * (bytes + lacking_bytes)
        } else {
            (bytes + lacking_bytes) / 4 * 5
        };
        let remembered_bytes = self.expected_bytes - self.expected_bytes / FORGETTING_DIVISOR;
        self.expected_bytes = needed_bytes.max(remembered_bytes).min(STEP_REPLY_BYTES_MAX);
    }
}
