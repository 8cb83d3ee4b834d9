//! Builds the parts of a node, and starts their tasks.

use std::{
    sync::{Arc, OnceLock},
    time::Instant,
};

use switchboard_api::v1::forwarded_call::Call;
use switchboard_engine::internal::MachineMemory;
use switchboard_raft::Node;
use switchboard_service::{Shutdown, budget::ClientBudget};

use crate::{
    cluster::{
        client_news::ClientNews,
        forwarding::{Forwarder, RpcTable},
        holding::CallHolder,
        leaders::Leaders,
        memory_watch::MemoryWatch,
        peers::PeerNodes,
        replicas::Replicas,
        rules,
        shard_map::ShardMap,
        watches::Watches,
    },
    expiries::NodeExpiries,
    health::NodeHealth,
    history::ClusterHistory,
    load::LoadMonitor,
    values::NodeValues,
};

/// The parts of one node. The API passes each request to one of them; no part knows this type.
pub struct StoreNode {
    pub peers: Arc<PeerNodes>,
    pub replicas: Arc<Replicas>,
    pub leaders: Arc<Leaders>,
    pub forwarder: Arc<Forwarder>,
    pub watches: Arc<Watches>,
    pub values: Arc<NodeValues>,
    pub expiries: Arc<NodeExpiries>,
    pub(crate) memory: Arc<MemoryWatch>,
    pub budget: Arc<ClientBudget>,
    pub health: Arc<NodeHealth>,
    pub history: Arc<ClusterHistory>,
    pub load: Arc<LoadMonitor>,
    pub client_news: Arc<ClientNews>,
    pub(crate) shard_map: Arc<ShardMap>,
    /// Ends the tasks and calls of all parts.
    pub shutdown: Shutdown,
    pub started_at: Instant,
    further_tables: OnceLock<Vec<Arc<dyn RpcTable>>>,
}

impl StoreNode {
    /// `value_memory_bytes_max` is the limit for the values of all shards together. With 0, the limit
    /// follows the memory of the nodes.
    pub fn start(
        raft: Node,
        peers: Arc<PeerNodes>,
        machine: MachineMemory,
        value_memory_bytes_max: u64,
    ) -> Arc<Self> {
        let shutdown = Shutdown::with_alarm_of(&raft.options().tasks);
        let replicas = Replicas::new(&peers, raft);
        let leaders = Leaders::new(&replicas, &peers);
        let shard_map = ShardMap::new(&replicas, &leaders, &shutdown);
        let memory = MemoryWatch::new(&replicas, &peers, machine, value_memory_bytes_max);
        let budget = memory.client_budget.clone();
        let watches = Watches::new(&replicas, &peers, &leaders, &memory, &shutdown);
        let holder = CallHolder::new(&replicas, &leaders);
        let client_news = ClientNews::start(&replicas, &peers, &leaders, &shutdown);
        let values =
            NodeValues::new(&replicas, &peers, &leaders, &holder, &watches, &memory, &client_news);
        let expiries = NodeExpiries::new(
            &replicas,
            &peers,
            &leaders,
            &holder,
            &watches.limits,
            &budget,
            &shutdown,
        );
        let health = NodeHealth::new(&replicas, &peers, &leaders, &holder);
        let load = LoadMonitor::new(&replicas, &peers);

        let tasks = shutdown.background();
        tasks.start("service_state", health.clone(), NodeHealth::judge_service);
        tasks.start("client_memory", budget.clone(), ClientBudget::enforce);
        tasks.start("memory", memory.clone(), MemoryWatch::run);
        tasks.start("rules", replicas.clone(), rules::keep_up_to_date);
        tasks.start("leaders", leaders.clone(), Leaders::poll_leaders);
        tasks.start("shard_map", shard_map.clone(), ShardMap::publish_shard_map);
        tasks.start("replica_changes", watches.clone(), Watches::report_replica_changes);
        tasks
            .start_borrowing("reachability", peers.clone(), |it| Box::pin(it.watch_reachability()));
        tasks.start(
            "traffic",
            (values.traffic.clone(), replicas.clone()),
            |(traffic, replicas)| traffic.record(replicas),
        );
        tasks.start("load", load.clone(), LoadMonitor::end_slices);

        Arc::new(Self {
            forwarder: Forwarder::new(&replicas, &peers, &leaders, &holder),
            values,
            expiries,
            health,
            history: ClusterHistory::new(
                replicas.node_id(),
                replicas.raft().options().clock.clone(),
            ),
            load,
            client_news,
            memory,
            budget,
            peers,
            replicas,
            leaders,
            watches,
            shard_map,
            shutdown,
            started_at: Instant::now(),
            further_tables: OnceLock::new(),
        })
    }

    /// Names who answers the forwarded requests that this crate does not know. Only the first call has
    /// an effect. A table must not hold the node, which would then never be dropped.
    pub fn set_further_tables(&self, tables: Vec<Arc<dyn RpcTable>>) {
        self.further_tables.get_or_init(|| tables);
    }

    pub(crate) fn find_table(&self, call: &Call) -> &dyn RpcTable {
        let mut further = self.further_tables.get().into_iter().flatten();
        further.find(|table| table.has_call(call)).map_or(self, |table| &**table)
    }
}
