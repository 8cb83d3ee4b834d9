//! Keeps the history of the cluster up to date (`docs/design/cluster.md#events`).
//!
//! | events | are recorded by |
//! |---|---|
//! | requests of operators | the node that has received them |
//! | elections, alarms | the node that they concern |
//! | a node is lost or back | the lowest of the nodes that reach each other |
//! | ends of moves, splits and readmissions | the leader of the meta group |

mod observations;
pub(crate) mod requests;

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1;
use switchboard_engine::internal::NodeInfo;
use switchboard_node::{
    ClusterHistory, EventKind, HistoryFileError, PeerNodes, Replicas, StoreNode,
};
use switchboard_raft::NodeId;
use switchboard_service::Shutdown;
use tokio::{
    task::spawn_blocking,
    time::{sleep, timeout},
};

use crate::{
    inspection::status::NodeStatuses,
    limits::{HISTORY_INTERVAL, STATUS_TIMEOUT},
};

/// A node is lost once it has missed this many questions in a row.
const MISSED_CONTACTS_MAX: u32 = 2;

/// Copies the events of the other nodes, notices which of them are lost, and writes the file.
pub struct HistoryKeeper {
    history: Arc<ClusterHistory>,
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    statuses: Arc<NodeStatuses>,
    /// The lock is not held during a call.
    contacts: Mutex<BTreeMap<NodeId, PeerContact>>,
}

#[derive(Clone, Copy, Default)]
struct PeerContact {
    missed: u32,
    /// The revision up to which this node has the peer's events.
    revision: u64,
}

impl PeerContact {
    fn is_lost(self) -> bool {
        self.missed >= MISSED_CONTACTS_MAX
    }
}

impl HistoryKeeper {
    /// Loads the file, and starts the tasks.
    pub(crate) fn start(node: &StoreNode, statuses: &Arc<NodeStatuses>) -> Arc<Self> {
        let StoreNode { history, replicas, shutdown, .. } = node;
        let keeper = Arc::new(Self {
            history: history.clone(),
            replicas: replicas.clone(),
            peers: node.peers.clone(),
            statuses: statuses.clone(),
            contacts: Mutex::default(),
        });
        let options = replicas.raft().options();
        let loaded = history.load(&*options.files, &options.data_dir);
        if let Err(error) = &loaded {
            tracing::warn!(%error, "this node begins without its events");
        }
        let tasks = shutdown.background();
        // The file of a later release stays as it is.
        if !matches!(loaded, Err(HistoryFileError::UnknownVersion(_))) {
            let state = (keeper.clone(), shutdown.clone());
            tasks
                .graceful()
                .start("event_file", state, |(keeper, shutdown)| keeper.save_changes(shutdown));
        }
        tasks.start("contacts", keeper.clone(), Self::watch_peers);
        let state = (history.clone(), replicas.clone(), statuses.clone());
        tasks.start("observations", state, |(history, replicas, statuses)| {
            observations::record(history, replicas, statuses)
        });
        keeper
    }

    /// Copies the new events of all nodes that answer.
    pub async fn refresh(&self) {
        let peers = self.list_peers();
        join_all(peers.iter().map(|peer| self.copy_events(peer.node_id))).await;
    }

    /// True for the lowest node among those that reach each other. It speaks for all of them.
    pub fn is_spokesman(&self) -> bool {
        let contacts = self.contacts.lock();
        contacts.range(..self.replicas.node_id()).all(|(_, contact)| contact.is_lost())
    }

    fn list_peers(&self) -> Vec<NodeInfo> {
        let mut members = self.replicas.raft().known_nodes();
        members.retain(|member| member.node_id != self.replicas.node_id());
        members
    }

    /// Returns false if the node does not answer.
    async fn copy_events(&self, node: NodeId) -> bool {
        let after_revision = self.contacts.lock().entry(node).or_default().revision;
        let asked = self.peers.forward(node, v1::ListEventsRequest { after_revision });
        let Ok(Ok(response)) = timeout(STATUS_TIMEOUT, asked).await else { return false };
        self.history.merge(response.events);
        self.contacts.lock().entry(node).or_default().revision = response.revision;
        true
    }

