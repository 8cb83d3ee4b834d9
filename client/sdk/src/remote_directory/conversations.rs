//! Keeps the messages of one device to one user in order, also through retries.
//!
//! All messages that a conversation has in flight are in one batch, which other conversations share. The
//! store takes the messages of one request for one shard in their order.

use std::{
    collections::VecDeque,
    mem::{self, DropGuard},
    slice,
    sync::Arc,
};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use switchboard_api::{
    reasons,
    v1::{enqueue_request::Item, enqueue_response::Result as ItemResult},
};
use switchboard_engine::{DeviceId, DirectoryError};
use tokio::{sync::oneshot, time::Instant};

use super::connector::StoreConnector;
use crate::{
    error::{self, Error, check_stored},
    limits::UNSENT_BYTES_MAX,
    queue::{BatchTicket, EnqueueCall, ItemResults},
    retries::Retries,
};

/// The sending device and the receiving user.
type Conversation = (DeviceId, Bytes);

type MessageTicket = BatchTicket<ItemResults<ItemResult>>;

struct UnsentMessage {
    item: Item,
    caller: oneshot::Sender<Result<ItemResult, Error>>,
}

#[derive(Default)]
struct ConversationQueue {
    /// The messages in the conversation's batch. Empty while failed messages are repeated.
    in_flight: Vec<(UnsentMessage, MessageTicket)>,
    waiting: VecDeque<UnsentMessage>,
}

#[derive(Default)]
struct UnsentMessages {
    /// A conversation has an entry until its last message is answered.
    by_conversation: HashMap<Conversation, ConversationQueue>,
    /// Counts the messages that are not in flight yet.
    waiting_bytes: usize,
}

pub(super) struct ConversationQueues {
    store: Arc<StoreConnector>,
    /// The lock is held to move messages, also into a batch.
    unsent: Mutex<UnsentMessages>,
}

impl ConversationQueues {
    pub(super) fn new(store: Arc<StoreConnector>) -> Arc<Self> {
        Arc::new(Self { store, unsent: Mutex::default() })
    }

    /// The message takes its place at the first poll. Its batch and its repeats end with the client, so
    /// the call itself does not watch for that.
    pub(super) async fn send(
        self: &Arc<Self>,
        conversation: Conversation,
        item: Item,
    ) -> Result<ItemResult, DirectoryError> {
        let (caller, result) = oneshot::channel();
        let convert = |error| self.store.convert_error(error);
        self.push(conversation, UnsentMessage { item, caller }).map_err(convert)?;
        result.await.unwrap_or_else(|_| Err(error::runtime_ended())).map_err(convert)
    }

    fn push(
        self: &Arc<Self>,
        conversation: Conversation,
        message: UnsentMessage,
    ) -> Result<(), Error> {
        let mut unsent = self.unsent.lock();
        if unsent.waiting_bytes >= UNSENT_BYTES_MAX {
            let reason = format!("{UNSENT_BYTES_MAX} bytes of this client's messages wait already");
            return Err(error::retryable(reasons::OVERLOADED, reason));
        }
        unsent.waiting_bytes += EnqueueCall::item_bytes(&message.item);
        if let Some(queue) = unsent.by_conversation.get_mut(&conversation) {
            queue.waiting.push_back(message);
            let moved_bytes = self.fill_batch(&conversation, queue);
            unsent.waiting_bytes -= moved_bytes;
        } else {
            let queue = ConversationQueue { in_flight: Vec::new(), waiting: [message].into() };
            unsent.by_conversation.insert(conversation.clone(), queue);
            self.send_waiting(unsent, conversation);
        }
        Ok(())
    }

    /// Puts the first waiting messages into a batch. Without any, forgets the conversation.
    fn send_waiting(
        self: &Arc<Self>,
        mut unsent: MutexGuard<'_, UnsentMessages>,
        conversation: Conversation,
    ) {
        let UnsentMessages { by_conversation, waiting_bytes } = &mut *unsent;
        let Some(queue) = by_conversation.get_mut(&conversation) else { return };
        let Some(first) = queue.waiting.pop_front() else {
            by_conversation.remove(&conversation);
            return;
        };
        *waiting_bytes -= EnqueueCall::item_bytes(&first.item);

        let sent_at = Instant::now();
        let this = self.clone();
        let key = conversation.clone();
        let done = move |_| this.finish_batch(key, sent_at);
        let (_, recipient) = &conversation;
        let queues = self.store.client.core().queues_for(recipient);
        let size = EnqueueCall::size_of(slice::from_ref(&first.item));
        match queues.messages.push_then((), size, |items| items.push(first.item.clone()), done) {
            Ok(ticket) => {
                queue.in_flight = vec![(first, ticket)];
                *waiting_bytes -= self.fill_batch(&conversation, queue);
            }
            Err((error, _)) => {
                drop(unsent);
                self.start_repeating(conversation, vec![first], sent_at, error);
            }
        }
    }

