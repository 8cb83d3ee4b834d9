//! A cluster on loopback, beside the one with the traffic. It is for accidents that lose data on
//! purpose, or that need another number of nodes.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use switchboard_harness::{ErrorOutput, TestBinary, TestProcess, store_addresses};

use super::{RecoveryFailure, ServerSet, StoreDisk, TestHost};
use crate::limits::SIDE_SHARDS;

/// All side clusters share this disk.
pub(crate) const SIDE_DISK: StoreDisk = StoreDisk(TestHost::Clients);

/// The stores of a side cluster. A node's id is its index plus one.
pub(crate) struct SideCluster {
    /// Also the name as a cell.
    pub(crate) name: &'static str,
    pub(crate) nodes: Vec<TestProcess>,
    size: usize,
    binary: TestBinary,
    /// How often the cluster was restored. Each restore has a directory of its own.
    restores: usize,
    logs: Vec<PathBuf>,
}

impl SideCluster {
    /// Starts a new cluster. All its nodes have the wall clock with the name `clock`.
    pub(crate) fn create(
        servers: &ServerSet,
        name: &'static str,
        size: usize,
        clock: Option<&str>,
    ) -> Result<Self> {
        let mut binary = servers.binary();
        binary = binary.with_variables([("SWITCHBOARD_SEGMENT_BYTES", "4194304")]);
        if let Some(clock) = clock {
            binary = binary.with_wrapper(["env"]).with_wrapper(servers.clocks.variables_of(clock));
        }
        let logs = (1..=size).map(|id| servers.logs.path(format!("side-{name}-{id}"))).collect();
        let mut cluster = Self { name, nodes: Vec::new(), size, binary, restores: 0, logs };
        cluster.start_at_new_addresses()?;
        if size > 1 {
            cluster.binary.init_cluster(&mut cluster.nodes, SIDE_SHARDS, &[])?;
        }
        cluster.wait_ready().map(|()| cluster)
    }

    /// Restores a backup of this cluster as one node at a new address.
    pub(crate) fn restore(&self, backup: &str) -> Result<Self> {
        let binary = self.binary.clone();
        let logs = self.logs.clone();
        let restores = self.restores + 1;
        let mut copy = Self { name: self.name, nodes: Vec::new(), size: 1, binary, restores, logs };
        copy.binary.run(["backup", "restore", backup, "--data", &copy.data_dir(0)])?;
        copy.start_at_new_addresses()?;
        copy.wait_ready().map(|()| copy)
    }

    pub(crate) fn data_dir(&self, node: usize) -> String {
        format!("{}-{}-{}-{}", SIDE_DISK.data_dir(), self.name, self.restores, node + 1)
    }

    /// The value of `--store`.
    pub(crate) fn addresses(&self) -> String {
        store_addresses(&self.nodes)
    }

    fn binary_of(&self, node: usize) -> TestBinary {
        self.binary.clone().with_errors(ErrorOutput::File(self.logs[node].clone()))
    }

    /// Kills the nodes if they run, and starts them on their disks.
    pub(crate) fn start_at_new_addresses(&mut self) -> Result<()> {
        self.kill()?;
        let flags = ["--single", "--shards", &SIDE_SHARDS.to_string()];
        let flags = if self.size == 1 { &flags[..] } else { &[] };
        let start = |node| {
            let data = self.data_dir(node);
            self.binary_of(node).start_store(node as u64 + 1, Path::new(&data), flags)
        };
        self.nodes = (0..self.size).map(start).collect::<Result<_>>()?;
        Ok(())
    }

    /// Kills a node, and starts it at the same address with an empty directory.
    pub(crate) fn start_on_empty_disk(&mut self, node: usize, flags: &[&str]) -> Result<()> {
        self.nodes[node].kill()?;
        std::fs::remove_dir_all(self.data_dir(node))?;
        let kept = ["--node-id", "--data", "--listen", "--http"];
        let kept = kept.map(|flag| (flag, self.nodes[node].arg(flag)));
        let kept = kept.iter().flat_map(|(flag, value)| [*flag, value.as_str()]);
        let arguments = ["store"].into_iter().chain(kept).chain(flags.iter().copied());
        self.nodes[node] = self.binary_of(node).start(arguments)?;
        Ok(())
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(TestProcess::kill)
    }

    pub(crate) fn respawn(&mut self) -> Result<()> {
        self.nodes.iter_mut().try_for_each(TestProcess::respawn)
    }

    pub(crate) fn wait_ready(&mut self) -> Result<()> {
        let ready = self.nodes.iter_mut().try_for_each(|node| node.wait_ready().map(drop));
        ready.map_err(|error| anyhow!(RecoveryFailure(format!("{error:#}"))))
    }

    pub(crate) fn ensure_running(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            ensure!(node.is_running(), RecoveryFailure(format!("{node} has exited by itself")));
        }
        Ok(())
    }
}