    async fn reach(&self, node: NodeId) -> bool {
        let ask_for_time = async {
            let answer = timeout(STATUS_TIMEOUT, self.peers.forward(node, v1::ClockRequest {}));
            matches!(answer.await, Ok(Ok(_)))
        };
        self.copy_events(node).await || ask_for_time.await
    }

    async fn watch_peers(self: Arc<Self>) {
        loop {
            sleep(HISTORY_INTERVAL).await;
            let peers = self.list_peers();
            let answers = join_all(peers.iter().map(|peer| self.reach(peer.node_id))).await;
            self.record_contacts(&peers, answers);
        }
    }

    fn record_contacts(&self, peers: &[NodeInfo], answers: Vec<bool>) {
        let mut contacts = self.contacts.lock();
        contacts.retain(|id, _| peers.iter().any(|peer| peer.node_id == *id));
        let mut events = Vec::new();
        // Of the nodes that reach each other, only the one with the lowest id records these events.
        let mut is_spokesman = true;
        for (NodeInfo { node_id, address, .. }, has_answered) in peers.iter().zip(answers) {
            let contact = contacts.entry(*node_id).or_default();
            let was_lost = contact.is_lost();
            contact.missed = if has_answered { 0 } else { contact.missed.saturating_add(1) };
            if has_answered {
                self.statuses.note_contact(*node_id);
            }
            match (was_lost, contact.is_lost()) {
                (false, true) => {
                    let text = format!("node {node_id} at {address} does not answer");
                    events.push(EventKind::Contact.event(text).warning());
                }
                (true, false) => {
                    events.push(EventKind::Contact.event(format!("node {node_id} is back")))
                }
                // A node that has just returned does not know what it has missed.
                (false, false) if has_answered => {
                    is_spokesman &= *node_id > self.replicas.node_id()
                }
                _ => {}
            }
        }
        drop(contacts);
        if is_spokesman {
            for event in events {
                self.history.record(event);
            }
        }
    }

    /// Ends with the shutdown, after a last write.
    async fn save_changes(self: Arc<Self>, shutdown: Shutdown) {
        let stop = shutdown.token();
        let mut saved_revision = self.history.list(0).revision;
        let mut is_failing = false;
        loop {
            let is_last = stop.is_cancelled();
            let changes = self.history.list(saved_revision);
            // A directory without a cluster must stay empty for a restore.
            if !changes.events.is_empty() && self.replicas.shard_count().is_some() {
                let saved = self.save().await;
                match &saved {
                    Ok(()) => saved_revision = changes.revision,
                    Err(error) if !is_failing => tracing::warn!(%error, "events not saved"),
                    Err(_) => {}
                }
                is_failing = saved.is_err();
            }
            if is_last {
                return;
            }
            stop.run_until_cancelled(sleep(HISTORY_INTERVAL)).await;
        }
    }

    async fn save(&self) -> Result<(), HistoryFileError> {
        let history = self.history.clone();
        let options = self.replicas.raft().options();
        let files = options.files.clone();
        let data_dir = options.data_dir.clone();
        let saved = spawn_blocking(move || history.save(&*files, &data_dir)).await;
        saved.map_err(std::io::Error::other)?
    }
}

/// An event as the console and the command line show it.
#[must_use]
pub fn event_json(event: &v1::ClusterEvent) -> serde_json::Value {
    let if_set = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    serde_json::json!({
        "at_ms": event.at_ms,
        "first_at_ms": event.first_at_ms,
        "count": event.count,
        "node": event.node_id,
        "kind": event.kind,
        "text": event.text,
        "caller": if_set(&event.caller),
        "error": if_set(&event.error),
    })
}

/// An action over HTTP, in the form of the released list `audit`.
#[must_use]
pub fn to_audit_record(event: v1::ClusterEvent) -> v1::AuditRecord {
    let caller = match event.api_key_id.as_str() {
        "" => event.caller,
        id => format!("{} (key {id})", event.caller),
    };
    v1::AuditRecord {
        at_ms: event.at_ms,
        node_id: event.node_id,
        caller,
        summary: event.text,
        error: event.error,
    }
}
