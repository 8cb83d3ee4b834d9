//! The encoding of entries: round trips, golden bytes, and malformed input.

use bytes::Bytes;
use proptest::prelude::*;
use switchboard_engine::internal::CorrectDate;
use switchboard_engine::{
    DeviceId, MessageKind, Rules,
    internal::{
        AccessPolicy, Ack, AddApiKey, BeginMoves, Claim, ClaimKey, ClaimWithToken, Command,
        EndIncarnation, EndMove, Enqueue, EnqueueForDevices, EnqueueWithDeadline, EntryBuilder,
        EntryReader, Erase, ForgetPushToken, GatewayKind, HandOverCommand, Init, InitCluster,
        MessageDeadline, MoveEnd, MoveStep, NodeState, NoteMove, PlacementIntent, PublishKeys,
        Purge, RaiseFormat, ReadmitNode, RegisterGateway, Release, RemoveApiKey, ReplicaMove,
        Revoke, SetDeviceList, SetNode, SetNodeState, SetPlacement, ShardRange, SplitCommand,
        Sweep, Unregister,
    },
};

fn any_device() -> impl Strategy<Value = DeviceId> {
    (proptest::collection::vec(any::<u8>(), 1..=64), 1_u16..)
        .prop_map(|(user, device)| DeviceId::new(user, device))
}

fn any_bytes(max: usize) -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(any::<u8>(), 0..=max).prop_map(Bytes::from)
}

fn any_text() -> impl Strategy<Value = String> {
    "[a-z0-9:.-]{1,40}"
}

fn any_claim() -> impl Strategy<Value = Claim> {
    (any_device(), any::<u32>(), any::<u64>(), any::<u64>(), any_bytes(4_096)).prop_map(
        |(device, gateway_id, incarnation, connection_id, push_token)| Claim {
            device,
            gateway_id,
            incarnation,
            connection_id,
            push_token,
        },
    )
}

fn any_enqueue() -> impl Strategy<Value = Enqueue> {
    let kind = prop_oneof![Just(MessageKind::Content), Just(MessageKind::Receipt)];
    (any_device(), 0_u16.., any::<[u8; 16]>(), any_device(), any::<u64>(), kind, any_bytes(2_000))
        .prop_map(|(to, to_device, message_id, from, ttl_ms, kind, body)| Enqueue {
            to_user: to.user,
            to_device,
            message_id,
            from,
            ttl_ms,
            kind,
            body,
        })
}

fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (any::<[u8; 16]>(), 0_u8..=127).prop_map(|(dedup_key, generation)| {
            Command::Init(Init { generation, dedup_key, rules: Rules::default() })
        }),
        Just(Command::SetRules(Rules::default())),
        Just(Command::Tick),
        any::<i64>().prop_map(|offset_ms| Command::CorrectDate(CorrectDate { offset_ms })),
        any_claim().prop_map(Command::Claim),
        (any_claim(), any::<u64>()).prop_map(|(claim, token_issued_at_ms)| {
            Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms })
        }),
        (any_claim(), any::<u64>()).prop_map(|(claim, token_issued_at_ms)| {
            Command::ClaimWithUserToken(ClaimWithToken { claim, token_issued_at_ms })
        }),
        (any_device(), 0_u16..).prop_map(|(device, number)| {
            Command::Revoke(Revoke { device: DeviceId { device: number, ..device } })
        }),
        any_device().prop_map(|device| Command::RevokeRemovedDevice(Revoke { device })),
        any_device().prop_map(|device| Command::Erase(Erase { user: device.user })),
        (any_device(), any::<u64>())
            .prop_map(|(device, epoch)| Command::Release(Release { device, epoch })),
        any_device().prop_map(|device| Command::Unregister(Unregister { device })),
        (any_device(), any_bytes(4_096)).prop_map(|(device, push_token)| {
            Command::ForgetPushToken(ForgetPushToken { device, push_token })
        }),
        (any::<u32>(), any::<u64>(), any::<u32>(), 1_u32..10_000).prop_map(
            |(gateway_id, up_to_incarnation, cursor, sessions_max)| {
                Command::Sweep(Sweep { gateway_id, up_to_incarnation, cursor, sessions_max })
            }
        ),
        any_enqueue().prop_map(Command::Enqueue),
        (1_u64.., any_bytes(1_024), any::<(u64, bool, Option<u64>)>(), any_enqueue()).prop_map(
            |(
                ack_within_ms,
                note,
                (memory_bytes_max, has_policy, device_list_version),
                enqueue,
            )| {
                Command::EnqueueWithDeadline(EnqueueWithDeadline {
                    deadline: Box::new(MessageDeadline { ack_within_ms, note }),
                    memory_bytes_max,
                    default_policy: has_policy.then_some(AccessPolicy::AllowedOnly),
                    device_list_version,
                    enqueue: Enqueue { kind: MessageKind::Content, ..enqueue },
                })
            }
        ),
        (any_device(), any::<u64>(), any::<u64>(), proptest::collection::vec(any::<u64>(), 0..20))
            .prop_map(|(device, epoch, up_to_seq, seqs)| {
                Command::Ack(Ack { device, epoch, up_to_seq, seqs })
            }),
        (any_device(), any_bytes(200))
            .prop_map(|(device, reason)| Command::Purge(Purge { device, reason })),
        (any::<[u8; 16]>(), 0_u32..12).prop_map(|(cluster_id, log2)| {
            Command::InitCluster(InitCluster { cluster_id, shards: 1 << log2, generation: 0 })
        }),
        (any::<u64>(), any_text(), any::<[u8; 16]>()).prop_map(|(node_id, address, disk_id)| {
            Command::SetNode(SetNode { node_id, address, disk_id })
        }),
        (any_text(), any_text(), any::<bool>()).prop_map(|(name, address, is_chat)| {
            let kind = if is_chat { GatewayKind::Chat } else { GatewayKind::Gateway };
            Command::RegisterGateway(RegisterGateway { name, address, kind })
        }),
        (any::<u32>(), any::<u64>()).prop_map(|(gateway_id, incarnation)| {
            Command::EndIncarnation(EndIncarnation { gateway_id, incarnation })
        }),
        any::<u32>().prop_map(|to| Command::RaiseFormat(RaiseFormat { to })),
        (any::<[u8; 32]>(), any::<u32>(), any_text()).prop_map(|(sha256, scopes, name)| {
            Command::AddApiKey(AddApiKey { sha256, scopes, name })
        }),
        any::<[u8; 8]>().prop_map(|id| Command::RemoveApiKey(RemoveApiKey { id })),
        any_placement_command(),
        any_split_command(),
        any_device_key_command(),
    ]
}

