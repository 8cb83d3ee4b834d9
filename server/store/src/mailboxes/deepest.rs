//! Finding the mailboxes in which most messages wait.

use std::cmp::Reverse;

use switchboard_api::v1::{self, deepest_mailboxes_response::Mailbox};
use switchboard_raft::shard_of;
use tonic::Status;

use crate::{convert, errors, limits::DEEPEST_MAILBOXES_MAX, store_node::StoreNode};

impl StoreNode {
    /// Searches the replicas that this node has of the requested shards.
    pub(crate) async fn find_deepest_mailboxes(
        &self,
        request: v1::DeepestMailboxesRequest,
    ) -> Result<v1::DeepestMailboxesResponse, Status> {
        let replica = |shard| Some((shard, self.shard_replica(shard)?.shard().clone()));
        let count = self.raft_node.shard_count().unwrap_or(1);
        let replicas: Vec<_> = request.shards.into_iter().filter_map(replica).collect();
        let permit = self.search_permits.clone().acquire_owned().await;
        // The thread holds the permit, because it continues if the call is cancelled.
        let search = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            let mut response = v1::DeepestMailboxesResponse::default();
            for (shard, replica) in replicas {
                let found = replica.deepest_mailboxes(DEEPEST_MAILBOXES_MAX).into_iter();
                let found = found.filter(|(device, _)| shard_of(&device.user, count) == shard);
                let found = found.map(|(device, stat)| Mailbox {
                    device: Some(convert::device_ref(device)),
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
pub(crate) fn merge_deepest(deepest: &mut Vec<Mailbox>, found: impl IntoIterator<Item = Mailbox>) {
    deepest.extend(found);
    deepest.sort_by_key(|mailbox| (Reverse(mailbox.messages), mailbox.oldest_at_ms));
    deepest.truncate(DEEPEST_MAILBOXES_MAX);
}
