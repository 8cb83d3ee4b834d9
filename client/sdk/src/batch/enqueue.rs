//! Enqueues items, and sends unanswered items again. While a shard has no leader, its items get no
//! answer. They are sent again when the shard map changes, or after a pause.
//!
//! Sending an item twice is harmless, because each message has an id. If the message is already
//! stored, the result is DUPLICATE. The items of one call for one shard are stored together or not
//! at all, so they keep their order. Separate calls are not ordered: a later call may be stored
//! before an earlier one is retried. Callers with several calls in flight therefore use
//! `Client::enqueue_then` and repeat items themselves.

use std::{future::Future, time::Duration};

use switchboard_api::v1::{enqueue_request::Item, enqueue_response::Result as EnqueueResult};
use switchboard_transport::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout_at},
};

use super::split::{replace_results, unavailable_positions};
use crate::{ClientOptions, Error, core::RetryBudget, limits::RESEND_PAUSE_MAX};

/// Sends items, and retries those that come back UNAVAILABLE until the deadline passes or the retry
/// budget is spent. A change of `shard_map` means that leaders may have changed.
pub(crate) async fn enqueue_with_retries<F, M>(
    items: Vec<Item>,
    options: &ClientOptions,
    retry_budget: &RetryBudget,
    mut shard_map: watch::Receiver<M>,
    mut send: impl FnMut(Vec<Item>) -> F,
) -> Result<Vec<EnqueueResult>, Error>
where
    F: Future<Output = Result<Vec<EnqueueResult>, Error>>,
{
    let deadline = Instant::now() + options.deadline;
    let mut backoff = Backoff::new(options.backoff_base, RESEND_PAUSE_MAX);
    // The change flag is cleared before the call, so that a change of the map during the call is
    // noticed. After such a change, the items are sent again at once, because the call may have
    // used the old leaders.
    shard_map.mark_unchanged();
    let mut results = send(items.clone()).await?;
    loop {
        let unanswered = unavailable_positions(results.iter().map(EnqueueResult::status));
        if unanswered.is_empty() {
            retry_budget.record_success();
            return Ok(results);
        }
        let pause = backoff.next();
        if Instant::now() + pause >= deadline || !retry_budget.try_spend_token() {
            return Ok(results);
        }
        wait_for_change(&mut shard_map, pause).await;
        shard_map.mark_unchanged();
        let repeated = unanswered.iter().filter_map(|at| items.get(*at).cloned()).collect();
        let Ok(new_results) = timeout_at(deadline, send(repeated)).await else {
            return Ok(results);
        };
        replace_results(&mut results, unanswered, new_results?);
    }
}

/// Waits until the shard map changes, but no longer than `wait_max`.
async fn wait_for_change<M>(shard_map: &mut watch::Receiver<M>, wait_max: Duration) {
    let until = Instant::now() + wait_max;
    // An error means that the map cannot change any more. Then only the time limit ends the wait.
    if let Ok(Err(_)) = timeout_at(until, shard_map.changed()).await {
        sleep_until(until).await;
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, future::ready};

    use bytes::Bytes;
    use switchboard_api::v1::ItemStatus;

    use super::*;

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
        budget: &RetryBudget,
    ) -> (Vec<ItemStatus>, Vec<Vec<u8>>) {
        let sent = RefCell::new(Vec::new());
        let send = |items: Vec<Item>| {
            let call = sent.borrow().len();
            sent.borrow_mut().push(items.iter().map(|item| item.message_id[0]).collect());
            let statuses = script.get(call).copied().unwrap_or(&[ItemStatus::Unavailable; 9]);
            ready(Ok(statuses.iter().copied().map(result_with_status).take(items.len()).collect()))
        };
        let count = script[0].len() as u8;
        let map = watch::Sender::new(()).subscribe();
        let options = ClientOptions::default();
        let results = enqueue_with_retries(new_items(count), &options, budget, map, send).await;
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
        let (statuses, sent) = run(script, &RetryBudget::new()).await;
        assert_eq!(statuses, [Ok, Ok, MailboxFull, Duplicate, Ok]);
        assert_eq!(sent, [vec![0, 1, 2, 3, 4], vec![1, 3, 4], vec![3, 4]]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unavailable_store_is_asked_until_the_deadline() {
        let started = Instant::now();
        let (statuses, sent) = run(&[&[ItemStatus::Unavailable]], &RetryBudget::new()).await;
        assert_eq!(statuses, [ItemStatus::Unavailable]);
        let deadline = ClientOptions::default().deadline;
        let took = started.elapsed();
        assert!(took <= deadline && took + RESEND_PAUSE_MAX >= deadline, "{took:?}");
        let fewest = deadline.as_millis() / RESEND_PAUSE_MAX.as_millis();
        assert!(sent.len() as u128 > fewest, "{} calls", sent.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_of_the_shard_map_ends_the_wait() {
        let (map, started) = (watch::Sender::new(0), Instant::now());
        let calls = RefCell::new(0);
        let send = |_| {
            *calls.borrow_mut() += 1;
            let status = match *calls.borrow() {
                1 => ItemStatus::Unavailable,
                _ => ItemStatus::Ok,
            };
            // The map changes during the call. The call may have used the old map.
            map.send_replace(1);
            ready(Ok(vec![result_with_status(status)]))
        };
        let options = ClientOptions::default();
        let budget = RetryBudget::new();
        enqueue_with_retries(new_items(1), &options, &budget, map.subscribe(), send).await.unwrap();
        assert_eq!(started.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_budget_nothing_is_sent_again() {
        let budget = RetryBudget::new();
        while budget.try_spend_token() {}
        let started = Instant::now();
        let (statuses, sent) = run(&[&[ItemStatus::Unavailable]], &budget).await;
        assert_eq!((statuses, sent.len()), (vec![ItemStatus::Unavailable], 1));
        assert_eq!(started.elapsed(), Duration::ZERO);
    }
}
