//! Whether the other nodes reach this one at the address with which it joined the cluster.

use std::sync::atomic::Ordering;

use super::PeerNodes;

impl PeerNodes {
    /// Raises an alarm while this node has fewer incoming than outgoing streams to other nodes.
    /// Does not return.
    pub(crate) async fn watch_reachability(&self) {
        let report = |missing: usize| {
            let was_unreachable = self.is_unreachable.swap(missing > 0, Ordering::Relaxed);
            if missing > 0 && !was_unreachable {
                tracing::warn!("{}", self.unreachable_alarm());
            }
        };
        self.inbound.report_missing(|| self.open_link_count(), report).await;
    }

    /// The number of open links to other nodes, without the links for urgent calls. The other nodes
    /// should have as many links to this node.
    ///
    /// Only accepted links count. A node that loads its data listens already, but calls nobody yet.
    fn open_link_count(&self) -> usize {
        let table = self.table.read();
        let links = table.links.values().flat_map(|links| [&links.entries, &links.requests]);
        links.filter(|link| link.is_accepted()).count()
    }

    fn unreachable_alarm(&self) -> String {
        let membership = self.membership();
        let own = membership.as_ref().and_then(|membership| membership.member(self.node_id));
        let address = own.map_or("its address", |own| &own.address);
        format!(
            "other nodes cannot connect to this node at {address}. If it listens elsewhere, run \
             `switchboard node add {} ADDRESS` with an address that they reach",
            self.node_id
        )
    }

    /// The problems between this node and other nodes that an operator has to correct: nodes that
    /// refuse this node or cannot reach it. Each has a name and a text.
    pub fn alarms(&self) -> Vec<(&'static str, String)> {
        let unreached = self
            .is_unreachable
            .load(Ordering::Relaxed)
            .then(|| ("advertise", self.unreachable_alarm()));
        let claimed = self.explain_refused_callers().into_iter().map(|text| ("claimed", text));
        let table = self.table.read();
        let refusals = table.links.iter().filter_map(|(node, links)| {
            Some((
                "refused",
                format!("node {node} refuses this node: {}", links.entries.refusal()?),
            ))
        });
        refusals.chain(unreached).chain(claimed).chain(self.cell_alarms()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use switchboard_engine::{Formats, NodeInfo};
    use switchboard_transport::Credentials;

    use crate::cluster::peers::{PeerNodes, membership::Membership};

    #[tokio::test]
    async fn a_node_that_loads_its_data_raises_no_advertise_alarm_on_the_others() {
        // Like such a node, it accepts connections, never answers, and calls nobody.
        let loading = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = loading.local_addr().expect("bound").to_string();
        let members = vec![NodeInfo { node_id: 2, address, disk_id: [2; 16] }];
        let membership = Membership { cluster_id: [7; 16], as_of: 0, members };
        let dir = tempfile::tempdir().expect("a directory");
        let peers = PeerNodes::open(1, Formats::OF_THIS_BUILD, dir.path(), Credentials::default())
            .expect("an empty directory opens");
        peers.table.write().membership = Some(Arc::new(membership));
        peers.connect([1; 16]);
        while !peers.is_connected(2) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(peers.open_link_count(), 0, "no stream from that node is expected yet");
        peers.disconnect();
    }
}
