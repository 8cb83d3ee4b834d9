//! `Changes`: what has happened to the connections of a gateway since it last asked.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use switchboard_api::v1::{
    SessionChangesRequest, SessionChangesResponse, session_changes_response,
};
use switchboard_engine::ShardRange;
use switchboard_raft::Group;
use tokio::time::{sleep, timeout};

use crate::{
    limits::{CHANGED_CONNECTIONS_MAX, JOURNAL_IDLE_MAX, JOURNAL_READ_INTERVAL},
    store_node::{StoreNode, change_journal::ChangeJournal},
};

impl StoreNode {
    pub(crate) fn take_session_changes(
        &self,
        request: &SessionChangesRequest,
    ) -> SessionChangesResponse {
        let table = self.raft_node.shard_table();
        if table.len() != request.shard_count as usize {
            return SessionChangesResponse::default();
        }
        let (gateway, mut room) =
            ((request.gateway_id, request.incarnation), CHANGED_CONNECTIONS_MAX);
        let shards = request.shards.iter().filter_map(|asked| {
            let replica = table.get(asked.shard as usize)?.as_ref()?;
            let range = ShardRange::new(asked.shard, request.shard_count)?;
            if !self.is_up_to_date(replica) || !replica.shard().range().covers(range) {
                return None;
            }
            let (cursor, changes) =
                self.open_journal(asked.shard, replica).lock().take(gateway, asked.cursor);
            let changes = changes.filter(|connections| connections.len() <= room);
            room -= changes.as_ref().map_or(0, Vec::len);
            Some(session_changes_response::Shard {
                shard: asked.shard,
                cursor,
                is_complete: changes.is_some(),
                // Read after `take`, so that no entry falls between this index and the cursor.
                log_index: replica.shard().applied()?.index,
                connections: changes.unwrap_or_default(),
            })
        });
        SessionChangesResponse { shards: shards.collect() }
    }

    /// Finds or starts the journal of a replica. It ends when gateways no longer ask.
    fn open_journal(&self, shard: u32, replica: &Arc<Group>) -> Arc<Mutex<ChangeJournal>> {
        let mut journals = self.change_journals.lock();
        let known = journals.get(&shard).and_then(Weak::upgrade);
        if let Some(journal) = known.filter(|journal| journal.lock().follows(replica)) {
            return journal;
        }
        let mut applied = replica.watch_applied();
        let journal = Arc::new(Mutex::new(ChangeJournal::new(replica)));
        journals.insert(shard, Arc::downgrade(&journal));
        let (owned, stop) = (journal.clone(), self.shutdown.token());
        let follow = async move {
            loop {
                let read_until_removed = async {
                    while applied.changed().await.is_ok() {
                        sleep(JOURNAL_READ_INTERVAL).await;
                        owned.lock().read_entries();
                    }
                };
                let is_removed = timeout(JOURNAL_IDLE_MAX, read_until_removed).await.is_ok();
                if is_removed || !owned.lock().forget_idle_gateways() {
                    return;
                }
            }
        };
        self.shutdown.spawn(async move {
            stop.run_until_cancelled(follow).await;
        });
        journal
    }
}
