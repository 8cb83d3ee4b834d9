//! A cluster that a story runs for itself, beside the one that the faults hit.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use anyhow::{Context as _, Result};
use switchboard_campaign::checks::RECOVERY_TIMEOUT;
use switchboard_engine::Expiry;
use switchboard_sdk::{Client, ClientOptions};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::cluster::{configure_node, list_addresses, run_node, start_runtime};
use crate::disk::NodeDisk;
use crate::host::{Host, Port};
use crate::kernel::with_kernel;

/// Each cluster keeps its name under this key.
const NAME_KEY: &str = "cluster";
const READ_TIMEOUT: Duration = Duration::from_millis(500);
const READ_PAUSE: Duration = Duration::from_millis(100);

/// Dropping this value kills the nodes.
pub(super) struct SideCluster {
    pub(super) name: &'static str,
    system_root: &'static str,
    disks: BTreeMap<Host, NodeDisk>,
    running: BTreeMap<Host, JoinHandle<Result<()>>>,
}

impl SideCluster {
    /// Founds a cluster on empty disks, and returns when it serves.
    pub(super) async fn found(name: &'static str, hosts: &[Host]) -> Result<Self> {
        Self::found_on("/", name, hosts).await
    }

    /// Like [`Self::found`], on machines whose memory is described below `system_root`.
    pub(super) async fn found_on(
        system_root: &'static str,
        name: &'static str,
        hosts: &[Host],
    ) -> Result<Self> {
        let disks = hosts.iter().map(|host| (*host, NodeDisk::new())).collect();
        let mut cluster = Self { name, system_root, disks, running: BTreeMap::new() };
        cluster.start(hosts);
        let values = connect_to(hosts).values();
        let write_name = async {
            while values.put(NAME_KEY, name, Expiry::Never).await.is_err() {
                sleep(READ_PAUSE).await;
            }
        };
        timeout(RECOVERY_TIMEOUT, write_name).await.context("a new cluster does not serve")?;
        Ok(cluster)
    }

    pub(super) fn start(&mut self, hosts: &[Host]) {
        let founders = Vec::from_iter(self.disks.keys().copied());
        for &host in hosts {
            let config = configure_node(host, &founders, 1);
            let node = run_node(config, self.disks[&host].clone(), self.system_root, pending());
            self.running.insert(host, start_runtime(host).spawn(node));
        }
    }

    pub(super) fn kill(&mut self, hosts: &[Host]) {
        for host in hosts {
            if self.running.remove(host).is_some() {
                with_kernel(|kernel| kernel.kill(*host));
                self.disks[host].files.kill();
            }
        }
    }

    /// Waits until the node has stopped by itself.
    pub(super) async fn wait_for_exit(&mut self, host: Host) -> Result<()> {
        let node = self.running.get_mut(&host).context("the node does not run")?;
        let _exit = timeout(RECOVERY_TIMEOUT, node).await.context("the node does not exit")?;
        self.kill(&[host]);
        Ok(())
    }

    /// Waits until a new client reads from this cluster.
    pub(super) async fn wait_for_service(&self) -> Result<()> {
        let client = connect_to(&Vec::from_iter(self.running.keys().copied()));
        let is_reached = self.is_reached_within(RECOVERY_TIMEOUT, &client).await;
        is_reached.then_some(()).context("a cluster with a majority does not serve")
    }

    /// Reads until an answer comes from this cluster, or until the time is over.
    pub(super) async fn is_reached_within(&self, time_max: Duration, client: &Client) -> bool {
        let values = client.values();
        let read_name = async {
            loop {
                if let Ok(Ok(Some(name))) = timeout(READ_TIMEOUT, values.get(NAME_KEY)).await
                    && name.as_ref() == self.name.as_bytes()
                {
                    return;
                }
                sleep(READ_PAUSE).await;
            }
        };
        timeout(time_max, read_name).await.is_ok()
    }
}

impl Drop for SideCluster {
    fn drop(&mut self) {
        self.kill(&Vec::from_iter(self.running.keys().copied()));
    }
}

pub(super) fn connect_to(hosts: &[Host]) -> Client {
    let addresses = list_addresses(hosts, Port::Grpc);
    Client::connect(&addresses, ClientOptions::default()).expect("the addresses are valid")
}
