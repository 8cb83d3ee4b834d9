//! Counts what reconciliation costs, with a real store and connections without sockets.

use switchboard_api::v1::{
    BeginSplitRequest, DeviceRef, claim_request, enqueue_request, register_request::Kind,
};
use switchboard_sdk::{Load, Registration};
use switchboard_store::StoreServer;

use super::*;
use crate::gateway::tests::start_store;

struct TestGateway {
    reconciler: Reconciler,
    client: Client,
    lease: Lease,
    handles: Vec<Arc<ConnectionHandle>>,
    messages: u8,
    store: StoreServer,
    _guards: (Registration, tempfile::TempDir),
}

impl TestGateway {
    async fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let (store, client) = start_store(data.path()).await;
        let registration =
            Registration::start(client.clone(), "gateway", "none", Kind::Gateway, Load::default)
                .unwrap();
        let lease = *registration.lease().wait_for(Lease::is_held).await.unwrap();
        let reconciler =
            Reconciler::new(client.clone(), Arc::default(), Arc::new(GatewayMetrics::new()));
        Self {
            reconciler,
            client,
            lease,
            handles: Vec::new(),
            messages: 0,
            store,
            _guards: (registration, data),
        }
    }

    async fn connect(&mut self, users: std::ops::Range<usize>) {
        let Lease { gateway_id, incarnation, .. } = self.lease;
        let devices = users.map(|n| DeviceRef { user: format!("user-{n}").into(), device: 1 });
        let new: Vec<_> =
            devices.map(|it| self.reconciler.connections.register(&it, incarnation)).collect();
        let items = new.iter().map(|it| claim_request::Item {
            device: Some(it.device_ref()),
            connection_id: it.connection_id,
            ..<_>::default()
        });
        let results = self.client.claim(gateway_id, incarnation, items.collect()).await.unwrap();
        new.iter().zip(results).for_each(|(handle, result)| handle.set_epoch(result.epoch));
        self.handles.extend(new);
    }

    async fn enqueue_without_push(&mut self, connection: usize) {
        self.messages += 1;
        let to = Some(self.handles[connection].device_ref());
        let message_id = vec![self.messages; 16].into();
        let item = enqueue_request::Item { from: to.clone(), to, message_id, ..<_>::default() };
        assert_eq!(self.client.enqueue(vec![item]).await.unwrap()[0].stored.len(), 1);
    }

    /// Returns the changes, the mailboxes, and the connections that were told to fetch.
    async fn reconcile(&mut self) -> (usize, usize, Vec<usize>) {
        let cost = self.reconciler.reconcile(self.lease).await;
        let mut behind = Vec::new();
        for (index, handle) in self.handles.iter().enumerate() {
            if let tail @ 1.. = handle.take_events().tail {
                handle.set_delivered_up_to(tail);
                behind.push(index);
            }
        }
        (cost.changes, cost.mailboxes, behind)
    }
}

#[tokio::test]
async fn ten_times_the_idle_connections_cost_the_same() {
    let mut gateway = TestGateway::start().await;
    gateway.connect(0..100).await;
    assert_eq!(gateway.reconcile().await, (0, 100, vec![]), "the first run has no cursor");
    for connections in [100, 1_000] {
        gateway.connect(100..connections).await;
        assert_eq!(gateway.reconcile().await, (0, 0, vec![]));
        for connection in [3, 7, 7, connections - 1] {
            gateway.enqueue_without_push(connection).await;
        }
        assert_eq!(gateway.reconcile().await, (3, 0, vec![3, 7, connections - 1]));
    }
    gateway.store.shutdown().await;
}

#[tokio::test]
async fn no_message_is_missed_after_a_lost_response_an_ended_session_or_a_split() {
    let mut gateway = TestGateway::start().await;
    gateway.connect(0..20).await;
    gateway.reconcile().await;

    // A cursor that the node does not know, as after a change of the leader.
    gateway.enqueue_without_push(1).await;
    let cursors = gateway.reconciler.cursors.clone();
    gateway.reconcile().await;
    gateway.handles[1].set_delivered_up_to(0);
    gateway.reconciler.cursors = cursors;
    assert_eq!(gateway.reconcile().await, (0, 20, vec![1]));

    gateway.client.release(vec![gateway.handles[2].release_item()]).await.unwrap();
    assert_eq!(gateway.reconcile().await, (1, 1, vec![]));
    gateway.enqueue_without_push(2).await;
    assert_eq!(gateway.reconcile().await, (0, 1, vec![2]));
    gateway.reconciler.connections.remove(gateway.handles[2].connection_id);
    assert_eq!(gateway.reconcile().await, (0, 0, vec![]));

    gateway.enqueue_without_push(3).await;
    gateway.client.begin_split(BeginSplitRequest { to: 4, ..Default::default() }).await.unwrap();
    let mut shard_map = gateway.client.watch_shard_map();
    shard_map.wait_for(|map| map.as_ref().is_some_and(|it| it.shards == 4)).await.unwrap();
    while gateway.client.split_progress().await.unwrap().hand_overs_left > 0 {
        sleep(Duration::from_millis(20)).await;
    }
    gateway.enqueue_without_push(4).await;
    assert_eq!(gateway.reconcile().await, (0, 19, vec![3, 4]));
    gateway.enqueue_without_push(5).await;
    assert_eq!(gateway.reconcile().await, (1, 0, vec![5]));
    gateway.store.shutdown().await;
}

#[tokio::test]
async fn a_run_that_the_store_does_not_answer_is_to_be_repeated() {
    let mut gateway = TestGateway::start().await;
    gateway.connect(0..5).await;
    assert_eq!(gateway.reconciler.reconcile(gateway.lease).await.unanswered, 0);
    gateway.store.shutdown().await;
    tokio::time::pause();
    assert_eq!(gateway.reconciler.reconcile(gateway.lease).await.unanswered, 5);
}
