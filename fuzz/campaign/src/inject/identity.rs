//! Accidents after which a node may take itself for something that it is not.

use anyhow::{Result, ensure};
use rand::RngExt as _;

use super::ServerFaultInjector;
use crate::results::Guarantee;
use crate::testbed::{StoreDisk, TestHost, run_tool};

/// The older copy of a data directory.
const SNAPSHOT_DIR: &str = "snapshot";

impl ServerFaultInjector<'_> {
    pub(super) fn forget_single(&mut self) -> Result<String> {
        let host = self.choose_store();
        self.servers.kill(host)?;
        StoreDisk(host).remove()?;
        StoreDisk(host).create()?;
        self.servers.start_with_flags(host, &["--single"])?;
        // The node prints its addresses only after it has decided whether to found a cluster.
        self.servers.wait_listening(host)?;
        let list = format!("shard list --store {}", host.address());
        let has_cluster = self.servers.run(&list).is_ok();
        self.journal.check(Guarantee::MistakesRefused, !has_cluster, || {
            format!("{host} has founded a second cluster at the address of a member")
        });
        self.readmit_node(host)?;
        Ok(format!("{host} loses its disk, and starts with `single`"))
    }

    pub(super) fn return_to_old_disk(&mut self) -> Result<String> {
        let host = self.choose_store();
        let data = StoreDisk(host).data_dir();
        self.stop_or_kill(host)?;
        run_tool(&format!("cp --archive --sparse=always {data} {SNAPSHOT_DIR}"))?;
        self.servers.start(host)?;
        self.operator.wait_until_healthy(self.servers)?;

        self.stop_or_kill(host)?;
        std::fs::remove_dir_all(&data)?;
        run_tool(&format!("mv {SNAPSHOT_DIR} {data}"))?;
        let refusal = self.try_to_start(host)?.err();
        let is_refused = refusal.as_ref().is_some_and(|it| it.contains("older copy"));
        self.journal.check(Guarantee::MistakesRefused, is_refused, || {
            format!("{host} is not refused on an older copy of its disk: {refusal:?}")
        });
        self.rebuild_node(host)?;
        Ok(format!("{host} starts on an older copy of its disk"))
    }

    /// Each node gets the address of another one, so calls to the old addresses are even answered.
    pub(super) fn change_addresses(&mut self) -> Result<String> {
        let stores = self.servers.stores();
        stores.iter().try_for_each(|host| self.servers.kill(*host))?;
        stores.windows(2).try_for_each(|pair| self.servers.swap_stores(pair[0], pair[1]))?;
        stores.iter().try_for_each(|host| self.servers.start(*host))?;
        stores.iter().try_for_each(|host| self.servers.wait_listening(*host))?;
        let peer = |host: &TestHost| format!("{}={}", self.servers.node_id(*host), host.address());
        let peers: Vec<_> = stores.iter().map(peer).collect();
        self.run_command(&format!("cluster init --peers {}", peers.join(",")))?;
        self.operator.repeat("see the new addresses recorded", async |client| {
            for node in client.list_nodes().await?.into_iter().filter_map(|it| it.node) {
                let peer = format!("{}={}", node.node_id, node.address);
                ensure!(peers.contains(&peer), "the cluster still has {peer}");
            }
            Ok(())
        })?;
        Ok("each store gets the address of another one".to_owned())
    }

    fn stop_or_kill(&mut self, host: TestHost) -> Result<()> {
        if self.random.random() { self.servers.stop(host) } else { self.servers.kill(host) }
    }
}