    /// Moves waiting messages into the conversation's batch while that is open. Returns their bytes.
    fn fill_batch(&self, (_, recipient): &Conversation, queue: &mut ConversationQueue) -> usize {
        let mut moved_bytes = 0;
        while let Some((_, earlier)) = queue.in_flight.last()
            && let Some(message) = queue.waiting.pop_front()
        {
            let queues = self.store.client.core().queues_for(recipient);
            let size = EnqueueCall::size_of(slice::from_ref(&message.item));
            let write = |items: &mut Vec<Item>| items.push(message.item.clone());
            let Some(ticket) = queues.messages.push_to_same_batch(earlier, size, write) else {
                queue.waiting.push_front(message);
                break;
            };
            moved_bytes += EnqueueCall::item_bytes(&message.item);
            queue.in_flight.push((message, ticket));
        }
        moved_bytes
    }

    fn finish_batch(self: Arc<Self>, conversation: Conversation, sent_at: Instant) {
        let mut unsent = self.unsent.lock();
        let Some(queue) = unsent.by_conversation.get_mut(&conversation) else { return };
        let results = queue.in_flight.drain(..).map(|(sent, ticket)| (sent, ticket.take_result()));
        let mut failed = Vec::new();
        match answer_callers(results, &mut failed) {
            Ok(()) => self.send_waiting(unsent, conversation),
            Err(error) => {
                drop(unsent);
                self.start_repeating(conversation, failed, sent_at, error);
            }
        }
    }

    /// Call this without the lock, because a runtime that has ended drops the task at once.
    fn start_repeating(
        self: &Arc<Self>,
        conversation: Conversation,
        failed: Vec<UnsentMessage>,
        sent_at: Instant,
        error: Error,
    ) {
        let fail_on_drop = DropGuard::new((self.clone(), conversation), |(this, conversation)| {
            this.fail_conversation(&conversation, Vec::new(), &error::runtime_ended());
        });
        self.store.spawn(async move {
            let (this, conversation) = &*fail_on_drop;
            this.repeat(conversation.clone(), failed, sent_at, error).await;
            DropGuard::dismiss(fail_on_drop);
        });
    }

    /// Repeats messages until all are answered. The conversation sends no others meanwhile.
    async fn repeat(
        self: &Arc<Self>,
        conversation: Conversation,
        failed: Vec<UnsentMessage>,
        sent_at: Instant,
        error: Error,
    ) {
        let core = self.store.client.core();
        let failed = Mutex::new(failed);
        let retries = Retries::until_deadline(&core.options, sent_at);
        let repeated = retries.repeat_after(error, || self.send_again(&conversation, &failed));
        let outcome = core.stop.run_until_cancelled(repeated).await;
        match outcome.unwrap_or_else(|| Err(error::runtime_ended())) {
            Ok(()) => self.send_waiting(self.unsent.lock(), conversation),
            Err(error) => self.fail_conversation(&conversation, failed.into_inner(), &error),
        }
    }

    /// The later messages fail too. They would overtake `failed`, which their callers repeat.
    fn fail_conversation(
        &self,
        conversation: &Conversation,
        failed: Vec<UnsentMessage>,
        error: &Error,
    ) {
        let mut unsent = self.unsent.lock();
        let later = unsent.by_conversation.remove(conversation).unwrap_or_default().waiting;
        for message in &later {
            unsent.waiting_bytes -= EnqueueCall::item_bytes(&message.item);
        }
        drop(unsent);
        for message in failed.into_iter().chain(later) {
            let _ = message.caller.send(Err(error.clone()));
        }
    }

    /// Makes one attempt, and removes the answered messages from `failed`.
    async fn send_again(
        &self,
        (_, recipient): &Conversation,
        failed: &Mutex<Vec<UnsentMessage>>,
    ) -> Result<(), Error> {
        let items = Vec::from_iter(failed.lock().iter().map(|message| message.item.clone()));
        let size = EnqueueCall::size_of(&items);
        let queues = self.store.client.core().queues_for(recipient);
        let ticket = queues.messages.push((), size, |batch| batch.extend(items))?;
        ticket.wait().await?;
        let results = ticket.take_results()?.into_iter().map(Ok);
        let mut failed = failed.lock();
        answer_callers(mem::take(&mut *failed).into_iter().zip(results), &mut failed)
    }
}

/// Adds the messages without an answer to `failed`. Fails if there are any.
fn answer_callers(
    results: impl Iterator<Item = (UnsentMessage, Result<ItemResult, Error>)>,
    failed: &mut Vec<UnsentMessage>,
) -> Result<(), Error> {
    let mut outcome = Ok(());
    for (message, result) in results {
        let answer = result.as_ref().map_err(Error::clone);
        match answer.and_then(|answer| check_stored(answer.status(), answer.is_memory_full)) {
            // Sending fails if the caller has dropped its future.
            Ok(_) => _ = message.caller.send(result),
            Err(error) => {
                failed.push(message);
                outcome = Err(error);
            }
        }
    }
    outcome
}
