//! The state of the meta group: the cluster, its nodes, its gateway and chat processes, the placement of
//! replicas, and the API keys with which back ends call the HTTP API.

mod encode;
mod growth;
mod members;
mod placement;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::{
    command::{
        AddApiKey, ApiKeyId, CellGateways, CellId, CellMap, Command, CommandStatus, RaiseFormat,
        Reply,
    },
    format::{FORMAT_OLDEST_SERVED, FormatFeature, replayed::FORMAT_HASH_TAGS},
    limits::API_KEYS_MAX,
    redacted::redacted_debug,
    state::ApplyContext,
    value::KeyRouting,
};

pub(crate) use encode::{decode_meta, encode_meta};
pub use growth::ShardSplit;
pub use members::{GatewayInfo, NodeInfo};
pub use placement::{ActiveMove, NodeRole, Placement};

/// The format of a cluster before any command raises it. It is also assumed when an encoded state
/// has no format field, so the value must never change.
pub(crate) const FORMAT_FIRST: u32 = 1;

/// The identity and the size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterInfo {
    /// A random id.
    pub cluster_id: [u8; 16],
    /// Number of shards, a power of two.
    pub shards: u32,
}

/// The state of the meta group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaState {
    pub(crate) cluster: Option<ClusterInfo>,
    pub(crate) version: u64,
    pub(crate) nodes: BTreeMap<u64, NodeInfo>,
    pub(crate) gateways: BTreeMap<u32, GatewayInfo>,
    pub(crate) gateway_id_last: u32,
    pub(crate) format: u32,
    pub(crate) placement: Placement,
    pub(crate) api_keys: BTreeMap<ApiKeyId, ApiKeyInfo>,
    /// How often the number of shards has doubled.
    pub(crate) doublings: u8,
    pub(crate) has_default_shards: bool,
    pub(crate) key_routing: KeyRouting,
    pub(crate) split: Option<ShardSplit>,
    pub(crate) cells: Option<CellMap>,
    pub(crate) other_gateways: BTreeMap<CellId, CellGateways>,
}

impl Default for MetaState {
    fn default() -> Self {
        Self {
            cluster: None,
            version: 0,
            nodes: BTreeMap::new(),
            gateways: BTreeMap::new(),
            gateway_id_last: 0,
            format: FORMAT_FIRST,
            placement: Placement::default(),
            api_keys: BTreeMap::new(),
            doublings: 0,
            has_default_shards: false,
            key_routing: KeyRouting::WholeKey,
            split: None,
            cells: None,
            other_gateways: BTreeMap::new(),
        }
    }
}

impl MetaState {
    /// `None` before the cluster is created.
    pub fn cluster(&self) -> Option<ClusterInfo> {
        self.cluster
    }

    /// Number of shards; 0 before the cluster is created.
    pub fn shards(&self) -> u32 {
        self.cluster.map_or(0, |cluster| cluster.shards)
    }

    /// Position of the last command that changed this state; 0 if there was none.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The active format of the cluster. Every member can read it.
    pub fn format(&self) -> u32 {
        self.format
    }

    /// Whether [`Self::format`] has a feature.
    #[must_use]
    pub fn supports(&self, feature: FormatFeature) -> bool {
        feature.is_in(self.format())
    }

    /// False while the cluster is being founded, and until old data has risen.
    #[must_use]
    pub fn has_served_format(&self) -> bool {
        self.format() >= FORMAT_OLDEST_SERVED
    }

