//! Gateways, replica moves, readmission of nodes, API keys, and the encoding of the placement.

use bytes::{Bytes, BytesMut};

use super::encode::{decode_placement, encode_placement};
use super::*;
use crate::{
    codec::ByteReader,
    command::{
        AddApiKey, CommandStatus, EndIncarnation, GatewayKind, MoveEnd, MoveStep, NodeState,
        NoteMove, RegisterGateway, RegisterReply, ReplicaMove,
    },
    format::replayed::FORMAT_REMOVED_GATEWAYS,
    limits::{API_KEYS_MAX, GATEWAYS_MAX},
};

fn three_replicas_of_four_shards() -> Placement {
    let mut placement = Placement::default();
    for shard in 0..4 {
        assert_eq!(placement.set_placement(shard, &[1, 2, 3]), CommandStatus::Ok);
    }
    placement.roles.insert(4, NodeRole { state: NodeState::Draining, zone: "b".into() });
    placement.returning.insert(3, [3; 16]);
    placement.version = 7;
    placement
}

fn begin_move(placement: &mut Placement, version: u64, from: u64, to: u64) -> CommandStatus {
    let moves = [ReplicaMove { shard: 1, from, to }];
    placement.begin_moves(version, &moves, 9, 100, |node| node <= 4)
}

fn note_step(placement: &mut Placement, step: MoveStep) -> CommandStatus {
    let note = NoteMove { shard: 1, id: 9, step, stalled: "because".into() };
    placement.note_move(&note, 200)
}

#[test]
fn completed_move_changes_the_replicas() {
    let mut placement = three_replicas_of_four_shards();
    assert_eq!(begin_move(&mut placement, 6, 1, 4), CommandStatus::Fenced);
    for (from, to) in [(4, 1), (1, 2), (1, 5), (0, 0)] {
        assert_eq!(begin_move(&mut placement, 7, from, to), CommandStatus::Invalid, "{from} {to}");
    }
    assert_eq!(begin_move(&mut placement, 7, 1, 4), CommandStatus::Ok);
    assert_eq!(begin_move(&mut placement, 7, 2, 4), CommandStatus::Duplicate);
    assert!(
        placement.may_have_replica(1, 4)
            && placement.may_have_replica(1, 1)
            && !placement.may_have_replica(0, 4)
    );
    assert_eq!(note_step(&mut placement, MoveStep::Changing), CommandStatus::Ok);
    assert_eq!(note_step(&mut placement, MoveStep::CatchingUp), CommandStatus::Fenced);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Abort), CommandStatus::Invalid);
    assert_eq!(placement.end_move(1, 8, MoveEnd::Done), CommandStatus::Fenced);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Done), CommandStatus::Ok);
    assert_eq!(placement.replicas(1), Some(&[2, 3, 4][..]));
    assert!(!placement.may_have_replica(1, 1));
    assert_eq!(placement.shards_on(4), [1]);
}

#[test]
fn aborted_move_leaves_the_replicas_unchanged() {
    let mut placement = three_replicas_of_four_shards();
    let before = placement.clone();
    assert_eq!(begin_move(&mut placement, 0, 1, 4), CommandStatus::Ok);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Aborted), CommandStatus::Invalid);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Abort), CommandStatus::Ok);
    assert_eq!(note_step(&mut placement, MoveStep::CatchingUp), CommandStatus::Ok);
    assert_eq!(note_step(&mut placement, MoveStep::Changing), CommandStatus::Fenced);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Aborted), CommandStatus::Ok);
    assert_eq!(placement, before);
}

#[test]
fn readmitted_node_gets_its_replicas_back_by_moves() {
    let mut placement = three_replicas_of_four_shards();
    placement.set_placement(4, &[1]);
    assert_eq!(begin_move(&mut placement, 7, 2, 4), CommandStatus::Ok);
    let before = placement.clone();
    assert!(!placement.begin_readmission(1, 20, 300), "shard 1 has another move");
    assert_eq!(placement, before);
    assert_eq!(placement.end_move(1, 9, MoveEnd::Done), CommandStatus::Ok);
    assert!(placement.begin_readmission(1, 20, 300));
    assert_eq!(placement.replicas(0), Some(&[2, 3][..]));
    assert_eq!(placement.replicas(4), Some(&[1][..]), "it has the only replica");
    let moves: Vec<_> = placement.moves().map(|active| (active.id, active.replica)).collect();
    let to_node_1 = |shard| (20, ReplicaMove { shard, from: 0, to: 1 });
    assert_eq!(moves, (0..4).map(to_node_1).collect::<Vec<_>>());
    assert!(placement.may_have_replica(0, 1));
}

