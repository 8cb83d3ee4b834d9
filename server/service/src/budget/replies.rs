//! Charges the reply to a read before it is built.
//!
//! Only the code that loads the data knows its size, and calls [`reserve_reply`]. A read that finds
//! no room must not wait with what it has loaded so far. So [`build_reply`] drops it, waits for all
//! the room that it has asked for, and starts it again.
//!
//! Reads that wait with a part of their data could deadlock. Reserving the largest size for each
//! read would allow a small node only ten forwarded reads at a time. The price of starting again is
//! a second transfer from the leader during a burst.

use std::{
    cell::RefCell,
    future::{pending, poll_fn},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use tokio::time::{Instant, timeout_at};

use super::{BudgetFull, BudgetShare, Charge, ClientAccount};

tokio::task_local! {
    static REPLY_ROOM: RefCell<ReplyRoom>;
}

/// The room of one attempt of a read.
struct ReplyRoom {
    charge: Charge,
    share: BudgetShare,
    needed_bytes: usize,
}

impl ReplyRoom {
    fn is_short(&self) -> bool {
        self.needed_bytes > self.charge.bytes()
    }

    fn set_needed_bytes(&mut self, bytes: usize) {
        self.needed_bytes = bytes;
        if self.is_short() {
            // After a failure, the room stays short.
            let _ = self.charge.try_grow(self.share, bytes - self.charge.bytes());
        }
    }
}

/// Adds `bytes` to the reply of the current read. Without room, it never returns, and the read is
/// started again later. Outside of [`build_reply`], it does nothing and does not call `bytes`.
pub async fn reserve_reply(bytes: impl FnOnce() -> usize) {
    let is_short = REPLY_ROOM.try_with(|room| {
        let mut room = room.borrow_mut();
        let needed_bytes = room.needed_bytes + bytes();
        room.set_needed_bytes(needed_bytes);
        room.is_short()
    });
    if is_short.unwrap_or(false) {
        pending().await
    }
}

/// Runs `read` until its reply has room in `share`. `read` must have no effect. `measure` gives the
/// size of a finished reply.
pub async fn build_reply<F: Future>(
    account: &Arc<ClientAccount>,
    share: BudgetShare,
    wait_max: Duration,
    mut read: impl FnMut() -> F,
    measure: impl Fn(&F::Output) -> usize,
) -> Result<(F::Output, Charge), BudgetFull> {
    let mut charge = Charge::new(account, 0);
    let mut deadline = None;
    loop {
        let room = ReplyRoom { charge, share, needed_bytes: 0 };
        let (reply, mut room) = attempt(room, read()).await.ok_or(BudgetFull)?;
        if let Some(reply) = reply {
            room.set_needed_bytes(measure(&reply));
            if !room.is_short() {
                return Ok((reply, room.charge));
            }
        }
        // The reserve grows with each attempt, so a read of many parts needs only a few.
        let needed_bytes = room.needed_bytes.max(2 * room.charge.bytes());
        drop(room);
        let deadline = *deadline.get_or_insert_with(|| Instant::now() + wait_max);
        let Ok(granted) = timeout_at(deadline, Charge::wait(account, share, needed_bytes)).await
        else {
            account.budget().pressure().count_refusal();
            return Err(BudgetFull);
        };
        charge = granted;
    }
}

/// Returns the reply, unless the read has lacked room.
async fn attempt<F: Future>(room: ReplyRoom, read: F) -> Option<(Option<F::Output>, ReplyRoom)> {
    let mut scope = pin!(REPLY_ROOM.scope(RefCell::new(room), run_until_short(read)));
    let reply = scope.as_mut().await;
    Some((reply, scope.take_value()?.into_inner()))
}

async fn run_until_short<F: Future>(read: F) -> Option<F::Output> {
    let mut read = pin!(read);
    poll_fn(|context| match read.as_mut().poll(context) {
        Poll::Ready(reply) => Poll::Ready(Some(reply)),
        Poll::Pending if REPLY_ROOM.with(|room| room.borrow().is_short()) => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
    .await
}
