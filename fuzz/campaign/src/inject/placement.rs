//! Changes the size of the cluster and the places of replicas, with the commands of the manual.

use anyhow::{Result, ensure};
use rand::RngExt as _;
use switchboard_api::v1::BeginSplitRequest;

use super::{ServerFaultInjector, sleep_within};
use crate::limits::{SHARDS, SPLIT_KILL_PAUSE_MS};
use crate::testbed::TestHost;

const PLAN_FILE: &str = "plan.json";

impl ServerFaultInjector<'_> {
    /// Adds two nodes, and then removes the two oldest.
    pub(super) fn grow_and_shrink(&mut self) -> Result<String> {
        let mut old = self.servers.stores();
        old.sort_by_key(|host| self.servers.node_id(*host));
        let new = [self.add_node()?, self.add_node()?];
        self.rebalance(&new)?;
        let remove = format!("node remove {}", self.servers.node_id(new[0]));
        self.check_refusal(&remove, "HAS_REPLICAS")?;
        self.check_refusal(&format!("shard apply {PLAN_FILE}"), "PLACEMENT_MOVED_ON")?;
        for host in &old[..new.len()] {
            self.drain_node(*host)?;
            self.remove_node(*host)?;
        }
        for listing in ["cluster status", "node list", "shard list"] {
            self.run_command(listing)?;
        }
        Ok(format!("{} and {} join, then {} and {} leave", new[0], new[1], old[0], old[1]))
    }

    /// Uses a fourth node, which leaves again at the end.
    pub(super) fn move_shard(&mut self) -> Result<String> {
        let source = self.choose_store();
        let drained = self.choose_store();
        let shard = self.random.random_range(0..self.operator.shards());
        let spare = self.add_node()?;
        self.move_replica(shard, source, spare)?;
        self.move_replica(shard, spare, source)?;
        self.drain_node(drained)?;
        self.run_command(&format!("node drain {} --undo", self.servers.node_id(drained)))?;
        self.rebalance(&[drained])?;
        self.drain_node(spare)?;
        self.remove_node(spare)?;
        Ok(format!(
            "shard {shard} moves from {source} to {spare} and back; {drained} is drained and filled"
        ))
    }

    /// Kills a store at a random moment, lets the split advance, and repeats that until its end.
    pub(super) fn split_shards(&mut self) -> Result<String> {
        let to = (2 * self.operator.shards()).min(*SHARDS.end());
        let request = BeginSplitRequest { to, ..Default::default() };
        let begun = self
            .operator
            .repeat("begin a split", async |it| Ok(it.begin_split(request).await?))?;
        let mut left = begun.hand_overs_left;
        let mut kills = 0;
        while left > 0 {
            let victim = self.choose_store();
            sleep_within(SPLIT_KILL_PAUSE_MS, self.random);
            self.servers.kill(victim)?;
            self.servers.start(victim)?;
            kills += 1;
            left = self.operator.repeat("see a split advance", async |client| {
                let progress = client.split_progress().await?;
                ensure!(progress.hand_overs_left < left, "{progress:?}");
                Ok(progress.hand_overs_left)
            })?;
        }
        self.operator.expect_shards(to);
        self.check_refusal(&format!("shard split --to {}", to / 2), "SHARD_COUNT")?;
        Ok(format!("the shards are doubled to {to}, while stores get SIGKILL {kills} times"))
    }

    /// Starts a node on a free host, and waits until it is a member.
    fn add_node(&mut self) -> Result<TestHost> {
        let host = self.servers.free_store_host()?;
        self.servers.add(host)?;
        self.run_command(&format!("node add {} {}", self.servers.node_id(host), host.address()))?;
        self.operator.repeat("see a new node join", async |_| {
            ensure!(self.servers.is_ready(host), "{host} is not ready");
            Ok(())
        })?;
        Ok(host)
    }

    /// Balances the cluster, which has to give replicas to the `empty` nodes.
    fn rebalance(&self, empty: &[TestHost]) -> Result<()> {
        self.run_command(&format!("shard plan --output-file {PLAN_FILE}"))?;
        self.run_command(&format!("shard apply {PLAN_FILE}"))?;
        empty.iter().try_for_each(|host| self.wait_for_shards(*host, |shards| !shards.is_empty()))
    }

    fn move_replica(&self, shard: u32, from: TestHost, to: TestHost) -> Result<()> {
        let from_id = self.servers.node_id(from);
        let to_id = self.servers.node_id(to);
        self.run_command(&format!("shard move {shard} --from {from_id} --to {to_id}"))?;
        self.wait_for_shards(to, |shards| shards.contains(&shard))?;
        self.wait_for_shards(from, |shards| !shards.contains(&shard))
    }

    fn drain_node(&self, host: TestHost) -> Result<()> {
        self.run_command(&format!("node drain {} --wait", self.servers.node_id(host)))?;
        self.wait_for_shards(host, <[u32]>::is_empty)
    }

    /// Removes a drained node, whose process then has to stop cleanly.
    fn remove_node(&mut self, host: TestHost) -> Result<()> {
        self.run_command(&format!("node remove {}", self.servers.node_id(host)))?;
        self.servers.stop(host)?;
        self.servers.remove_store(host)
    }

    /// Waits until no shard moves, and the shards with a replica on the host are as expected.
    fn wait_for_shards(&self, host: TestHost, is_expected: impl Fn(&[u32]) -> bool) -> Result<()> {
        let node_id = self.servers.node_id(host);
        self.operator.repeat("see the effect of a command", async |client| {
            ensure!(client.list_moves().await?.is_empty(), "shards are being moved");
            let placement = client.shard_map().await?.placement;
            ensure!(!placement.is_empty(), "the answering node knows no placement");
            let on_host = placement.iter().filter(|it| it.replica_node_ids.contains(&node_id));
            let shards: Vec<u32> = on_host.map(|it| it.shard).collect();
            ensure!(is_expected(&shards), "{host} has the shards {shards:?}");
            Ok(())
        })
    }
}