fn any_split_command() -> impl Strategy<Value = Command> {
    (0_usize..9, 0_u32..4_096, any::<u64>()).prop_map(|(step, shard, id)| {
        let range = ShardRange::new(shard, 4_096).unwrap();
        let of_meta = [
            SplitCommand::Begin(shard),
            SplitCommand::Abort,
            SplitCommand::NoteDefaultCount,
            SplitCommand::Double(range),
            SplitCommand::Advance(range),
        ];
        let of_shard = [
            HandOverCommand::Begin(range),
            HandOverCommand::Abort(id),
            HandOverCommand::Seal(id),
            HandOverCommand::Trim(id),
        ];
        [&of_meta.map(Command::Split)[..], &of_shard.map(Command::HandOver)]
            .concat()
            .swap_remove(step)
    })
}

fn any_device_key_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (any_device(), 0_u16..=100, any_bytes(2_000)).prop_map(|(device, one_time_keys, keys)| {
            Command::PublishKeys(PublishKeys { device, one_time_keys, keys })
        }),
        (any_device(), any_device(), any::<[u8; 16]>()).prop_map(
            |(device, claimer, request_id)| {
                Command::ClaimKey(ClaimKey { device, claimer, request_id })
            }
        ),
        (any_device(), any::<u64>(), any::<u64>(), any_bytes(2_000)).prop_map(
            |(device, previous_version, version, list)| {
                let user = device.user;
                Command::SetDeviceList(SetDeviceList { user, previous_version, version, list })
            }
        ),
        (any::<u64>(), any_enqueue()).prop_map(|(device_list_version, enqueue)| {
            Command::EnqueueForDevices(EnqueueForDevices { device_list_version, enqueue })
        }),
    ]
}

