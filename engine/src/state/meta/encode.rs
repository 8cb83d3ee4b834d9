//! The encoding of the meta state in checkpoints and exports, and for the state hash.

use bytes::{BufMut, Bytes, BytesMut};

use super::{
    ActiveMove, ApiKeyInfo, ClusterInfo, FORMAT_FIRST, GatewayInfo, MetaState, NodeInfo, NodeRole,
    Placement,
};
use crate::{
    codec::{ByteReader, DecodeError, put_bytes_with_u16_len, put_count},
    command::{
        GatewayKind, MoveStep, NodeState, PlacementIntent, ReplicaMove,
        placement::{decode_nodes, encode_nodes},
    },
    limits::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, STALLED_BYTES_MAX, ZONE_BYTES_MAX},
    value::KeyRouting,
};

/// Format version of the placement.
const PLACEMENT_VERSION: u8 = 1;
/// The version of a placement whose intent is not empty.
const PLACEMENT_WITH_INTENT_VERSION: u8 = 2;
/// Format version of the API keys.
const API_KEYS_VERSION: u8 = 1;

// The first byte says whether the cluster exists, and whether its format is encoded.
const NO_CLUSTER: u8 = 0;
const CLUSTER_IN_FIRST_FORMAT: u8 = 1;
const CLUSTER_WITH_FORMAT: u8 = 2;

pub(crate) fn encode_meta(out: &mut BytesMut, meta: &MetaState) {
    let has_format = meta.format != FORMAT_FIRST;
    let cluster = meta.cluster.as_ref();
    out.put_u8(cluster.map_or(NO_CLUSTER, |_| {
        if has_format { CLUSTER_WITH_FORMAT } else { CLUSTER_IN_FIRST_FORMAT }
    }));
    if let Some(cluster) = cluster {
        out.put_slice(&cluster.cluster_id);
        out.put_u32_le(cluster.shards);
        if has_format {
            out.put_u32_le(meta.format);
        }
    }
    out.put_u64_le(meta.version);
    out.put_u32_le(meta.gateway_id_last);
    put_count(out, meta.nodes.len());
    for node in meta.nodes.values() {
        out.put_u64_le(node.node_id);
        put_bytes_with_u16_len(out, node.address.as_bytes());
        out.put_slice(&node.disk_id);
    }
    put_count(out, meta.gateways.len());
    for gateway in meta.gateways.values() {
        out.put_u32_le(gateway.gateway_id);
        out.put_u64_le(gateway.incarnation);
        put_bytes_with_u16_len(out, gateway.name.as_bytes());
        put_bytes_with_u16_len(out, gateway.address.as_bytes());
        out.put_u8(gateway.kind.to_u8());
        out.put_u8(u8::from(gateway.live));
        out.put_u64_le(gateway.registered_at_ms);
    }
    let has_splits = meta.doublings > 0
        || meta.has_default_shards
        || meta.key_routing == KeyRouting::HashTag
        || meta.split.is_some()
        || meta.cells.is_some();
    if meta.api_keys.is_empty() && !has_splits {
        encode_placement(out, &meta.placement);
    } else {
        put_placement(out, &meta.placement);
        encode_api_keys(out, meta.api_keys.values());
    }
    if has_splits {
        meta.encode_splits(out);
        meta.encode_cells(out);
    }
}

pub(crate) fn decode_meta(bytes: Bytes) -> Result<MetaState, DecodeError> {
    let mut reader = ByteReader::new(bytes);
    let mut meta = MetaState::default();
    let at = reader.offset();
    let presence = reader.u8()?;
    if presence > CLUSTER_WITH_FORMAT {
        return Err(DecodeError::Tag { what: "cluster presence", tag: presence, at });
    }
    if presence != NO_CLUSTER {
        meta.cluster = Some(ClusterInfo { cluster_id: reader.array()?, shards: reader.u32()? });
    }
    if presence == CLUSTER_WITH_FORMAT {
        meta.format = reader.u32()?;
        if meta.format <= FORMAT_FIRST {
            return Err(DecodeError::Range { what: "format", at });
        }
    }
    meta.version = reader.u64()?;
    meta.gateway_id_last = reader.u32()?;
    for _ in 0..reader.count(8 + 2 + 16)? {
        let node_id = reader.u64()?;
        let address = reader.string("address", ADDRESS_BYTES_MAX)?;
        meta.nodes.insert(node_id, NodeInfo { node_id, address, disk_id: reader.array()? });
    }
    for _ in 0..reader.count(4 + 8 + 2 + 2 + 2 + 8)? {
        let gateway = decode_gateway(&mut reader)?;
        meta.gateways.insert(gateway.gateway_id, gateway);
    }
    meta.placement = decode_placement(&mut reader)?;
    if reader.remaining() > 0 {
        let keys = decode_api_keys(&mut reader)?;
        meta.api_keys.extend(keys.into_iter().map(|key| (key.id(), key)));
    }
    if reader.remaining() > 0 {
        meta.decode_splits(&mut reader)?;
    }
    if reader.remaining() > 0 {
        meta.decode_cells(&mut reader)?;
    }
    reader.expect_end()?;
    Ok(meta)
}

