//! What an operator does: installs the system, repeats steps that fail, and checks its health.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use switchboard_api::v1::compare_replicas_response::Outcome;
use switchboard_api::v1::register_request::Kind;
use switchboard_sdk::{Client, ClientOptions};
use tokio::runtime::Handle;

use super::host::{REPLICAS, TestCell, TestHost};
use super::servers::{RecoveryFailure, ServerSet};
use crate::limits::{POLL_INTERVAL, RECOVERY_TIMEOUT};
use crate::results::{Guarantee, SeedJournal};

/// A client of the store for threads outside the runtime.
pub(crate) struct ClusterOperator {
    pub(crate) client: Client,
    pub(crate) runtime: Handle,
    shards: AtomicU32,
}

impl ClusterOperator {
    /// Starts three stores, the chat processes and the gateways, and waits until they are healthy.
    pub(crate) fn install(servers: &mut ServerSet, shards: u32, runtime: &Handle) -> Result<Self> {
        servers.create_cluster(TestCell::First, shards)?;
        for host in TestHost::CHATS.into_iter().chain(TestHost::GATEWAYS) {
            servers.add(host)?;
        }
        let _runtime = runtime.enter();
        let addresses = TestHost::STORES.map(TestHost::address);
        let client = Client::connect(&addresses, ClientOptions::default())?;
        let operator = Self { client, runtime: runtime.clone(), shards: shards.into() };
        operator.wait_until_healthy(servers)?;
        Ok(operator)
    }

    /// Must be called within the runtime.
    pub(crate) fn client_of(&self, cell: TestCell) -> Result<Client> {
        if cell == TestCell::First {
            return Ok(self.client.clone());
        }
        Ok(Client::connect(&cell.first_stores().map(TestHost::address), ClientOptions::default())?)
    }

    /// The number of shards that a healthy cluster has.
    pub(crate) fn shards(&self) -> u32 {
        self.shards.load(Ordering::Relaxed)
    }

    pub(crate) fn expect_shards(&self, shards: u32) {
        self.shards.store(shards, Ordering::Relaxed);
    }

    /// Repeats a step until it succeeds. Fails with its last error after `RECOVERY_TIMEOUT`.
    pub(crate) fn repeat<T>(
        &self,
        goal: &str,
        mut step: impl AsyncFnMut(&Client) -> Result<T>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let result = self.runtime.block_on(step(&self.client));
            if result.is_ok() || started.elapsed() >= RECOVERY_TIMEOUT {
                let failure = || RecoveryFailure(format!("cannot {goal} in {RECOVERY_TIMEOUT:?}"));
                return result.with_context(failure);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Compares the replicas of each shard. Under traffic, they may never be at the same index;
    /// after it, each comparison needs a result.
    pub(crate) fn check_replicas(
        &self,
        cell: TestCell,
        journal: &SeedJournal,
        has_traffic_ended: bool,
    ) -> Result<()> {
        let shards = self.repeat("compare the replicas", async |_| {
            let shards = self.client_of(cell)?.compare_replicas(Vec::new()).await?;
            let unknown = shards.iter().find(|shard| shard.outcome() == Outcome::Unknown);
            ensure!(!has_traffic_ended || unknown.is_none(), "no result: {unknown:?}");
            Ok(shards)
        })?;
        for shard in shards {
            match shard.outcome() {
                Outcome::Unknown => journal.count("comparisons of replicas without a result", 1),
                outcome => {
                    journal.check(Guarantee::ReplicasAgree, outcome == Outcome::Equal, || {
                        format!(
                            "the replicas of shard {} differ: {:?}",
                            shard.shard, shard.replicas
                        )
                    })
                }
            }
        }
        Ok(())
    }

    /// Waits until all servers are ready and registered, and all replicas have caught up. Fails at
    /// once if a process has exited.
    pub(crate) fn wait_until_healthy(&self, servers: &mut ServerSet) -> Result<()> {
        // Each replica has to reach the index that its shard had at the first answer.
        let mut goals = Vec::new();
        self.repeat("get a healthy cluster", async |client| {
            if let Err(exit) = servers.check_readiness()? {
                return Ok(Err(exit));
            }
            check_nodes(client).await?;
            check_shards(client, self.shards(), &mut goals).await?;
            check_registrations(client).await.map(Ok)
        })?
    }
}

/// Fails unless the cluster has three nodes that answer and vote, and no replica is being moved.
pub(crate) async fn check_nodes(client: &Client) -> Result<()> {
    let nodes = client.list_nodes().await?;
    ensure!(nodes.len() == REPLICAS, "the cluster has {} nodes", nodes.len());
    for node in nodes {
        let id = node.node.map_or(0, |node| node.node_id);
        ensure!(node.status.is_some(), "node {id} does not answer");
        ensure!(node.meta_voter && !node.returning, "node {id} does not vote");
    }
    ensure!(client.list_moves().await?.is_empty(), "shards are being moved");
    Ok(())
}

async fn check_shards(client: &Client, count: u32, goals: &mut Vec<u64>) -> Result<()> {
    let shards = client.list_shards().await?;
    ensure!(shards.len() == count as usize, "the cluster lists {} shards", shards.len());
    if goals.is_empty() {
        let applied = shards.iter().map(|it| it.replicas.iter().map(|it| it.applied_index).max());
        goals.extend(applied.map(Option::unwrap_or_default));
    }
    for (shard, goal) in shards.iter().zip(goals) {
        ensure!(shard.leader_node_id != 0, "shard {} has no leader", shard.shard);
        let current = shard.replicas.iter().filter(|it| it.reachable && it.applied_index >= *goal);
        ensure!(current.count() == REPLICAS, "a replica is missing or behind: {shard:?}");
    }
    Ok(())
}

async fn check_registrations(client: &Client) -> Result<()> {
    for (kind, hosts) in [(Kind::Chat, TestHost::CHATS), (Kind::Gateway, TestHost::GATEWAYS)] {
        let live = client.list_gateways(kind, false).await?;
        for name in hosts.map(|host| host.to_string()) {
            ensure!(live.iter().any(|it| it.name == name), "{name} is not registered");
        }
    }
    Ok(())
}