fn any_placement_command() -> impl Strategy<Value = Command> {
    let node_state =
        prop_oneof![Just(NodeState::Active), Just(NodeState::Draining), Just(NodeState::Removed)];
    let replica_move = (any::<u32>(), any::<u64>(), any::<u64>())
        .prop_map(|(shard, from, to)| ReplicaMove { shard, from, to });
    prop_oneof![
        (any::<u64>(), node_state, "[a-z]{0,64}").prop_map(|(node_id, state, zone)| {
            Command::SetNodeState(SetNodeState { node_id, state, zone })
        }),
        (any::<u32>(), proptest::collection::vec(any::<u64>(), 0..9))
            .prop_map(|(shard, replicas)| Command::SetPlacement(SetPlacement { shard, replicas })),
        (any::<u64>(), proptest::collection::vec(replica_move, 0..9)).prop_map(
            |(placement_version, moves)| {
                Command::BeginMoves(BeginMoves { placement_version, moves })
            }
        ),
        (any::<u32>(), any::<u64>(), "[a-z]{0,99}").prop_map(|(shard, id, stalled)| {
            Command::NoteMove(NoteMove { shard, id, step: MoveStep::Changing, stalled })
        }),
        (any::<u64>(), any::<[u8; 16]>(), any::<bool>()).prop_map(
            |(node_id, disk_id, is_forgotten)| {
                Command::ReadmitNode(ReadmitNode { node_id, disk_id, is_forgotten })
            }
        ),
        (any::<u32>(), any::<u64>()).prop_map(|(shard, id)| {
            Command::EndMove(EndMove { shard, id, end: MoveEnd::Aborted })
        }),
        any::<([bool; 2], [u64; 3], Option<u32>)>().prop_map(|(flags, nodes, shard)| {
            let mut intent = PlacementIntent::default();
            [intent.is_rebalancing, intent.is_rebalance_forced] = flags;
            intent.forced_drains.extend(nodes);
            intent.shards_to_spread.extend(shard);
            Command::SetIntent(intent)
        }),
    ]
}

fn decode_commands(payload: Bytes) -> Vec<Command> {
    let reader = EntryReader::new(payload).expect("an entry");
    reader.map(|decoded| decoded.expect("a command").command).collect()
}

proptest! {
    #[test]
    fn entry_round_trips_with_the_predicted_length(
        commands in proptest::collection::vec(any_command(), 1..20),
    ) {
        let mut builder = EntryBuilder::new(1_700_000_000_000);
        for command in &commands {
            let len_before = builder.bytes();
            builder.push(command).expect("the command fits into the entry");
            prop_assert_eq!(builder.bytes() - len_before, command.encoded_len());
        }
        prop_assert_eq!(decode_commands(builder.finish()), commands);
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in any_bytes(300)) {
        if let Ok(reader) = EntryReader::new(bytes) {
            let _ = reader.collect::<Result<Vec<_>, _>>();
        }
    }

    #[test]
    fn decoding_a_damaged_entry_never_panics(
        commands in proptest::collection::vec(any_command(), 1..5),
        at in any::<prop::sample::Index>(),
        mask in 1_u8..,
    ) {
        let mut builder = EntryBuilder::new(1);
        for command in &commands {
            builder.push(command).expect("the command fits into the entry");
        }
        let mut damaged = builder.finish().to_vec();
        let at = at.index(damaged.len());
        damaged[at] ^= mask;
        if let Ok(reader) = EntryReader::new(damaged.into()) {
            let _ = reader.collect::<Result<Vec<_>, _>>();
        }
    }
}

#[test]
fn entry_without_commands_ends_after_its_head() {
    let mut bytes = EntryBuilder::new(1).finish().to_vec();
    assert!(EntryReader::new(bytes.clone().into()).is_ok());
    bytes.push(0);
    assert!(EntryReader::new(bytes.into()).is_err(), "there is a byte after the end");
}

#[test]
fn golden_commands_of_format_2() {
    let bob = DeviceId::new("bob", 2);
    let push_token = Bytes::from("t");
    let gateway_id = 3;
    let incarnation = 4;
    let connection_id = 5;
    let device = bob.clone();
    let claim = Claim { device, gateway_id, incarnation, connection_id, push_token: Bytes::new() };
    let golden: [(Command, &[u8]); 4] = [
        (
            Command::ForgetPushToken(ForgetPushToken { device: bob.clone(), push_token }),
            b"\x14\x02\x03bob\x01\x00t",
        ),
        (
            Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms: 0x0102 }),
            b"\x15\x02\x01\0\0\0\0\0\0\x02\x03bob\x03\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0",
        ),
        (Command::Revoke(Revoke { device: bob }), b"\x16\x02\x03bob"),
        (Command::Erase(Erase { user: "bob".into() }), b"\x17\x03bob"),
    ];
    for (command, expected) in golden {
        let mut builder = EntryBuilder::new(1);
        builder.push(&command).expect("the command fits into the entry");
        let payload = builder.finish();
        assert_eq!(payload[11..], *expected);
        assert_eq!(decode_commands(payload), [command]);
    }
}

