//! Finding the mailboxes in which most messages wait.

use std::{cmp::Reverse, sync::Arc, time::Instant};

use serde_json::Value;
use switchboard_api::v1::{self, deepest_mailboxes_response::Mailbox};
use switchboard_node::Replicas;
use switchboard_raft::shard_of;
use switchboard_wire::encode_device;
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;

use crate::{
    errors,
    limits::{self, DEEPEST_MAILBOXES_MAX},
};

/// Searches the replicas on this node for the deepest mailboxes.
pub struct MailboxSearch {
    replicas: Arc<Replicas>,
    permits: Arc<Semaphore>,
    /// The result of the last search of the whole cluster, and when it ended. The lock is held
    /// during a search, so that concurrent requests share its result.
    last: Mutex<Option<(Instant, Value)>>,
}

impl MailboxSearch {
    pub(crate) fn new(replicas: &Arc<Replicas>) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            permits: Arc::new(Semaphore::new(limits::MAILBOX_SEARCHES_MAX)),
            last: Mutex::default(),
        })
    }

    /// Returns the last result for the whole cluster if it is recent. Otherwise runs `search`.
    pub async fn reuse_or(&self, search: impl Future<Output = Value>) -> Value {
        let mut last = self.last.lock().await;
        if let Some((ended_at, answer)) = &*last
            && ended_at.elapsed() < limits::MAILBOX_SEARCH_REUSE
        {
            return answer.clone();
        }
        let answer = search.await;
        *last = Some((Instant::now(), answer.clone()));
        answer
    }

    /// Searches the replicas that this node has of the requested shards.
    pub async fn find_deepest_mailboxes(
        &self,
        request: v1::DeepestMailboxesRequest,
    ) -> Result<v1::DeepestMailboxesResponse, Status> {
        let replica = |shard| Some((shard, self.replicas.shard_replica(shard)?.shard().clone()));
        let count = self.replicas.shard_count().unwrap_or(1);
        let replicas: Vec<_> = request.shards.into_iter().filter_map(replica).collect();
        let permit = self.permits.clone().acquire_owned().await;
        // The thread holds the permit, because it continues if the call is cancelled.
        let search = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut response = v1::DeepestMailboxesResponse::default();
            for (shard, replica) in replicas {
                let found = replica.deepest_mailboxes(DEEPEST_MAILBOXES_MAX).into_iter();
                let found = found.filter(|(device, _)| shard_of(&device.user, count) == shard);
                let found = found.map(|(device, stat)| Mailbox {
                    device: Some(encode_device(device)),
                    shard,
                    messages: stat.messages,
                    bytes: stat.bytes,
                    oldest_at_ms: stat.oldest_at_ms,
                });
                merge_deepest(&mut response.mailboxes, found);
                response.shards_searched += 1;
            }
            response
        });
        search.await.map_err(|error| errors::internal(error.to_string()))
    }
}

/// Adds mailboxes to a list, and keeps the deepest in descending order.
pub fn merge_deepest(deepest: &mut Vec<Mailbox>, found: impl IntoIterator<Item = Mailbox>) {
    deepest.extend(found);
    deepest.sort_by_key(|mailbox| (Reverse(mailbox.messages), mailbox.oldest_at_ms));
    deepest.truncate(DEEPEST_MAILBOXES_MAX);
}
