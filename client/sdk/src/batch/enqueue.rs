//! Enqueues items, and sends unanswered items again. While a shard has no leader, its items get no
//! answer. They are sent again when the shard map changes, or after a pause.
//!
//! Sending an item twice is harmless, because each message has an id. If the message is already
//! stored, the result is DUPLICATE. The items of one call for one shard are stored together or not
//! at all, so they keep their order. Separate calls are not ordered: a later call may be stored
//! before an earlier one is retried. Callers with several calls in flight therefore use
//! `Client::enqueue_then` and repeat items themselves.

use std::sync::Arc;

use futures::TryFutureExt as _;
use parking_lot::Mutex;
use switchboard_api::v1::{
    ItemStatus, enqueue_request::Item, enqueue_response::Result as EnqueueResult,
};
use tokio::time::Instant;

use crate::{
    error::{self, Error},
    options::ClientOptions,
    retries::{AttemptContext, FailedAttempt, Retries, RetryBudget, ShardMapChanges},
};

/// Sends items, and retries those that come back UNAVAILABLE until the deadline passes or the retry
/// budget is spent. `has_failed_over` says whether a node was lost since the given time.
pub(crate) async fn enqueue_with_retries<F>(
    items: Vec<Item>,
    options: &ClientOptions,
    budget: &Arc<RetryBudget>,
    shard_map: ShardMapChanges,
    has_failed_over: impl Fn(Instant) -> bool,
    send: impl Fn(Vec<Item>) -> F,
) -> Result<Vec<EnqueueResult>, Error>
where
    F: Future<Output = Result<Vec<EnqueueResult>, Error>>,
{
    let called_at = Instant::now();
    let mut results = send(items.clone()).await?;
    if results.iter().any(is_unavailable) {
        let retries = Retries::until_deadline(options, called_at)
            .within_budget(budget.clone())
            .woken_by(shard_map);
        let latest = Mutex::new(&mut results[..]);
        let note_failover = |failure, started| FailedAttempt {
            has_failed_over: has_failed_over(started),
            ..failure
        };
        let attempt = |next: AttemptContext| {
            let started = Instant::now();
            let sending = next.run_until_deadline(send_again(&items, &latest, &send));
            sending.map_err(move |failure| note_failover(failure, started))
        };
        let failure = note_failover(error::no_answer().into(), called_at);
        if retries.repeat(failure, attempt).await.result.is_err() {
            return Ok(results);
        }
    }
    budget.record_success();
    Ok(results)
}

/// Replaces the results that are UNAVAILABLE. Fails if any are left.
async fn send_again<F: Future<Output = Result<Vec<EnqueueResult>, Error>>>(
    items: &[Item],
    results: &Mutex<&mut [EnqueueResult]>,
    send: impl Fn(Vec<Item>) -> F,
) -> Result<(), Error> {
    let mut repeated = Vec::new();
    for (item, result) in items.iter().zip(results.lock().iter()) {
        if is_unavailable(result) {
            repeated.push(item.clone());
        }
    }
    let new_results = send(repeated).await?;
    let mut results = results.lock();
    let unanswered = results.iter_mut().filter(|result| is_unavailable(result));
    for (result, new_result) in unanswered.zip(new_results) {
        *result = new_result;
    }
    if results.iter().any(is_unavailable) { Err(error::no_answer()) } else { Ok(()) }
}

fn is_unavailable(result: &EnqueueResult) -> bool {
    result.status() == ItemStatus::Unavailable
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready, time::Duration};

    use bytes::Bytes;
    use tokio::sync::watch;

    use super::*;
    use crate::limits::RESEND_PAUSE_MAX;

    fn new_items(count: u8) -> Vec<Item> {
        let item = |n| Item { message_id: Bytes::copy_from_slice(&[n; 16]), ..Item::default() };
        (0..count).map(item).collect()
    }

    fn result_with_status(status: ItemStatus) -> EnqueueResult {
        EnqueueResult { status: status.into(), ..EnqueueResult::default() }
    }

    /// Enqueues items at a store that returns `script[n]` for the n-th call. Returns the final
    /// statuses and the ids that each call carried.
    async fn run(
        script: &[&[ItemStatus]],
        budget: &Arc<RetryBudget>,
    ) -> (Vec<ItemStatus>, Vec<Vec<u8>>) {
        let sent = RefCell::new(Vec::new());
        let send = |items: Vec<Item>| {
            let call = sent.borrow().len();
            sent.borrow_mut().push(items.iter().map(|item| item.message_id[0]).collect());
            let statuses = script.get(call).copied().unwrap_or(&[ItemStatus::Unavailable; 9]);
            ready(Ok(statuses.iter().copied().map(result_with_status).take(items.len()).collect()))
        };
        let count = script[0].len() as u8;
        let map = watch::Sender::new(None).subscribe();
        let options = ClientOptions::default();
        let results =
            enqueue_with_retries(new_items(count), &options, budget, map, |_| false, send).await;
        let statuses = results.unwrap().iter().map(EnqueueResult::status).collect();
        (statuses, sent.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn only_unanswered_items_are_sent_again_and_in_their_order() {
        use ItemStatus::{Duplicate, MailboxFull, Ok, Unavailable};
        let script: &[&[ItemStatus]] = &[
            &[Ok, Unavailable, MailboxFull, Unavailable, Unavailable],
            &[Ok, Unavailable, Unavailable],
            &[Duplicate, Ok],
        ];
        let (statuses, sent) = run(script, &Arc::new(RetryBudget::new())).await;
        assert_eq!(statuses, [Ok, Ok, MailboxFull, Duplicate, Ok]);
        assert_eq!(sent, [vec![0, 1, 2, 3, 4], vec![1, 3, 4], vec![3, 4]]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_store_is_asked_until_the_deadline() {
        let started = Instant::now();
        let (statuses, sent) =
            run(&[&[ItemStatus::Unavailable]], &Arc::new(RetryBudget::new())).await;
        assert_eq!(statuses, [ItemStatus::Unavailable]);
        let deadline = ClientOptions::default().deadline;
        let took = started.elapsed();
        assert!(took <= deadline && took + RESEND_PAUSE_MAX >= deadline, "{took:?}");
        let fewest = deadline.as_millis() / RESEND_PAUSE_MAX.as_millis();
        assert!(sent.len() as u128 > fewest, "{} calls", sent.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_shard_map_ends_the_wait() {
        let map = watch::Sender::new(None);
        let started = Instant::now();
        let calls = RefCell::new(0);
        let send = |_| {
            *calls.borrow_mut() += 1;
            let status = match *calls.borrow() {
                1 => ItemStatus::Unavailable,
                _ => ItemStatus::Ok,
            };
            // The map changes during the call. The call may have used the old map.
            map.send_replace(None);
            ready(Ok(vec![result_with_status(status)]))
        };
        let options = ClientOptions::default();
        let budget = Arc::new(RetryBudget::new());
        enqueue_with_retries(new_items(1), &options, &budget, map.subscribe(), |_| false, send)
            .await
            .unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_budget_nothing_is_sent_again() {
        let budget = Arc::new(RetryBudget::new());
        while budget.try_spend_token() {}
        let started = Instant::now();
        let (statuses, sent) = run(&[&[ItemStatus::Unavailable]], &budget).await;
        assert_eq!((statuses, sent.len()), (vec![ItemStatus::Unavailable], 1));
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