#[test]
fn golden_commands_of_format_3() {
    let bob = DeviceId::new("bob", 2);
    let al = DeviceId::new("al", 1);
    let enqueue = Enqueue {
        to_user: "bob".into(),
        to_device: 0,
        message_id: [0xAB; 16],
        from: al.clone(),
        ttl_ms: 6,
        kind: MessageKind::Content,
        body: "hi".into(),
    };
    let golden: [(Command, &[u8]); 4] = [
        (
            Command::PublishKeys(PublishKeys {
                device: bob.clone(),
                one_time_keys: 3,
                keys: "keys".into(),
            }),
            b"\x18\x03\x1a\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x02\x03bobkeys",
        ),
        (
            Command::ClaimKey(ClaimKey {
                device: bob.clone(),
                claimer: al,
                request_id: *b"0123456789abcdef",
            }),
            b"\x19\x02\x03bob\x01\x02al0123456789abcdef",
        ),
        (
            Command::SetDeviceList(SetDeviceList {
                user: bob.user,
                previous_version: 4,
                version: 5,
                list: "list".into(),
            }),
            b"\x1a\x03bob\x04\x05\x04\0list",
        ),
        (
            Command::EnqueueForDevices(EnqueueForDevices { device_list_version: 7, enqueue }),
            b"\x23\x07\0\x03bob\x06\x17\0\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\xab\x01\x02alhi",
        ),
    ];
    for (command, expected) in golden {
        let mut builder = EntryBuilder::new(1);
        builder.push(&command).expect("the command fits into the entry");
        let payload = builder.finish();
        assert_eq!(payload[11..], *expected, "{:?}", payload.slice(11..));
        assert_eq!(decode_commands(payload), [command]);
    }
}

#[test]
fn golden_message_with_a_deadline() {
    let command = Command::EnqueueWithDeadline(EnqueueWithDeadline {
        deadline: Box::new(MessageDeadline { ack_within_ms: 300, note: "n".into() }),
        memory_bytes_max: 5,
        default_policy: Some(AccessPolicy::AllowedOnly),
        device_list_version: Some(7),
        enqueue: Enqueue {
            to_user: "bob".into(),
            to_device: 0,
            message_id: *b"0123456789abcdef",
            from: DeviceId::new("al", 1),
            ttl_ms: 6,
            kind: MessageKind::Content,
            body: "hi".into(),
        },
    });
    let mut builder = EntryBuilder::new(1);
    builder.push(&command).expect("the command fits into the entry");
    let payload = builder.finish();
    let head = b"\x40\xac\x02\x01\0n\x05\x01\x02\x01\x07";
    let message = b"\0\x03bob\x06\x17\x000123456789abcdef\x01\x02alhi";
    assert_eq!(payload[11..], [&head[..], message].concat());
    assert_eq!(decode_commands(payload), [command]);
}

/// Published keys use only some fields of the record's head. The other fields must be zero, so that
/// equal commands have equal bytes.
#[test]
fn published_keys_with_a_message_id_are_refused() {
    let publish =
        PublishKeys { device: DeviceId::new("bob", 2), one_time_keys: 1, keys: "keys".into() };
    let mut builder = EntryBuilder::new(1);
    builder.push(&Command::PublishKeys(publish)).expect("the command fits into the entry");
    let mut payload = builder.finish().to_vec();
    let zeros = payload.windows(16).position(|bytes| bytes == [0; 16]).expect("the message id");
    payload[zeros] = 1;
    let mut reader = EntryReader::new(payload.into()).expect("an entry");
    assert!(reader.next().expect("a command").is_err());
}

#[test]
fn golden_version_1() {
    let bob = DeviceId::new("bob", 2);
    let commands = [
        Command::Claim(Claim {
            device: bob.clone(),
            gateway_id: 3,
            incarnation: 4,
            connection_id: 5,
            push_token: "t".into(),
        }),
        Command::Enqueue(Enqueue {
            to_user: "bob".into(),
            to_device: 0,
            message_id: [0xAB; 16],
            from: DeviceId::new("al", 1),
            ttl_ms: 6,
            kind: MessageKind::Receipt,
            body: "hi".into(),
        }),
        Command::Ack(Ack { device: bob, epoch: 7, up_to_seq: 8, seqs: vec![9] }),
        Command::Tick,
    ];
    let mut builder = EntryBuilder::new(0x0102_0304);
    for command in &commands {
        builder.push(command).expect("the command fits into the entry");
    }
    let payload = builder.finish();
    let hex: String = payload.iter().map(|byte| format!("{byte:02x}")).collect();
    let golden = concat!(
        "01",
        "0403020100000000",
        "0400",
        "10",
        "02",
        "03626f62",
        "03000000",
        "0400000000000000",
        "0500000000000000",
        "010074",
        "20",
        "00",
        "03626f62",
        "06",
        "17",
        "01",
        "abababababababababababababababab",
        "01",
        "02616c",
        "6869",
        "21",
        "02",
        "03626f62",
        "07",
        "08",
        "01",
        "09",
        "03",
    );
    assert_eq!(hex, golden);
    assert_eq!(decode_commands(payload), commands);
}
