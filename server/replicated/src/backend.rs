//! Passes the calls of `AsyncValues` to the node.

use std::{sync::Arc, time::Duration};

use switchboard_engine::{
    AsyncValueWatch, BackendFuture, Command, Value, ValueBackend, ValueError, ValueKey, ValueReply,
};
use switchboard_node::StoreNode;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::supervisor::RunningNode;

pub(crate) struct NodeBackend {
    pub(crate) running: Arc<RunningNode>,
    /// How far behind a replica may be that answers a read. `None`: only a leader answers.
    pub(crate) age_max: Option<Duration>,
}

impl NodeBackend {
    /// Begins a call. A shutdown waits until the token is dropped.
    fn enter(&self) -> Result<(Arc<StoreNode>, TaskTrackerToken), ValueError> {
        let entered = self.running.node.upgrade().and_then(|node| {
            let in_flight = node.shutdown.hold();
            (!node.shutdown.is_triggered()).then_some((node, in_flight))
        });
        entered.ok_or_else(|| ValueError::Cluster(Box::new(self.running.explain_stop())))
    }
}

impl ValueBackend for NodeBackend {
    fn get_now(&self, key: &ValueKey) -> Option<Option<Value>> {
        self.running.node.upgrade()?.values.read_now(key, self.age_max)
    }

    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.read(&key, self.age_max).await
        })
    }

    fn get_with_ttl(&self, key: ValueKey) -> BackendFuture<'_, Option<(Value, Duration)>> {
        Box::pin(async move {
            let found = match self.get_now(&key) {
                Some(found) => found,
                None => self.get(key.clone()).await?,
            };
            let Some(value) = found else { return Ok(None) };
            let node = self.running.node.upgrade();
            let left = node.and_then(|node| node.values.time_left(&key, &value));
            Ok(Some((value, left.unwrap_or_default())))
        })
    }

    fn get_for_update(&self, key: ValueKey, conflicts: u32) -> BackendFuture<'_, Option<Value>> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.read_for_update(&key, conflicts).await
        })
    }

    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.commit(command).await
        })
    }

    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.scan(&prefix, after, max).await
        })
    }

    fn count(&self, scope: ValueKey) -> BackendFuture<'_, u64> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            Ok(node.values.count_values(scope).await?)
        })
    }

    fn list_namespaces(&self, scope: ValueKey) -> BackendFuture<'_, Vec<Vec<u8>>> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.list_namespaces(&scope).await
        })
    }

    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch> {
        Box::pin(async move {
            let (node, _in_flight) = self.enter()?;
            node.values.watch(&prefix).await
        })
    }
}
