//! The status of this node, of the other nodes, and of the shards on them.

use std::{
    collections::BTreeMap,
    future::ready,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Instant,
};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::alarm::{self, AlarmEffect};
use switchboard_api::v1::{
    self, CatchUpStatus, catch_up_status::Phase, list_nodes_response, list_shards_response as list,
};
use switchboard_controller::RoomChange;
use switchboard_engine::internal::{
    ApiKeyId, ApiKeyInfo, NodeInfo, NodeState, ShardRange, StateMemory,
};
use switchboard_node::{
    ClusterHistory, EventKind, Forwarder, Leaders, NodeExpiries, NodeHealth, NodeValues, PeerNodes,
    Replicas, StoreNode, describe_alarm, has_refused_api_key, hex, node_infos,
};
use switchboard_raft::{CatchUpPhase, CatchUpProgress, NodeId};
use switchboard_service::{CertificateDates, explain_nearest_expiry, unix_seconds};
use tonic::Status;

use super::backup_schedule::explain_overdue_backup;
use super::snapshot_alarm::explain_snapshot_problems;
use crate::limits;

/// What to do about a node that still runs after its removal.
pub(crate) const REMOVED_NODE_REMEDY: &str =
    "Stop it, and take its address out of load balancers and of each `store` setting.";

/// Returns the dates of the certificate that a port serves now.
type CertificateSource = Box<dyn Fn() -> Option<CertificateDates> + Send + Sync>;

/// Reports the status of this node, and collects the statuses of the others.
pub struct NodeStatuses {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
    values: Arc<NodeValues>,
    expiries: Arc<NodeExpiries>,
    health: Arc<NodeHealth>,
    history: Arc<ClusterHistory>,
    redis_certificate: OnceLock<CertificateSource>,
    /// When each node has last answered this one, in Unix milliseconds.
    contacts: Mutex<BTreeMap<NodeId, u64>>,
    http_address: Option<SocketAddr>,
    started_at: Instant,
    has_single_setting: AtomicBool,
    /// The keys in the setting `first_api_keys`.
    first_api_keys: Mutex<Vec<ApiKeyId>>,
    /// The number of shards that would suit the load; 0 if the present one does.
    split_advice: AtomicU32,
    /// What a rebalance would gain. Known only while the alarm on memory stands.
    rebalance_gain: Mutex<Option<RoomChange>>,
    /// What the controller cannot do. Empty unless this node leads the meta group.
    placement_obstacles: Mutex<Vec<String>>,
    /// When the controller replaces the silent nodes. Empty unless this node leads the meta group.
    replacements: Mutex<Vec<v1::ReplacementStatus>>,
}

impl NodeStatuses {
    pub(crate) fn new(node: &StoreNode, http_address: Option<SocketAddr>) -> Arc<Self> {
        Arc::new(Self {
            replicas: node.replicas.clone(),
            peers: node.peers.clone(),
            leaders: node.leaders.clone(),
            forwarder: node.forwarder.clone(),
            values: node.values.clone(),
            expiries: node.expiries.clone(),
            health: node.health.clone(),
            history: node.history.clone(),
            redis_certificate: OnceLock::new(),
            contacts: Mutex::default(),
            http_address,
            started_at: node.started_at,
            has_single_setting: AtomicBool::new(false),
            first_api_keys: Mutex::default(),
            split_advice: AtomicU32::new(0),
            rebalance_gain: Mutex::default(),
            placement_obstacles: Mutex::default(),
            replacements: Mutex::default(),
        })
    }

    /// Records that the node runs with `single`, which is an alarm once it has other members.
    pub fn note_single_setting(&self) {
        self.has_single_setting.store(true, Ordering::Relaxed);
    }

    /// Records the setting `first_api_keys`, which is an alarm if a restored cluster has none of them.
    pub fn note_first_api_keys(&self, keys: &[v1::CreateApiKeyRequest]) {
        let hashes = keys.iter().flat_map(|key| <[u8; 32]>::try_from(key.sha256.as_ref()));
        *self.first_api_keys.lock() = hashes.map(|hash| ApiKeyInfo::id_of(&hash)).collect();
    }

