//! The connections to other cells.
//!
//! For forwarding, a cell counts as one node. Requests go to one of its nodes, which passes them on
//! to the leaders. So a node has a few links for each cell, and need not know the leaders there.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use switchboard_api::{
    alarm,
    limits::GRPC_MESSAGE_BYTES_MAX,
    v1::{self, cell_peer_service_client::CellPeerServiceClient},
};
use switchboard_engine::internal::{CellId, CellInfo, CellMap};
use switchboard_raft::NodeId;
use switchboard_transport::SharedConnection;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tonic::transport::Channel;

use super::{
    PeerNodes,
    handshake::PROTOCOL,
    link::{PeerLink, PeerTarget},
};
use crate::limits;

/// Links from this node to each other cell. One is used, and the others stand by.
const CELL_LINKS: usize = 3;
/// Connections for reports and copies that this node keeps open.
const CELL_CHANNELS_MAX: usize = 4_096;

/// The id under which a cell gets forwarded requests.
pub(crate) fn node_of_cell(cell: CellId) -> NodeId {
    NodeId::MAX - NodeId::from(cell)
}

/// No lock is held during I/O.
#[derive(Default)]
pub(super) struct CellConnections {
    links: RwLock<BTreeMap<NodeId, Arc<CellLinks>>>,
    /// For reports and copies, by address.
    channels: Mutex<HashMap<String, SharedConnection>>,
}

pub(super) struct CellLinks {
    pub(super) cell: CellInfo,
    links: Vec<PeerLink>,
    /// One link is used for as long as it works, so that requests keep their order.
    current: AtomicUsize,
    /// The place of the first link's node among the cell's addresses.
    first: usize,
    started_at: Instant,
    _stop: DropGuard,
}

impl CellLinks {
    pub(super) fn pick(&self) -> Option<&PeerLink> {
        let turns = (self.current.load(Ordering::Relaxed)..).take(self.links.len());
        let index =
            turns.map(|it| it % self.links.len()).find(|it| self.links[*it].is_accepted())?;
        self.current.store(index, Ordering::Relaxed);
        Some(&self.links[index])
    }

    fn is_unreachable(&self) -> bool {
        self.started_at.elapsed() > 2 * limits::PEER_CONNECT_TIMEOUT && self.pick().is_none()
    }

    fn should_try_other_nodes(&self) -> bool {
        self.links.len() < self.cell.addresses.len() && self.is_unreachable()
    }
}

impl PeerNodes {
    /// Connects to the other cells of `map`, and closes other links. Call it after each change of
    /// the map, and periodically, so that unreachable nodes are replaced.
    pub fn connect_cells(&self, map: &CellMap) {
        let mut table = self.cells.links.write();
        let mut before = std::mem::take(&mut *table);
        if !map.is_active() {
            return;
        }
        for (id, cell) in map.others() {
            let is_same = |it: &Arc<CellLinks>| {
                (it.cell.cluster_id, &it.cell.addresses) == (cell.cluster_id, &cell.addresses)
            };
            let links = match before.remove(&node_of_cell(id)).filter(is_same) {
                Some(it) if it.should_try_other_nodes() => {
                    self.link_to(cell, it.first + it.links.len())
                }
                Some(links) => links,
                None => self.link_to(cell, self.node_id as usize),
            };
            table.insert(node_of_cell(id), links);
        }
    }

    pub(super) fn cell_alarms(&self) -> Vec<(&'static str, String)> {
        let table = self.cells.links.read();
        let unreachable = table.values().filter(|it| it.pick().is_none()).map(|it| &it.cell.name);
        unreachable
            .map(|name| {
                (alarm::CELL, format!("cell {name} is unreachable: see `switchboard cell list`"))
            })
            .collect()
    }

    fn link_to(&self, cell: &CellInfo, first: usize) -> Arc<CellLinks> {
        let stop = self.stop.child_token();
        let tasks = self.tasks.until(&stop);
        let count = cell.addresses.len();
        let first = first % count.max(1);
        let addresses = cell.addresses.iter().cycle().skip(first).take(count.min(CELL_LINKS));
        let links = addresses
            .map(|it| PeerLink::start(self.cell_target(it, cell.cluster_id), &tasks))
            .collect();
        let cell = cell.clone();
        let current = AtomicUsize::new(0);
        let started_at = Instant::now();
        Arc::new(CellLinks { cell, links, current, first, started_at, _stop: stop.drop_guard() })
    }

    fn cell_target(&self, address: &str, cluster_id: [u8; 16]) -> PeerTarget {
        let cluster_id = cluster_id.to_vec().into();
        let hello = v1::PeerHello {
            protocol: PROTOCOL,
            cluster_id,
            is_from_other_cell: true,
            ..Default::default()
        };
        PeerTarget {
            address: address.to_owned(),
            hello,
            own_cluster: self.own_cluster.clone(),
            credentials: self.credentials.clone(),
            removal: self.removal.clone(),
        }
    }

    pub(super) fn cell_links(&self, node: NodeId) -> Option<Arc<CellLinks>> {
        (node >= node_of_cell(CellId::MAX)).then(|| self.cells.links.read().get(&node).cloned())?
    }

    pub(super) fn call_node_of_cell(
        &self,
        address: &str,
        content: Bytes,
    ) -> impl Future<Output = io::Result<Bytes>> + use<> {
        let channel = self.find_or_open_channel(address);
        async move {
            let mut client = CellPeerServiceClient::new(channel?)
                .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let response = client.call(v1::CellPeerMessage { content }).await.map_err(|status| {
                let causes =
                    std::iter::successors(std::error::Error::source(&status), |it| it.source());
                io::Error::other(
                    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string),
                )
            });
            Ok(response?.into_inner().content)
        }
    }

    fn find_or_open_channel(&self, address: &str) -> io::Result<Channel> {
        let mut channels = self.cells.channels.lock();
        if let Some(connection) = channels.get(address) {
            return Ok(connection.channel());
        }
        if channels.len() >= CELL_CHANNELS_MAX {
            channels.clear();
        }
        let endpoint = self.cell_target(address, [0; 16]).endpoint().map_err(io::Error::other)?;
        Ok(channels.entry(address.to_owned()).or_insert(SharedConnection::new(endpoint)).channel())
    }
}