    /// The replicas of each shard, their moves, and the roles of the nodes.
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    /// All nodes, by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        self.nodes.values()
    }

    /// All gateway and chat processes by id, including ended ones.
    pub fn gateways(&self) -> impl Iterator<Item = &GatewayInfo> {
        self.gateways.values()
    }

    /// The gateway or chat process with this id.
    pub fn gateway(&self, gateway_id: u32) -> Option<&GatewayInfo> {
        self.gateways.get(&gateway_id)
    }

    /// Resets the values that are not valid after a restore into another cluster. Gateway and chat
    /// processes keep their ids, but all their incarnations have ended. All nodes are removed.
    pub(crate) fn reset_after_restore(&mut self, cluster_id: [u8; 16], version: u64) {
        let Some(cluster) = &mut self.cluster else { return };
        cluster.cluster_id = cluster_id;
        self.version = version;
        self.nodes.clear();
        self.split = None;
        self.placement = Placement::default();
        self.reset_cell_after_restore();
        for gateway in self.gateways.values_mut() {
            gateway.live = false;
        }
    }

    /// Applies a command that changes only this state. The caller handles `Tick`, `CorrectDate` and
    /// `InitCluster`, which concern the header of the group.
    pub(in crate::state) fn apply(&mut self, context: &ApplyContext, command: &Command) -> Reply {
        let position = context.position.get();
        let now_ms = context.unix_ms;
        match command {
            command if self.cluster.is_none() => command.build_refusal(CommandStatus::Unavailable),
            Command::SetNode(c) => Reply::Done(self.set_node(c)),
            Command::RegisterGateway(c) => {
                Reply::Registered(self.register_gateway(c, position, now_ms))
            }
            Command::RaiseFormat(c) => Reply::Done(self.raise_format(c)),
            Command::EndIncarnation(c) => Reply::Ended(self.end_incarnation(c)),
            Command::SetNodeState(c) => Reply::Done(self.set_node_state(c)),
            Command::SetPlacement(c) => Reply::Done(self.set_placement(c)),
            Command::BeginMoves(c) => Reply::Done(self.begin_moves(c, position, now_ms)),
            Command::NoteMove(c) => Reply::Done(self.placement.note_move(c, now_ms)),
            Command::ReadmitNode(c) => Reply::Done(self.readmit_node(c, position, now_ms)),
            Command::AddApiKey(c) => Reply::Done(self.add_api_key(c, now_ms)),
            Command::RemoveApiKey(c) => Reply::Done(self.remove_api_key(c.id)),
            Command::EndMove(c) => Reply::Done(self.placement.end_move(c.shard, c.id, c.end)),
            Command::Split(c) => Reply::Done(self.apply_split(*c)),
            Command::Cell(c) => Reply::Done(self.apply_cell(c)),
            Command::SetIntent(c) => Reply::Done(self.set_intent(c)),
            Command::Tick
            | Command::CorrectDate(_)
            | Command::InitCluster(_)
            | Command::Init(_)
            | Command::HandOver(_)
            | Command::SetRules(_)
            | Command::Sweep(_)
            | Command::Marked(_)
            | Command::CancelClaim(_)
            | Command::Claim(_)
            | Command::ClaimWithToken(_)
            | Command::ClaimWithUserToken(_)
            | Command::ClaimShared(_)
            | Command::ClaimSharedWithUserToken(_)
            | Command::ResumeTab(_)
            | Command::Release(_)
            | Command::Unregister(_)
            | Command::ForgetPushToken(_)
            | Command::Revoke(_)
            | Command::RevokeRemovedDevice(_)
            | Command::Erase(_)
            | Command::PublishKeys(_)
            | Command::ClaimKey(_)
            | Command::SetDeviceList(_)
            | Command::SetListedDevices(_)
            | Command::Enqueue(_)
            | Command::EnqueueForDevices(_)
            | Command::EnqueueFromUser(_)
            | Command::EnqueueWithDeadline(_)
            | Command::Access(..)
            | Command::Ack(_)
            | Command::Purge(_)
            | Command::UseHashTags
            | Command::RequireFormat(_)
            | Command::StepEffects(_)
            | Command::SetExpiryRule(_)
            | Command::AckNotices(_)
            | Command::WriteValue(_)
            | Command::WriteBatch(_) => command.build_refusal(CommandStatus::Invalid),
        }
    }

    /// Records that the command at `position` has made this state from `previous`.
    pub(in crate::state) fn set_version(&mut self, position: u64, previous: &Self) {
        self.version = position;
        if self.placement.invalidates_plans_for(&previous.placement) {
            self.placement.version = position;
        }
    }

    /// Raises the cluster's format. Does not check that this build supports the new format, because
    /// `apply` must behave identically on every build. A node that cannot read the new format stops
    /// itself.
    fn raise_format(&mut self, command: &RaiseFormat) -> CommandStatus {
        if command.to < self.format {
            return CommandStatus::Invalid;
        }
        if command.to >= FORMAT_HASH_TAGS {
            self.use_hash_tags();
        }
        self.format = command.to;
        CommandStatus::Ok
    }

    /// All API keys, by id.
    pub fn api_keys(&self) -> impl Iterator<Item = &ApiKeyInfo> {
        self.api_keys.values()
    }

    /// The API key with this id.
    pub fn api_key(&self, id: &ApiKeyId) -> Option<&ApiKeyInfo> {
        self.api_keys.get(id)
    }

    fn add_api_key(&mut self, command: &AddApiKey, now_ms: u64) -> CommandStatus {
        let AddApiKey { sha256, scopes, name } = command.clone();
        match self.api_key(&ApiKeyInfo::id_of(&sha256)) {
            Some(known) if known.sha256 == sha256 => return CommandStatus::Duplicate,
            Some(_) => return CommandStatus::Invalid,
            None if self.api_keys.len() >= API_KEYS_MAX => return CommandStatus::Invalid,
            None => {}
        }
        let key = ApiKeyInfo { sha256, scopes, created_at_ms: now_ms, name };
        self.api_keys.insert(key.id(), key);
        CommandStatus::Ok
    }

    fn remove_api_key(&mut self, id: ApiKeyId) -> CommandStatus {
        self.api_keys.remove(&id);
        CommandStatus::Ok
    }
}

/// An API key. The key itself is not stored, only its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct ApiKeyInfo {
    /// The SHA-256 hash of the key.
    pub sha256: [u8; 32],
    /// What the key allows, one bit for each scope.
    pub scopes: u32,
    /// Log time at which the key was added, Unix milliseconds.
    pub created_at_ms: u64,
    /// A name for the key, chosen by the operator.
    pub name: String,
}

redacted_debug!(ApiKeyInfo { scopes, created_at_ms, name } redacted { sha256 });

impl ApiKeyInfo {
    /// The id of the key with this hash.
    #[must_use]
    pub fn id_of(sha256: &[u8; 32]) -> ApiKeyId {
        let [a, b, c, d, e, f, g, h, ..] = *sha256;
        [a, b, c, d, e, f, g, h]
    }

    /// The public id of the key.
    #[must_use]
    pub fn id(&self) -> ApiKeyId {
        Self::id_of(&self.sha256)
    }
}
