//! The directories and addresses of a cluster's copies.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use futures::future::join_all;
use switchboard_harness::{TIMEOUT, free_addresses};
use switchboard_replicated::{ClusterError, ClusterOptions, ReplicatedStore};
use switchboard_sdk::{Client, ClientOptions};
use tempfile::TempDir;

pub(crate) const HOUR: Duration = Duration::from_secs(3600);

pub(crate) struct Copies {
    pub(crate) root: TempDir,
    pub(crate) peers: Vec<(u64, SocketAddr)>,
}

impl Copies {
    pub(crate) fn new(count: usize) -> Self {
        switchboard_process::open_files::raise_limit();
        let peers = (1..).zip(free_addresses(count).unwrap()).collect();
        Self { root: tempfile::tempdir().unwrap(), peers }
    }

    pub(crate) fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    pub(crate) fn options(&self, id: u64) -> ClusterOptions {
        self.options_with(id, &self.peers)
    }

    pub(crate) fn options_with(&self, id: u64, peers: &[(u64, SocketAddr)]) -> ClusterOptions {
        ClusterOptions::new(id, self.dir(id), peers.to_vec()).shards(2).start_timeout(TIMEOUT)
    }

    /// The options of a copy that takes itself for the only one.
    pub(crate) fn options_alone(&self, id: u64) -> ClusterOptions {
        self.options_with(id, &[self.peers[id as usize - 1]])
    }

    pub(crate) async fn start<const N: usize>(&self, ids: [u64; N]) -> [ReplicatedStore; N] {
        start_all(ids.map(|id| self.options(id))).await
    }

    pub(crate) fn operator(&self, id: u64) -> Client {
        let address = self.peers[id as usize - 1].1.to_string();
        Client::connect(&[address], ClientOptions::default().with_deadline(TIMEOUT)).unwrap()
    }
}

pub(crate) async fn start_all<const N: usize>(
    options: [ClusterOptions; N],
) -> [ReplicatedStore; N] {
    let started = join_all(options.map(ReplicatedStore::start)).await;
    started.into_iter().collect::<Result<Vec<_>, _>>().unwrap().try_into().unwrap()
}

pub(crate) async fn close_all(stores: impl IntoIterator<Item = ReplicatedStore>) {
    for closed in join_all(stores.into_iter().map(ReplicatedStore::close)).await {
        closed.unwrap();
    }
}

pub(crate) async fn refusal(options: ClusterOptions) -> ClusterError {
    ReplicatedStore::start(options).await.unwrap_err()
}

pub(crate) async fn read(store: &switchboard_replicated::AsyncValues, key: &str) -> Option<String> {
    store.get(key).await.unwrap().map(|value| String::from_utf8(value.to_vec()).unwrap())
}

pub(crate) async fn wait_until(condition: &str, mut is_met: impl AsyncFnMut() -> bool) {
    let met = async {
        while !is_met().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, met).await.expect(condition);
}
