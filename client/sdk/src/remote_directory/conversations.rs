//! Keeps the messages of one device to one user in order, also through retries.
//!
//! A conversation has at most one group of messages in flight. The store takes the messages of one
//! request for one shard in their order. Groups of different conversations share requests.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use futures::future::try_join_all;
use parking_lot::Mutex;
use switchboard_api::{
    limits::{ITEMS_PER_BATCH_MAX, REQUEST_BYTES_MAX},
    v1::{enqueue_request::Item, enqueue_response::Result as ItemResult},
};
use switchboard_engine::{DeviceId, DirectoryError};
use tokio::{sync::oneshot, time::timeout_at};

use super::connector::{StoreConnector, check_answered, no_answer, start_batchers};
use crate::{
    Client, Error, PerLane, error,
    limits::{GROUP_BYTES_MAX, GROUP_MESSAGES_MAX, UNSENT_BYTES_MAX},
    pipeline::{EnqueueCall, PipelinedCall as _},
    request_batcher::RequestBatcher,
};

/// The sending device and the receiving user.
type Conversation = (DeviceId, Bytes);

struct UnsentMessage {
    item: Item,
    caller: oneshot::Sender<Result<ItemResult, Error>>,
}

#[derive(Default)]
struct UnsentMessages {
    /// A conversation has an entry, and a task, until its last group is answered.
    by_conversation: HashMap<Conversation, VecDeque<UnsentMessage>>,
    bytes: usize,
}

pub(super) struct ConversationQueues {
    store: Arc<StoreConnector>,
    /// The lock is held to add a message, or to take a group.
    unsent: Mutex<UnsentMessages>,
    batchers: PerLane<RequestBatcher<Vec<Item>, Vec<ItemResult>>>,
}

impl ConversationQueues {
    pub(super) fn start(store: Arc<StoreConnector>) -> Arc<Self> {
        let batchers = start_batchers(&store.client, send_groups);
        Arc::new(Self { store, unsent: Mutex::default(), batchers })
    }

    /// The message takes its place at the first poll.
    pub(super) async fn send(
        self: &Arc<Self>,
        conversation: Conversation,
        item: Item,
    ) -> Result<ItemResult, DirectoryError> {
        let (caller, result) = oneshot::channel();
        let queued = self.push(conversation, UnsentMessage { item, caller });
        let answered = async {
            queued?;
            result.await.unwrap_or_else(|_| Err(error::runtime_ended()))
        };
        self.store.finish_call(answered).await
    }

    fn push(
        self: &Arc<Self>,
        conversation: Conversation,
        message: UnsentMessage,
    ) -> Result<(), Error> {
        let mut unsent = self.unsent.lock();
        if unsent.bytes >= UNSENT_BYTES_MAX {
            let reason = format!("{UNSENT_BYTES_MAX} bytes of this client's messages wait already");
            return Err(error::retryable("OVERLOADED", reason));
        }
        unsent.bytes += EnqueueCall::item_bytes(&message.item);
        if let Some(queue) = unsent.by_conversation.get_mut(&conversation) {
            queue.push_back(message);
            return Ok(());
        }
        unsent.by_conversation.insert(conversation.clone(), [message].into());
        drop(unsent);
        self.store.spawn(self.clone().send_until_empty(conversation));
        Ok(())
    }

    /// Takes the first messages of a conversation. Without any, forgets the conversation.
    fn take_group(&self, conversation: &Conversation) -> Option<Vec<UnsentMessage>> {
        let mut unsent = self.unsent.lock();
        let queue = unsent.by_conversation.get_mut(conversation)?;
        let (mut group, mut bytes) = (Vec::new(), 0);
        while group.len() < GROUP_MESSAGES_MAX
            && bytes < GROUP_BYTES_MAX
            && let Some(message) = queue.pop_front()
        {
            bytes += EnqueueCall::item_bytes(&message.item);
            group.push(message);
        }
        if group.is_empty() {
            unsent.by_conversation.remove(conversation);
            return None;
        }
        unsent.bytes -= bytes;
        Some(group)
    }

    async fn send_until_empty(self: Arc<Self>, conversation: Conversation) {
        while let Some(mut group) = self.take_group(&conversation) {
            let Err(error) = self.send_group(&conversation, &mut group).await else { continue };
            // The later messages fail too. They would overtake these, which their callers repeat.
            for message in group.into_iter().chain(self.take_all(&conversation)) {
                let _ = message.caller.send(Err(error.clone()));
            }
        }
    }

    fn take_all(&self, conversation: &Conversation) -> VecDeque<UnsentMessage> {
        let mut unsent = self.unsent.lock();
        let queue = unsent.by_conversation.get_mut(conversation).map(std::mem::take);
        let queue = queue.unwrap_or_default();
        unsent.bytes -= queue.iter().map(|it| EnqueueCall::item_bytes(&it.item)).sum::<usize>();
        queue
    }

    /// Repeats the messages until all are answered. After an error, `group` has the others.
    async fn send_group(
        &self,
        (_, recipient): &Conversation,
        group: &mut Vec<UnsentMessage>,
    ) -> Result<(), Error> {
        let mut pauses = self.store.start_pauses();
        loop {
            let batcher = self.batchers.get(self.store.client.lane_of(recipient));
            let items = group.iter().map(|message| message.item.clone()).collect();
            let answer = timeout_at(pauses.deadline, batcher.call(items)).await;
            let results = answer.map_err(|_| no_answer())?;
            let Err(error) = results.and_then(|results| answer_callers(group, results)) else {
                return Ok(());
            };
            pauses.pause_after(error).await?;
        }
    }
}

/// Removes the answered messages from `group`. Fails if any are left.
fn answer_callers(group: &mut Vec<UnsentMessage>, results: Vec<ItemResult>) -> Result<(), Error> {
    let mut outcome = Ok(());
    for (message, result) in std::mem::take(group).into_iter().zip(results) {
        match check_answered(result.status()) {
            // Sending fails if the caller has dropped its future.
            Ok(_) => _ = message.caller.send(Ok(result)),
            Err(error) => {
                group.push(message);
                outcome = Err(error);
            }
        }
    }
    outcome
}

/// Sends the groups in as few requests as hold them, and never divides one.
async fn send_groups(
    client: Client,
    groups: Vec<Vec<Item>>,
) -> Result<Vec<Vec<ItemResult>>, Error> {
    let sizes: Vec<usize> = groups.iter().map(Vec::len).collect();
    let (mut requests, mut items, mut bytes) = (Vec::new(), Vec::new(), 0);
    for mut group in groups {
        let group_bytes: usize = group.iter().map(EnqueueCall::item_bytes).sum();
        let has_room = items.len() + group.len() <= ITEMS_PER_BATCH_MAX
            && bytes + group_bytes <= REQUEST_BYTES_MAX;
        if !has_room {
            requests.push(std::mem::take(&mut items));
            bytes = 0;
        }
        items.append(&mut group);
        bytes += group_bytes;
    }
    requests.push(items);
    let calls = requests.into_iter().map(|items| client.enqueue_and_announce(items));
    let mut results = try_join_all(calls).await?.into_iter().flatten();
    Ok(sizes.into_iter().map(|size| results.by_ref().take(size).collect()).collect())
}