/// A gateway in a container may register with another name after each restart.
#[test]
fn ended_gateways_make_room_for_others_and_stay_ended() {
    let mut meta = MetaState::default();
    let register = |meta: &mut MetaState, n: usize| {
        let name = format!("gateway-{n}");
        let address = "a:1".into();
        let kind = GatewayKind::Gateway;
        meta.register_gateway(&RegisterGateway { name, address, kind }, n as u64 + 1, 0)
    };
    let registered: Vec<_> = (0..3).map(|n| register(&mut meta, n)).collect();
    // The other gateways are inserted directly, because registering them would be slow: each
    // registration scans all names.
    let live = meta.gateways[&registered[2].gateway_id].clone();
    for n in 3..GATEWAYS_MAX {
        meta.gateway_id_last += 1;
        let gateway_id = meta.gateway_id_last;
        let name = format!("gateway-{n}");
        meta.gateways.insert(gateway_id, GatewayInfo { gateway_id, name, ..live.clone() });
    }
    for old in &registered[..2] {
        let RegisterReply { gateway_id, incarnation, .. } = *old;
        meta.end_incarnation(&EndIncarnation { gateway_id, incarnation });
    }
    assert_eq!(register(&mut meta, GATEWAYS_MAX).status, CommandStatus::Invalid);
    meta.format = FORMAT_REMOVED_GATEWAYS;
    assert_eq!(register(&mut meta, GATEWAYS_MAX).status, CommandStatus::Ok);
    assert_eq!((meta.gateways.len(), meta.gateway(registered[0].gateway_id)), (GATEWAYS_MAX, None));
    assert!(meta.has_ended(registered[0].gateway_id, registered[0].incarnation));
    assert!(!meta.has_ended(registered[2].gateway_id, registered[2].incarnation));
}

#[test]
fn placement_round_trips_and_truncated_bytes_are_refused() {
    let mut placement = three_replicas_of_four_shards();
    assert_eq!(begin_move(&mut placement, 7, 1, 4), CommandStatus::Ok);
    assert_eq!(note_step(&mut placement, MoveStep::CatchingUp), CommandStatus::Ok);
    let mut out = BytesMut::new();
    encode_placement(&mut out, &placement);
    let bytes = out.freeze();
    let mut reader = ByteReader::new(bytes.clone());
    assert_eq!(decode_placement(&mut reader), Ok(placement));
    assert_eq!(reader.remaining(), 0);
    for len in 1..bytes.len() {
        assert!(decode_placement(&mut ByteReader::new(bytes.slice(..len))).is_err(), "{len}");
    }
    let mut nothing = BytesMut::new();
    encode_placement(&mut nothing, &Placement::default());
    assert!(nothing.is_empty());
}

fn encode_to_bytes(meta: &MetaState) -> Bytes {
    let mut out = BytesMut::new();
    encode_meta(&mut out, meta);
    out.freeze()
}

#[test]
fn keys_are_bounded_removable_and_survive_a_checkpoint() {
    let mut meta = MetaState::default();
    let without_keys = encode_to_bytes(&meta);
    let key = |n: u64| {
        let mut sha256 = [7; 32];
        sha256[..8].copy_from_slice(&n.to_be_bytes());
        AddApiKey { sha256, scopes: 5, name: format!("key {n}") }
    };
    let max = API_KEYS_MAX as u64;
    for n in 0..max {
        assert_eq!(meta.add_api_key(&key(n), 100), CommandStatus::Ok);
    }
    assert_eq!(meta.add_api_key(&key(max), 100), CommandStatus::Invalid, "too many");
    assert_eq!(meta.add_api_key(&key(3), 200), CommandStatus::Duplicate);
    let same_id = AddApiKey { sha256: [0; 32], ..key(0) };
    assert_eq!(meta.add_api_key(&same_id, 200), CommandStatus::Invalid, "the hash differs");
    assert_eq!(decode_meta(encode_to_bytes(&meta)).as_ref(), Ok(&meta));
    let third = meta.api_key(&3_u64.to_be_bytes()).unwrap();
    assert_eq!((third.name.as_str(), third.scopes, third.created_at_ms), ("key 3", 5, 100));
    for n in 0..max {
        assert_eq!(meta.remove_api_key(n.to_be_bytes()), CommandStatus::Ok);
    }
    assert_eq!(encode_to_bytes(&meta), without_keys, "older releases read a state without keys");
}