fn decode_gateway(reader: &mut ByteReader) -> Result<GatewayInfo, DecodeError> {
    let gateway_id = reader.u32()?;
    let incarnation = reader.u64()?;
    let name = reader.string("name", NAME_BYTES_MAX)?;
    let address = reader.string("address", ADDRESS_BYTES_MAX)?;
    let kind = GatewayKind::decode(reader)?;
    let live = reader.bool("gateway liveness")?;
    let registered_at_ms = reader.u64()?;
    Ok(GatewayInfo { gateway_id, incarnation, name, address, kind, live, registered_at_ms })
}

fn encode_api_keys<'a>(out: &mut BytesMut, keys: impl ExactSizeIterator<Item = &'a ApiKeyInfo>) {
    out.put_u8(API_KEYS_VERSION);
    put_count(out, keys.len());
    for key in keys {
        out.put_slice(&key.sha256);
        out.put_u32_le(key.scopes);
        out.put_u64_le(key.created_at_ms);
        put_bytes_with_u16_len(out, key.name.as_bytes());
    }
}

fn decode_api_keys(reader: &mut ByteReader) -> Result<Vec<ApiKeyInfo>, DecodeError> {
    reader.version("API keys", API_KEYS_VERSION)?;
    let count = reader.count(32 + 4 + 8 + 2)?;
    let decode_key = |_| {
        Ok(ApiKeyInfo {
            sha256: reader.array()?,
            scopes: reader.u32()?,
            created_at_ms: reader.u64()?,
            name: reader.string("name", NAME_BYTES_MAX)?,
        })
    };
    (0..count).map(decode_key).collect()
}

/// Appends the placement. The default placement takes no bytes, because the oldest releases neither
/// write nor expect a placement.
pub(super) fn encode_placement(out: &mut BytesMut, placement: &Placement) {
    if *placement != Placement::default() {
        put_placement(out, placement);
    }
}

fn put_placement(out: &mut BytesMut, placement: &Placement) {
    let has_intent = placement.intent != PlacementIntent::default();
    out.put_u8(if has_intent { PLACEMENT_WITH_INTENT_VERSION } else { PLACEMENT_VERSION });
    out.put_u64_le(placement.version);
    put_count(out, placement.roles.len());
    for (node_id, role) in &placement.roles {
        out.put_u64_le(*node_id);
        out.put_u8(role.state.to_u8());
        put_bytes_with_u16_len(out, role.zone.as_bytes());
    }
    put_count(out, placement.replicas.len());
    for (shard, nodes) in &placement.replicas {
        out.put_u32_le(*shard);
        encode_nodes(out, nodes);
    }
    put_count(out, placement.moves.len());
    for active in placement.moves.values() {
        out.put_u64_le(active.id);
        active.replica.encode(out);
        out.put_u8(active.step.to_u8());
        out.put_u8(u8::from(active.aborting));
        out.put_u64_le(active.begun_at_ms);
        out.put_u64_le(active.stepped_at_ms);
        put_bytes_with_u16_len(out, active.stalled.as_bytes());
    }
    put_count(out, placement.returning.len());
    for (node_id, disk_id) in &placement.returning {
        out.put_u64_le(*node_id);
        out.put_slice(disk_id);
    }
    if has_intent {
        placement.intent.encode(out);
    }
}

pub(super) fn decode_placement(reader: &mut ByteReader) -> Result<Placement, DecodeError> {
    let mut placement = Placement::default();
    if reader.remaining() == 0 {
        return Ok(placement);
    }
    let version = reader.u8()?;
    if ![PLACEMENT_VERSION, PLACEMENT_WITH_INTENT_VERSION].contains(&version) {
        let known = PLACEMENT_WITH_INTENT_VERSION;
        return Err(DecodeError::Version { what: "placement", found: version, known });
    }
    placement.version = reader.u64()?;
    for _ in 0..reader.count(8 + 1 + 2)? {
        let node_id = reader.u64()?;
        let state = NodeState::decode(reader)?;
        let zone = reader.string("zone", ZONE_BYTES_MAX)?;
        placement.roles.insert(node_id, NodeRole { state, zone });
    }
    for _ in 0..reader.count(4 + 4)? {
        placement.replicas.insert(reader.u32()?, decode_nodes(reader)?);
    }
    for _ in 0..reader.count(8 + 20 + 1 + 1 + 8 + 8 + 2)? {
        let active = ActiveMove {
            id: reader.u64()?,
            replica: ReplicaMove::decode(reader)?,
            step: MoveStep::decode(reader)?,
            aborting: reader.bool("abort flag of a move")?,
            begun_at_ms: reader.u64()?,
            stepped_at_ms: reader.u64()?,
            stalled: reader.string("reason", STALLED_BYTES_MAX)?,
        };
        placement.moves.insert(active.replica.shard, active);
    }
    for _ in 0..reader.count(8 + 16)? {
        placement.returning.insert(reader.u64()?, reader.array()?);
    }
    if version == PLACEMENT_WITH_INTENT_VERSION {
        placement.intent = PlacementIntent::decode(reader)?;
    }
    Ok(placement)
}