    pub(super) fn set_split_advice(&self, shards: Option<u32>) {
        self.split_advice.store(shards.unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn set_rebalance_gain(&self, gain: Option<RoomChange>) {
        *self.rebalance_gain.lock() = gain;
    }

    pub(crate) fn set_placement_obstacles(&self, obstacles: Vec<String>) {
        *self.placement_obstacles.lock() = obstacles;
    }

    pub(crate) fn set_replacements(&self, replacements: Vec<v1::ReplacementStatus>) {
        *self.replacements.lock() = replacements;
    }

    /// Adds the certificate of the Redis port to the status and the alarms.
    pub fn watch_redis_certificate(&self, source: CertificateSource) {
        // A node has one Redis port.
        let _ = self.redis_certificate.set(source);
    }

    fn certificates(&self) -> Vec<CertificateDates> {
        let mut certificates = CertificateDates::of_credentials(self.peers.credentials());
        certificates.extend(self.redis_certificate.get().and_then(|source| source()));
        certificates
    }

    pub(crate) fn note_contact(&self, node: NodeId) {
        self.contacts.lock().insert(node, self.replicas.clock().unix_ms());
    }

    /// Asks `node` for its status.
    async fn ask_status(&self, node: NodeId) -> Result<v1::StatusResponse, Status> {
        let here = |_| ready(Ok(self.status()));
        let status = self.forwarder.ask_node(node, v1::StatusRequest {}, here).await?;
        self.note_contact(node);
        Ok(status)
    }

    /// The status of this node and of its replicas.
    pub fn status(&self) -> v1::StatusResponse {
        let shards = self.replicas.local_shards().into_iter().map(|(shard, group)| {
            let raft = group.status();
            let mut state = group.shard().stats();
            let mut values = group.shard().value_stats();
            let mut data_bytes = group.shard().live_bytes();
            let mut memory = group.shard().memory();
            if self.replicas.shares_replica(shard, &group) {
                values.values = 0;
                data_bytes = 0;
                memory = StateMemory::default();
                state.users = 0;
                state.sessions = 0;
                state.messages = 0;
                state.message_bytes = 0;
            }
            v1::ShardStatus {
                shard,
                term: raft.term,
                leader_node_id: raft.leader.unwrap_or(0),
                last_log_index: raft.last_index.unwrap_or(0),
                committed_index: raft.committed.map_or(0, |id| id.index),
                applied_index: raft.applied.map_or(0, |id| id.index),
                checkpoint_index: raft.checkpoint.map_or(0, |id| id.index),
                purged_index: raft.purged.map_or(0, |id| id.index),
                users: state.users,
                sessions: state.sessions,
                messages: state.messages,
                message_bytes: state.message_bytes,
                dedup_horizon_ms: state.dedup_horizon_ms,
                log_time_ms: state.log_time_ms,
                values: values.values,
                value_memory_bytes: memory.values,
                data_bytes,
                memory_bytes: memory.total(),
                memory_by_kind: Some(describe_memory(memory)),
            }
        });
        let shards = shards.collect();
        let log = self.replicas.raft().log().stats();
        let formats = self.replicas.raft().formats();
        let alarms = self.alarms();
        let certificates = self.certificates();
        let refusing = alarms.iter().map(|(name, _)| *name).filter(|it| self.refuses_clients(it));
        let (memory_used_bytes, memory_total_bytes) = self.values.memory_usage();
        let last_backup = self.history.newest(Some(EventKind::Backup), 1).pop();
        v1::StatusResponse {
            node_id: self.replicas.node_id(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            disk_id: hex(&self.replicas.raft().disk_id()),
            uptime_ms: u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            log_segments: log.segments as u64,
            log_bytes: log.bytes_total,
            disk_almost_full: self.replicas.is_disk_almost_full(),
            nodes: self.replicas.read_meta(node_infos),
            shards,
            format_oldest: formats.oldest,
            format_newest: formats.newest,
            format_active: self.replicas.active_format(),
            meta_leader_node_id: self.replicas.meta().leader().unwrap_or(0),
            refusing_alarm_names: refusing.map(str::to_owned).collect(),
            disk_free_bytes: Some(log.space.free_bytes),
            disk_reserve_bytes: log.space.reserve_bytes,
            memory_used_bytes,
            memory_total_bytes,
            certificates: certificates.iter().map(describe_certificate).collect(),
            last_backup_ms: last_backup.map_or(0, |event| event.at_ms),
            alarm_names: alarms.iter().map(|(name, _)| (*name).to_owned()).collect(),
            alarms: alarms.into_iter().map(|(_, text)| text).collect(),
            value_memory_bytes_max: self.values.memory_bytes_max(),
            memory_bytes_max: self.values.state_memory_bytes_max(),
            node_value_bytes_max: self.values.own_memory_bytes_max(),
            value_traffic: Some(self.values.traffic().sum_of_last(limits::STATUS_TRAFFIC_SECONDS)),
            has_messenger: self.replicas.read_meta(|meta| meta.gateways().next().is_some()),
            catch_ups: list_catch_ups(&self.replicas),
            replacements: self.replacements.lock().clone(),
            is_removed: self.peers.is_removed(),
        }
    }

    /// Returns the problems on this node that need an operator's attention, each with a name and a
    /// text.
    pub fn alarms(&self) -> Vec<(&'static str, String)> {
        if self.peers.is_removed() {
            // All other alarms would describe a cluster that this node no longer sees.
            let text = format!("this node was removed from its cluster. {REMOVED_NODE_REMEDY}");
            return vec![(alarm::REFUSED, text)];
        }
        let mut alarms = self.peers.alarms();
        alarms.extend(self.replicas.raft().health().iter().filter_map(describe_alarm));
        alarms
            .extend(explain_snapshot_problems(&self.replicas).map(|text| (alarm::SNAPSHOT, text)));
        alarms.extend(self.replicas.explain_idle_cell().map(|text| (alarm::CELL, text)));
        alarms.extend(self.list_memory_alarms());
        alarms.extend(self.expiries.explain_backlogs().map(|text| (alarm::NOTICES, text)));
        let panics = self.replicas.raft().options().tasks.explain_panics();
        alarms.extend(panics.map(|text| (alarm::TASK_FAILED, text)));
        alarms.extend(self.health.ports.explain_full().map(|text| (alarm::CONNECTIONS, text)));
        let expiry = explain_nearest_expiry(&self.certificates(), unix_seconds());
        alarms.extend(expiry.map(|text| (alarm::CERTIFICATE, text)));
        alarms.extend(self.explain_missing_copies().map(|text| (alarm::COPIES, text)));
        alarms.extend(self.check_backup_schedule().map(|text| (alarm::BACKUP, text)));
        alarms.extend(self.check_first_api_keys().map(|text| (alarm::FIRST_API_KEYS, text)));
        let obstacles = self.placement_obstacles.lock().clone();
        alarms.extend(obstacles.into_iter().map(|text| (alarm::PLACEMENT, text)));
        if self.has_single_setting.load(Ordering::Relaxed) && !self.peers.is_alone() {
            let text = "this node has other members, but still the setting `single`, with which it \
                        may found a second cluster if it loses its disk: remove it and restart";
            alarms.push((alarm::SINGLE, text.to_owned()));
        }
        for NodeInfo { node_id, address, .. } in self.replicas.raft().nodes_with_old_disks() {
            let text = format!(
                "node {node_id} is on an older copy of its disk: move its directory away, start it \
                 with an empty one, and run `switchboard node add {node_id} {address} --lost-disk`"
            );
            alarms.push((alarm::OLD_DISK, text));
        }
        if let Some(folder) = self.replicas.raft().set_aside_folder() {
            let text = format!(
                "this node has set aside writes that the other nodes have lost: save them with \
                 `switchboard backup create FILE --from {}`. Delete that folder only after \
                 `switchboard backup verify FILE` has succeeded",
                folder.display()
            );
            alarms.push((alarm::SET_ASIDE, text));
        }
        if let to @ 1.. = self.split_advice.load(Ordering::Relaxed) {
            let text = format!(
                "a shard keeps its core busy, while other cores have no shard to lead: \
                 `switchboard shard split --to {to}` spreads the load"
            );
            alarms.push((alarm::SPLIT, text));
        }
        let own = self
            .replicas
            .raft()
            .known_nodes()
            .into_iter()
            .find(|n| n.node_id == self.replicas.node_id());
        let is_unspecified = |address: &String| {
            address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
        };
        if let Some(address) = own.map(|own| own.address).filter(is_unspecified) {
            let text = format!(
                "other machines cannot connect to {address}, which this node advertises: set \
                 `advertise` to an address that they reach"
            );
            alarms.push((alarm::ADVERTISE, text));
        }
        let shards = self.replicas.shard_replicas();
        if shards.iter().chain([self.replicas.meta()]).any(|it| it.status().clock_leaping) {
            let text = "the clock of this machine differs from those of most nodes, or from the \
                        store's date: synchronise all of them with a time server";
            alarms.push((alarm::CLOCK, text.to_owned()));
        }
        alarms
    }

    /// Whether the raised alarm `name` means that clients are refused now.
    fn refuses_clients(&self, name: &str) -> bool {
        match name {
            alarm::CELL => self.replicas.explain_idle_cell().is_some(),
            alarm::CERTIFICATE => {
                self.certificates().iter().any(|it| it.has_expired(unix_seconds()))
            }
            alarm::CLAIMED => self.health.is_restored_beside_cluster(),
            alarm::CLIENT_MEMORY => self.values.client_budget().pressure().has_refused_lately(),
            alarm::FIRST_API_KEYS => has_refused_api_key(&self.replicas),
            alarm::MEMORY => self.values.refuses_for_memory(),
            alarm::NOTICES => self.expiries.refuses_values(),
            _ => alarm::effect_of(name) == AlarmEffect::Refusal,
        }
    }

    /// Only a restored cluster can have missed the keys. In any other one, they were revoked.
    fn check_first_api_keys(&self) -> Option<String> {
        let ids = self.first_api_keys.lock().clone();
        let is_known = |id| self.replicas.read_meta(|meta| meta.api_key(id).is_some());
        if ids.is_empty() || !self.replicas.is_restored() || ids.iter().any(is_known) {
            return None;
        }
        let text = "the restored cluster knows none of this node's `first_api_keys`, so the \
                    passwords of its folder do not work. Give clients and HAProxy an API key of the \
                    backup, or a new one from `switchboard key create NAME --scope values`. Then \
                    remove the setting, and restart the node. Only if no client has written since \
                    the restore, you can instead repeat it with `--prepared DIR`";
        Some(text.to_owned())
    }

    fn list_memory_alarms(&self) -> Vec<(&'static str, String)> {
        let mut alarms = Vec::from_iter(self.values.memory_alarms());
        if let Some(gain) = *self.rebalance_gain.lock()
            && let Some((_, text)) = alarms.iter_mut().find(|(name, _)| *name == alarm::MEMORY)
        {
            *text = format!("{text}. With `switchboard shard rebalance`, {gain}");
        }
        alarms
    }

    /// Only the leader of the meta group raises this alarm, so that the cluster has it once.
    fn check_backup_schedule(&self) -> Option<String> {
        if !self.replicas.meta().is_leader() {
            return None;
        }
        let backups = self.history.newest(Some(EventKind::Backup), usize::MAX);
        explain_overdue_backup(&backups, self.replicas.clock().unix_ms())
    }

    /// Only the leader of the meta group raises this alarm, so that the cluster has it once.
    fn explain_missing_copies(&self) -> Option<String> {
        if !self.replicas.meta().is_leader() {
            return None;
        }
        self.replicas.read_meta(|meta| {
            let placement = meta.placement();
            let can_keep = |node: &&NodeInfo| {
                placement.role(node.node_id).state == NodeState::Active
                    && !placement.is_returning(node.node_id)
            };
            let wanted = meta.nodes().filter(can_keep).count().min(limits::REPLICAS_PER_SHARD);
            let copies = (0..meta.shards()).filter_map(|shard| placement.replicas(shard));
            let fewest =
                copies.map(<[_]>::len).filter(|count| (1..wanted).contains(count)).min()?;
            let is_adding = placement.moves().any(|it| it.replica.from == 0 && !it.aborting);
            let remedy = if is_adding {
                "replicas are being added, and `switchboard shard list` shows the progress"
            } else {
                "`switchboard shard rebalance` makes the missing replicas"
            };
            Some(format!(
                "data has only {fewest} of the {wanted} copies that the nodes allow: {remedy}"
            ))
        })
    }

    /// Lists every member, with its status if the member responds.
    pub async fn list_nodes(&self) -> v1::ListNodesResponse {
        let members = self.replicas.raft().known_nodes();
        let nodes = members.into_iter().map(|member| async move {
            let status = self.ask_status(member.node_id).await.ok();
            self.describe_member(member, status)
        });
        v1::ListNodesResponse { nodes: join_all(nodes).await }
    }

    /// Adds what the meta group knows of a member to the status that the member has reported.
    pub fn describe_member(
        &self,
        member: NodeInfo,
        status: Option<v1::StatusResponse>,
    ) -> list_nodes_response::Node {
        let node_id = member.node_id;
        let (role, returning) = self.replicas.read_meta(|meta| {
            (meta.placement().role(node_id), meta.placement().is_returning(node_id))
        });
        let state = match role.state {
            NodeState::Active => v1::NodeState::NodeActive,
            NodeState::Draining => v1::NodeState::NodeDraining,
            NodeState::Removed => v1::NodeState::NodeRemoved,
        };
        list_nodes_response::Node {
            node: Some(v1::NodeInfo { node_id, address: member.address }),
            status,
            state: state.into(),
            zone: role.zone,
            returning,
            last_contact_ms: self.contacts.lock().get(&node_id).copied().unwrap_or(0),
            meta_voter: self.replicas.meta().status().voters.contains(&node_id),
        }
    }

    /// The rates and latencies of this node.
    pub fn recent_activity(&self) -> v1::ActivityResponse {
        v1::ActivityResponse {
            http_address: self.http_address.map(|it| it.to_string()).unwrap_or_default(),
            value_traffic: self.values.traffic().list_seconds(),
            ..self.replicas.activity().report(Instant::now())
        }
    }

    /// Asks `node` for its status. Returns `None` on an error or after [`limits::STATUS_TIMEOUT`].
    pub async fn poll_status(&self, node: NodeId) -> Option<v1::StatusResponse> {
        let status = self.ask_status(node);
        tokio::time::timeout(limits::STATUS_TIMEOUT, status).await.ok()?.ok()
    }

    /// Lists every shard, with the status reported by each node that hosts one of its replicas.
    pub async fn list_shards(&self) -> v1::ListShardsResponse {
        let nodes = self.list_nodes().await.nodes;
        let status_of = |node: NodeId, shard: u32| {
            let node = nodes.iter().find(|n| n.node.as_ref().is_some_and(|n| n.node_id == node))?;
            replica_status(node, shard)
        };
        let count = u32::try_from(self.replicas.shard_table().len()).unwrap_or(0);
        let shards = self.replicas.own_shards().into_iter().map(|shard| {
            let replica = |node_id: NodeId| {
                let status = status_of(node_id, shard);
                list::Replica {
                    node_id,
                    reachable: status.is_some(),
                    last_log_index: status.map_or(0, |status| status.last_log_index),
                    applied_index: status.map_or(0, |status| status.applied_index),
                }
            };
            let replicas: Vec<_> =
                self.leaders.replicas_of(shard).into_iter().map(replica).collect();
            // Without a majority, Raft cannot elect a new leader, but the replicas still report the
            // previous one. Such a shard is listed without a leader.
            let is_reachable =
                |node: &NodeId| replicas.iter().any(|r| r.node_id == *node && r.reachable);
            let has_majority = 2 * replicas.iter().filter(|r| r.reachable).count() > replicas.len();
            let leader =
                self.leaders.leader_of(shard).filter(|node| has_majority && is_reachable(node));
            let leader = leader.unwrap_or(0);
            let status = status_of(leader, shard);
            let group_of = |range| self.replicas.read_meta(|meta| meta.group_of(range));
            list::Shard {
                group: ShardRange::new(shard, count).map_or(0, group_of),
                shard,
                leader_node_id: leader,
                term: status.map_or(0, |status| status.term),
                messages: status.map_or(0, |status| status.messages),
                sessions: status.map_or(0, |status| status.sessions),
                values: status.map_or(0, |status| status.values),
                replicas,
            }
        });
        v1::ListShardsResponse { shards: shards.collect() }
    }
}

fn describe_memory(memory: StateMemory) -> v1::MemoryByKind {
    let StateMemory { values: _, messages, users, keys, lists, message_ids, marks } = memory;
    v1::MemoryByKind { messages, users, keys, lists, message_ids, marks }
}

fn describe_certificate(dates: &CertificateDates) -> v1::CertificateStatus {
    let to_ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000);
    v1::CertificateStatus {
        setting: dates.setting.to_owned(),
        valid_from_ms: to_ms(dates.valid_from),
        expires_at_ms: to_ms(dates.expires_at),
    }
}

/// What a node has reported of its replica of a shard.
pub fn replica_status(
    node: &v1::list_nodes_response::Node,
    shard: u32,
) -> Option<&v1::ShardStatus> {
    // A node lists its replicas in the order of their shards.
    let replicas = &node.status.as_ref()?.shards;
    replicas.get(replicas.binary_search_by_key(&shard, |status| status.shard).ok()?)
}

/// The progress of the replicas that catch up with a leader on this node.
fn list_catch_ups(replicas: &Replicas) -> Vec<CatchUpStatus> {
    let mut list =
        Vec::from_iter(replicas.meta().catch_ups().iter().map(|it| describe_catch_up(None, it)));
    for (shard, replica) in replicas.local_shards() {
        if !replicas.shares_replica(shard, &replica) {
            list.extend(replica.catch_ups().iter().map(|it| describe_catch_up(Some(shard), it)));
        }
    }
    list
}

fn describe_catch_up(shard: Option<u32>, progress: &CatchUpProgress) -> CatchUpStatus {
    let phase = match progress.phase {
        CatchUpPhase::Export => Phase::Export,
        CatchUpPhase::Transfer => Phase::Transfer,
        CatchUpPhase::Install => Phase::Install,
        _ => Phase::Log,
    };
    CatchUpStatus {
        shard,
        node_id: progress.node,
        phase: phase.into(),
        snapshot_bytes: progress.snapshot_bytes,
        sent_bytes: progress.sent_bytes,
        entries_behind: progress.entries_behind,
    }
}
