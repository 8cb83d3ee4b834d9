//! `memory.json`: the memory of the other members, as last heard (`docs/file-format.md#members`).
//!
//! A node that is down needs room for its replicas when it returns. So the others remember its size,
//! also across their own restarts. The file is only a hint, so an error with it never stops the node.

use std::{collections::BTreeMap, io, time::Duration};

use serde::{Deserialize, Serialize};
use switchboard_api::v1::memory_response::Machine;
use switchboard_engine::internal::fs::{read_whole, write_atomic};
use switchboard_raft::{Node, NodeId};
use tokio::{task::spawn_blocking, time::sleep};

use super::{peers::PeerNodes, replicas::Replicas};
use crate::hex;

const FILE_NAME: &str = "memory.json";
const FILE_BYTES_MAX: usize = 1 << 20;
/// How often a node compares the sizes that it knows with those that it has saved.
const SIZES_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed write.
const SIZES_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct MemorySizes {
    cluster_id: String,
    memory_bytes: BTreeMap<NodeId, u64>,
}

impl MemorySizes {
    /// The saved sizes, if they belong to this node's cluster. Blocks.
    pub(super) fn load(raft: &Node, peers: &PeerNodes) -> Self {
        let Some(membership) = peers.membership() else { return Self::default() };
        match Self::read(raft) {
            Ok(sizes) if sizes.cluster_id == hex(&membership.cluster_id) => return sizes,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "{FILE_NAME} in the data directory is ignored");
            }
            _ => {}
        }
        Self::default()
    }

    fn read(raft: &Node) -> io::Result<Self> {
        let path = raft.options().data_dir.join(FILE_NAME);
        Ok(serde_json::from_slice(&read_whole(&*raft.options().files, &path, FILE_BYTES_MAX)?)?)
    }

    /// Their limits for values are 0, which stands for the present setting of this node.
    pub(super) fn machines(&self) -> impl Iterator<Item = (NodeId, Machine)> {
        self.memory_bytes.iter().map(|(&node_id, &memory_bytes)| {
            (node_id, Machine { node_id, memory_bytes, value_bytes_max: 0 })
        })
    }

    /// Saves each change of the sizes. `self` is what the file has now. Does not return.
    pub(super) async fn keep_up_to_date(mut self, replicas: &Replicas, peers: &PeerNodes) {
        loop {
            sleep(SIZES_CHECK_INTERVAL).await;
            let Some(membership) = peers.membership() else { continue };
            let memory_bytes = list_other_sizes(replicas);
            if memory_bytes == self.memory_bytes {
                continue;
            }
            let sizes = Self { cluster_id: hex(&membership.cluster_id), memory_bytes };
            match sizes.save(replicas.raft()).await {
                Ok(()) => self = sizes,
                Err(error) => {
                    tracing::warn!(%error, "cannot write {FILE_NAME} in the data directory");
                    sleep(SIZES_RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn save(&self, raft: &Node) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        let files = raft.options().files.clone();
        let dir = raft.options().data_dir.clone();
        spawn_blocking(move || write_atomic(&*files, &dir, FILE_NAME, &json)).await?
    }
}

fn list_other_sizes(replicas: &Replicas) -> BTreeMap<NodeId, u64> {
    let own_id = replicas.node_id();
    let reports = replicas.memory.reports.lock();
    let others = reports.machines.values().filter(|it| it.node_id != own_id && it.memory_bytes > 0);
    others.map(|it| (it.node_id, it.memory_bytes)).collect()
}
