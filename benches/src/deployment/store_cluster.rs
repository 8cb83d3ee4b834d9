//! A cluster of store nodes.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use switchboard_harness::{Failover, TestBinary, TestProcess, measure_failovers, store_addresses};
use tempfile::TempDir;

use super::{BenchReport, bench, pid_list, quiet_binary};
use crate::run::BenchRun;

/// Running store nodes with their data.
pub struct StoreCluster {
    // Fields are dropped in declaration order: the processes must exit before their data is
    // deleted.
    nodes: Vec<TestProcess>,
    data: Vec<TempDir>,
    binary: TestBinary,
    shards: u32,
}

impl StoreCluster {
    /// As a number of shards: as many as the binary chooses.
    pub const DEFAULT_SHARDS: u32 = 0;

    /// Starts a cluster and waits until it is ready.
    pub fn start<const NODES: usize>(run: &BenchRun, shards: u32) -> Result<Self> {
        Self::start_with_settings::<NODES>(run, shards, &[])
    }

    /// Like [`Self::start`], with environment variables for all nodes.
    pub fn start_with_settings<const NODES: usize>(
        run: &BenchRun,
        shards: u32,
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        let binary = quiet_binary(settings)?;
        let mut cluster = Self { nodes: Vec::new(), data: Vec::new(), binary, shards };
        if NODES == 1 {
            let flags = ["--single", "--shards", &shards.to_string()];
            cluster.start_node(run, if shards == 0 { &flags[..1] } else { &flags })?;
            cluster.nodes[0].wait_ready()?;
        } else {
            (0..NODES).try_for_each(|_| cluster.start_node(run, &[]))?;
            cluster.binary.init_cluster(&mut cluster.nodes, shards, &[])?;
        }
        Ok(cluster)
    }

    /// Adds a node, which has no replicas at first.
    pub fn add_node(&mut self, run: &BenchRun) -> Result<()> {
        let store = self.addresses();
        let index = self.nodes.len();
        self.start_node(run, &[])?;
        let node = &mut self.nodes[index];
        let id = node.arg("--node-id");
        let address = node.arg("--listen");
        self.binary.run(["node", "add", &id, &address, "--store", &store])?;
        node.wait_ready().map(drop)
    }

    /// Runs a command of the binary on the cluster. Spaces separate its arguments.
    pub fn run_command(&self, line: &str) -> Result<()> {
        self.binary.run(line.split(' ').chain(["--store", &self.addresses()])).map(drop)
    }

    /// Kills and restarts the node that leads the most shards, `kills` times.
    pub async fn measure_failovers(&mut self, kills: u64) -> Result<Vec<Failover>> {
        measure_failovers(&mut self.nodes, self.shards, kills).await
    }

    /// Returns the node addresses, formatted as the `--store` argument.
    pub fn addresses(&self) -> String {
        store_addresses(&self.nodes)
    }

    /// The addresses at which the nodes speak the Redis protocol. The first node leads shard 0.
    pub fn resp_addresses(&self) -> Result<Vec<SocketAddr>> {
        let list =
            self.binary.run(["shard", "list", "--output=json", "--store", &self.addresses()])?;
        let leader = serde_json::from_str::<serde_json::Value>(&list)?[0]["leader"].as_u64();
        let addresses = self.nodes.iter().map(|node| node.address("store-resp"));
        let mut addresses = addresses.collect::<Result<Vec<_>>>()?;
        addresses.rotate_left(leader.context("shard 0 has no leader")? as usize - 1);
        Ok(addresses)
    }

    /// The process ids of the nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(TestProcess::pid).collect()
    }

    /// Runs `switchboard bench` with these arguments on the cluster.
    pub fn bench(&self, arguments: &[impl AsRef<str>]) -> Result<BenchReport> {
        let store = self.addresses();
        let pids = pid_list(&self.pids());
        let cluster = ["--quiet", "--store", &store, "--pid", &pids];
        let arguments: Vec<&str> = arguments.iter().map(AsRef::as_ref).chain(cluster).collect();
        let report = bench(&arguments, &[])?;
        let is_done = report.number("items_per_s") > 0.0;
        ensure!(is_done, "no items were done: {}", report.0["refused"]);
        Ok(report)
    }

    fn start_node(&mut self, run: &BenchRun, flags: &[&str]) -> Result<()> {
        let id = self.nodes.len() as u64 + 1;
        let data = run.scratch_dir()?;
        self.nodes.push(self.binary.start_store(id, data.path(), flags)?);
        self.data.push(data);
        Ok(())
    }
}
