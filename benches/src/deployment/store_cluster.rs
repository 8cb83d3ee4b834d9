//! A cluster of store nodes.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use switchboard_loadgen::process::{SwitchboardProcess, free_addresses};
use tempfile::TempDir;

use super::{
    ANY_PORT, BenchReport, READY_TIMEOUT, bench, pid_list, run_operator_command, start_server,
};
use crate::run::BenchRun;

/// Listeners of a store: gRPC and HTTP.
const LISTENERS: usize = 2;

/// Running store nodes with their data.
pub struct StoreCluster {
    // Fields are dropped in declaration order: the processes must exit before their data is
    // deleted.
    nodes: Vec<SwitchboardProcess>,
    addresses: Vec<SocketAddr>,
    data: Vec<TempDir>,
}

impl StoreCluster {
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
        let mut cluster = Self { nodes: Vec::new(), addresses: Vec::new(), data: Vec::new() };
        let shards = shards.to_string();
        let single = ["--single", "--shards", &shards];
        let arguments = if NODES == 1 { &single[..] } else { &[] };
        for address in free_addresses(NODES)? {
            cluster.start_new_node(run, address, arguments, settings)?;
        }
        if NODES > 1 {
            let peers = (1..).zip(&cluster.addresses);
            let peers = peers.map(|(id, address): (u32, _)| format!("{id}={address}"));
            let peers = peers.collect::<Vec<_>>().join(",");
            let first = cluster.addresses[0].to_string();
            let store = ["--store", &first, "--peers", &peers, "--shards", &shards];
            run_operator_command(&[&["cluster", "init"][..], &store].concat())?;
        }
        cluster.nodes.iter_mut().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        Ok(cluster)
    }

    /// Adds a node, which has no replicas at first.
    pub fn add_node(&mut self, run: &BenchRun) -> Result<()> {
        let addresses = self.addresses();
        let address = free_addresses(1)?[0];
        self.start_new_node(run, address, &[], &[])?;
        let (id, address) = (self.nodes.len().to_string(), address.to_string());
        run_operator_command(&["node", "add", &id, &address, "--store", &addresses])?;
        let node = self.nodes.last_mut().context("a node was started")?;
        Ok(node.wait_ready(READY_TIMEOUT)?)
    }

    /// Moves a replica between nodes and waits until the move is complete.
    pub fn move_replica(&self, shard: u32, from: u64, to: u64) -> Result<()> {
        let [shard, from, to] = [shard.to_string(), from.to_string(), to.to_string()];
        let store = self.addresses();
        run_operator_command(&[
            "shard", "move", &shard, "--from", &from, "--to", &to, "--store", &store,
        ])
    }

    /// Kills a node. Ids count from 1.
    pub fn kill(&mut self, id: u64) -> Result<()> {
        self.nodes[node_index(id)?].process_mut().kill()?;
        Ok(())
    }

    /// Starts a killed node at its old address and waits until it is ready.
    pub fn restart(&mut self, id: u64) -> Result<()> {
        let index = node_index(id)?;
        let data = self.data[index].path().display().to_string();
        self.nodes[index] = start_node(id, self.addresses[index], &data, &[], &[])?;
        Ok(self.nodes[index].wait_ready(READY_TIMEOUT)?)
    }

    /// Returns the node addresses, formatted as the `--store` argument.
    pub fn addresses(&self) -> String {
        self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// The address at which the first node speaks the Redis protocol.
    pub fn resp_address(&self) -> Result<SocketAddr> {
        super::listener_address(&self.nodes[0], "store-resp")
    }

    /// The process ids of the nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process().pid()).collect()
    }

    /// Runs `switchboard bench` with these arguments on the cluster.
    pub fn bench(&self, arguments: &[impl AsRef<str>]) -> Result<BenchReport> {
        let (store, pids) = (self.addresses(), pid_list(&self.pids()));
        let cluster = ["--quiet", "--store", &store, "--pid", &pids];
        let arguments: Vec<&str> = arguments.iter().map(AsRef::as_ref).chain(cluster).collect();
        let report = bench(&arguments, &[])?;
        let is_done = report.number("items_per_s") > 0.0;
        ensure!(is_done, "no items were done: {}", report.0["refused"]);
        Ok(report)
    }

    fn start_new_node(
        &mut self,
        run: &BenchRun,
        address: SocketAddr,
        arguments: &[&str],
        settings: &[(&str, &str)],
    ) -> Result<()> {
        let (id, data) = (self.nodes.len() as u64 + 1, run.scratch_dir()?);
        let path = data.path().display().to_string();
        self.nodes.push(start_node(id, address, &path, arguments, settings)?);
        self.addresses.push(address);
        self.data.push(data);
        Ok(())
    }
}

fn node_index(id: u64) -> Result<usize> {
    usize::try_from(id)?.checked_sub(1).context("node ids count from 1")
}

/// Starts a node and waits until it listens.
fn start_node(
    id: u64,
    address: SocketAddr,
    data: &str,
    arguments: &[&str],
    settings: &[(&str, &str)],
) -> Result<SwitchboardProcess> {
    let (id, address) = (id.to_string(), address.to_string());
    let store = ["store", "--node-id", &id, "--data", data, "--listen", &address];
    let mut node =
        start_server(&[&store[..], &["--http", ANY_PORT], arguments].concat(), settings)?;
    node.wait_listening(LISTENERS, READY_TIMEOUT)?;
    Ok(node)
}
