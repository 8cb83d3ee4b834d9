//! The handle of a node.

use std::{fmt, net::SocketAddr, ops::Deref, path::Path, sync::Arc, time::Duration};

use switchboard_admin::backup_file::create_backup;
use switchboard_engine::{
    AsyncValues, Directory,
    internal::{cluster_values, directory_backend::keep_store_alive, with_stale_backend},
};

use crate::{
    BackupFileError, ClusterError, ClusterOptions, backend::NodeBackend, supervisor::RunningNode,
};

/// A store node inside this program. It has all calls of [`AsyncValues`], which must be made on a Tokio
/// runtime. A write returns when a majority of the nodes has it on disk.
///
/// Clones share the node, and so does each [`AsyncValues`] made from it. When the last of them is
/// dropped, the node shuts down in the background.
#[derive(Clone)]
pub struct ReplicatedStore {
    running: Arc<RunningNode>,
    values: AsyncValues,
}

impl ReplicatedStore {
    /// Starts the node on the current runtime, and returns when its cluster serves. The first start
    /// waits for all peers, a later one for a majority.
    ///
    /// # Errors
    /// See [`ClusterError`]. The port and the directory are free again. If the future is dropped
    /// instead, they become free a moment later.
    ///
    /// # Panics
    /// Outside a Tokio runtime with I/O and time.
    pub async fn start(options: ClusterOptions) -> Result<Self, ClusterError> {
        let running = Arc::new(RunningNode::start(options).await?);
        let backend = NodeBackend { running: running.clone(), age_max: None };
        Ok(Self { running, values: cluster_values(Arc::new(backend)) })
    }

    /// The session directory and the offline queue. Like a clone, it shares the node. The program has
    /// every role, so it can revoke and erase too.
    #[must_use]
    pub fn directory(&self) -> Directory {
        keep_store_alive(self.running.client.get().directory(), self.running.clone())
    }

    /// The same values, but `get` answers from this node's replica while that is at most `age_max`
    /// behind its leader. It may then miss the latest writes, also the caller's own. With
    /// [`Duration::MAX`], reads go on without a majority. All other calls are unchanged.
    #[must_use]
    pub fn allow_stale(&self, age_max: Duration) -> AsyncValues {
        let backend = NodeBackend { running: self.running.clone(), age_max: Some(age_max) };
        with_stale_backend(&self.values, Arc::new(backend))
    }

    /// Backs up the whole cluster to a new file, for `switchboard backup restore`. The backup has every
    /// write that returned before this call, and the cluster serves meanwhile.
    ///
    /// # Errors
    /// See [`BackupFileError`]. The file appears only when it is complete.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<(), BackupFileError> {
        back_up(&self.running, file.as_ref()).await
    }

    /// Where this node listens. The command line takes it as `--store`.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.running.address
    }

    /// True while this copy serves requests and follows its leaders closely. Report it to your load
    /// balancer. It stays true through an election, and turns false after some seconds without a majority.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.running.is_ready()
    }

    /// The problems of this copy that need an operator, as `switchboard cluster status` shows them. A
    /// copy that has stopped has the alarm `stopped`.
    #[must_use]
    pub fn alarms(&self) -> Vec<NodeAlarm> {
        let alarms = match self.running.admin.upgrade() {
            Some(admin) => admin.statuses.alarms(),
            None => vec![("stopped", self.running.explain_stop().to_string())],
        };
        alarms.into_iter().map(|(name, text)| NodeAlarm { name, text }).collect()
    }

    /// Waits until the node has stopped. The program should then end, or start the store again.
    ///
    /// # Errors
    /// Why the node has stopped by itself, such as a failed disk. Otherwise those of [`Self::close`].
    pub async fn stopped(&self) -> Result<(), ClusterError> {
        self.running.stopped().await
    }

    /// Closes its gateways, hands the leadership of its shards to other nodes, finishes the calls on values
    /// in flight, and frees the port and the directory. Later calls on clones fail.
    ///
    /// # Errors
    /// If the node has failed before, if its log cannot be synced, or if calls were cut off after 10 s.
    pub async fn close(self) -> Result<(), ClusterError> {
        self.running.close().await
    }
}

/// A problem that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeAlarm {
    /// A fixed word, such as `memory` or `clock`.
    pub name: &'static str,
    /// What is wrong, and what to do.
    pub text: String,
}

impl Deref for ReplicatedStore {
    type Target = AsyncValues;

    fn deref(&self) -> &AsyncValues {
        &self.values
    }
}

impl From<ReplicatedStore> for AsyncValues {
    fn from(store: ReplicatedStore) -> Self {
        store.values
    }
}

impl From<ReplicatedStore> for Directory {
    fn from(store: ReplicatedStore) -> Self {
        store.directory()
    }
}

impl fmt::Debug for ReplicatedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReplicatedStore({})", self.address())
    }
}

/// The backup is cancelled when the node stops, so that it does not keep the directory open.
async fn back_up(running: &RunningNode, file: &Path) -> Result<(), BackupFileError> {
    let stopped = || BackupFileError::Cluster { reason: running.explain_stop().to_string() };
    let admin = running.admin.upgrade().ok_or_else(stopped)?;
    let shutdown = running.node.upgrade().ok_or_else(stopped)?.shutdown.token();
    let created = shutdown.run_until_cancelled(create_backup(&*admin, file)).await;
    created.ok_or_else(stopped)??;
    admin.record_backup("the program of this node", false);
    Ok(())
}
