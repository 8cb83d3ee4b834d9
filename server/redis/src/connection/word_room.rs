//! Lets a connection wait for room in the budget of all clients, before it reads a large word.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures::{FutureExt as _, future::BoxFuture};
use switchboard_process::budget::{BudgetShare, Charge, ClientAccount, ClientTransfer};
use tokio::time::Instant;

use crate::limits::{RESP_LARGE_BYTES, RESP_ROOM_WAIT_MAX};

#[derive(Default)]
pub(super) struct WordRoom {
    /// The room of the word that is arriving.
    arriving: Option<(Charge, Option<ClientTransfer>)>,
    /// The room of earlier words, whose commands may still run.
    received: Vec<Charge>,
    waiting: Option<BoxFuture<'static, Option<Charge>>>,
}

impl WordRoom {
    /// `word_bytes` is the size of the word that is arriving now, or 0. `is_idle` is true if no
    /// command runs.
    pub(super) fn note_progress(&mut self, word_bytes: usize, is_idle: bool) {
        if word_bytes < RESP_LARGE_BYTES {
            self.finish_word();
        }
        if is_idle {
            self.received.clear();
        }
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(super) fn finish_word(&mut self) {
        self.received.extend(self.arriving.take().map(|(charge, _)| charge));
    }

    /// Returns `Ready` once the connection may read on. While it has commands that run, it does not
    /// join the queue: their replies wake it, and free its own room first.
    pub(super) fn poll_room(
        &mut self,
        account: &Arc<ClientAccount>,
        word_bytes: usize,
        is_idle: bool,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if word_bytes < RESP_LARGE_BYTES || self.arriving.is_some() {
            return Poll::Ready(());
        }
        let mut charge = Charge::new(account, 0);
        if self.waiting.is_some() || charge.try_grow(BudgetShare::Requests, word_bytes).is_err() {
            if !is_idle {
                return Poll::Pending;
            }
            let waiting = self.waiting.get_or_insert_with(|| wait(account.clone(), word_bytes));
            // No command is refused. After the longest wait, only the total limits the connection.
            charge = ready!(waiting.poll_unpin(context)).unwrap_or(charge);
            self.waiting = None;
        }
        // The connection counts its buffers by itself.
        charge.set_bytes(0);
        let transfer = charge.begin_transfer();
        self.arriving = Some((charge, transfer));
        Poll::Ready(())
    }
}

fn wait(account: Arc<ClientAccount>, bytes: usize) -> BoxFuture<'static, Option<Charge>> {
    let deadline = Instant::now() + RESP_ROOM_WAIT_MAX;
    Box::pin(
        async move { Charge::wait(&account, BudgetShare::Requests, bytes, deadline).await.ok() },
    )
}
