//! Passes the calls of `AsyncValues` to the node.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_engine::{
    AsyncValueWatch, ExpiredValue, ExpiryReceipt, Value, ValueError,
    internal::{
        BackendFuture, Command, TakeRequest, ValueBackend, ValueKey, ValueReply, unknown_outcome,
    },
};
use switchboard_node::{CallTimer, RequestTarget, StoreNode};

use crate::{ClusterError, supervisor::RunningNode};

pub(crate) struct NodeBackend {
    pub(crate) running: Arc<RunningNode>,
    /// How far behind a replica may be that answers a read. `None`: only a leader answers.
    pub(crate) age_max: Option<Duration>,
}

impl NodeBackend {
    fn read<'a, T, F>(
        &'a self,
        read: impl FnOnce(Arc<StoreNode>) -> F + Send + 'a,
    ) -> BackendFuture<'a, T>
    where
        F: Future<Output = Result<T, ValueError>> + Send,
    {
        self.call(refuse, read)
    }

    /// A shutdown waits for the call. But the node's runtime may end while another runtime makes the
    /// call, which then gets the error of `cut_off`.
    fn call<'a, T, F>(
        &'a self,
        cut_off: fn(ClusterError) -> ValueError,
        call: impl FnOnce(Arc<StoreNode>) -> F + Send + 'a,
    ) -> BackendFuture<'a, T>
    where
        F: Future<Output = Result<T, ValueError>> + Send,
    {
        Box::pin(async move {
            let stopped = || refuse(self.running.explain_stop());
            let node = self.running.node.upgrade().ok_or_else(stopped)?;
            let _in_flight = node.shutdown.hold();
            if node.shutdown.is_triggered() {
                return Err(stopped());
            }
            tokio::select! {
                biased;
                result = call(node) => result,
                _ = self.running.stopped() => Err(cut_off(self.running.explain_stop())),
            }
        })
    }
}

fn refuse(cause: ClusterError) -> ValueError {
    ValueError::Cluster(Box::new(cause))
}

#[expect(clippy::needless_pass_by_value, reason = "it has the signature of `refuse`")]
fn leave_unknown(cause: ClusterError) -> ValueError {
    unknown_outcome(cause.to_string())
}

fn begin_read<'a>(node: &'a StoreNode, key: &ValueKey) -> CallTimer<'a> {
    node.load.begin_call("Get", None, std::slice::from_ref(key), |key| RequestTarget::value(key))
}

impl ValueBackend for NodeBackend {
    fn get_now(&self, key: &ValueKey) -> Option<Option<Value>> {
        let node = self.running.node.upgrade()?;
        let found = node.values.read_now(key, self.age_max)?;
        node.load.sample(None, std::slice::from_ref(key), |key| RequestTarget::value(key));
        Some(found)
    }

    fn get(&self, key: ValueKey) -> BackendFuture<'_, Option<Value>> {
        self.read(move |node| async move {
            let _timer = begin_read(&node, &key);
            node.values.read(&key, self.age_max).await
        })
    }

    fn get_with_ttl(&self, key: ValueKey) -> BackendFuture<'_, Option<(Value, Duration)>> {
        Box::pin(async move {
            // Only a leader answers, because a stale replica may still have a deleted session.
            let strict = Self { running: self.running.clone(), age_max: None };
            let found = match strict.get_now(&key) {
                Some(found) => found,
                None => strict.get(key.clone()).await?,
            };
            let Some(value) = found else { return Ok(None) };
            let node = self.running.node.upgrade();
            let left = node.and_then(|node| node.values.time_left(&key, &value));
            Ok(Some((value, left.unwrap_or_default())))
        })
    }

    fn get_for_update(&self, key: ValueKey, conflicts: u32) -> BackendFuture<'_, Option<Value>> {
        self.read(move |node| async move {
            let _timer = begin_read(&node, &key);
            node.values.read_for_update(&key, conflicts).await
        })
    }

    fn write(&self, command: Command) -> BackendFuture<'_, ValueReply> {
        let cut_off = |cause: ClusterError| unknown_outcome(cause.to_string());
        self.call(cut_off, move |node| async move {
            let writes = command.value_writes();
            let _timer =
                node.load.begin_call("Write", None, writes, |it| RequestTarget::value(&it.key));
            node.values.commit(command).await
        })
    }

    fn scan(
        &self,
        prefix: ValueKey,
        after: Option<Vec<u8>>,
        max: usize,
    ) -> BackendFuture<'_, Vec<Value>> {
        self.read(move |node| async move { node.values.scan(&prefix, after, max).await })
    }

    fn count(&self, scope: ValueKey) -> BackendFuture<'_, u64> {
        self.read(move |node| async move { Ok(node.values.count_values(scope).await?) })
    }

    fn list_namespaces(&self, scope: ValueKey) -> BackendFuture<'_, Vec<Vec<u8>>> {
        self.read(move |node| async move { node.values.list_namespaces(&scope).await })
    }

    fn set_expiry_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
    ) -> BackendFuture<'_, ()> {
        self.call(leave_unknown, move |node| async move {
            node.expiries.set_rule(namespace, lifetime).await
        })
    }

    fn take_expired(&self, request: TakeRequest) -> BackendFuture<'_, Vec<ExpiredValue>> {
        self.read(move |node| async move { node.expiries.take_values(&request).await })
    }

    fn ack_expired(&self, namespace: Bytes, receipts: Vec<ExpiryReceipt>) -> BackendFuture<'_, ()> {
        self.call(leave_unknown, move |node| async move {
            node.expiries.ack_receipts(namespace, receipts).await
        })
    }

    fn watch(&self, prefix: ValueKey) -> BackendFuture<'_, AsyncValueWatch> {
        self.read(move |node| async move { node.values.watch(&prefix).await })
    }
}
