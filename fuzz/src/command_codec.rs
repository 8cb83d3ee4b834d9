//! Decodes arbitrary bytes as an entry. If this succeeds, encoding the entry must give the same
//! bytes.

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, DeviceId, Rules,
    internal::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, AckNotices, AddApiKey, BudgetCharge,
        CancelClaim, ClaimKey, ClaimWithToken, Command, EndIncarnation, Enqueue, EnqueueForDevices,
        EnqueueFromUser, EnqueueWithDeadline, EntryBuilder, EntryReader, Erase, ForgetPushToken,
        GatewayKind, Init, InitCluster, MarkId, MessageDeadline, NoticeId, PlacementIntent,
        PublishKeys, Purge, PushError, RaiseFormat, RegisterGateway, Release, RemoveApiKey,
        ResumeTab, Revoke, SetDeviceList, SetExpiryRule, SetNode, SetPlacement, ShardRange, Sweep,
        Unregister, ValueBatch, ValueOperation,
        command::{DecodedCommand, ENTRY_HEAD_BYTES, RecordHead},
        limits::SMALL_VALUE_BYTES_MAX,
    },
};

use crate::{
    SeedInput,
    fuzz_replica::{ack, claim, enqueue, put_large_value, sample_value_writes},
};

/// The first byte of a paced entry. [`EntryBuilder`] writes it only within the engine.
const PACED_VERSION: u8 = 2;

/// Returns the seed corpus: entries with all commands of a shard and of the meta group.
pub fn seeds() -> Vec<SeedInput> {
    vec![
        ("shard", build_shard_entry()),
        ("meta", build_meta_entry()),
        ("values", build_entry(&sample_value_writes())),
        ("large", build_entry(&[put_large_value()])),
        ("batch", build_batch_entry()),
        ("paced", build_paced_entry()),
    ]
}

/// Checks one entry.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let payload = Bytes::copy_from_slice(data);
    // Body files contain message records without a command, so the input is also decoded as such a
    // record.
    let _ = RecordHead::split(payload.clone());
    let Ok(reader) = EntryReader::new(payload.clone()) else { return };
    let stamp_ms = reader.stamp_ms();
    let count = reader.len();
    let Ok(decoded) = reader.collect::<Result<Vec<_>, _>>() else { return };
    assert_eq!(decoded.len(), count, "the entry has as many commands as its head says");

    let mut builder = EntryBuilder::new(stamp_ms);
    let mut encoded_len = ENTRY_HEAD_BYTES;
    for item in &decoded {
        check_record(&payload, item);
        match builder.push(&item.command) {
            Ok(()) => encoded_len += item.command.encoded_len(),
            // Encoding refuses an invalid command. Decoding accepts it, because `apply` refuses it
            // later.
            Err(PushError::Refused(status)) => {
                assert_eq!(item.command.check(), Err(status));
                return;
            }
            Err(PushError::Full) => panic!("an entry of {} bytes decoded", data.len()),
        }
    }
    assert_eq!(builder.bytes(), encoded_len, "`encoded_len` is correct");
    let mut again = builder.finish().to_vec();
    if data[0] == PACED_VERSION {
        again[0] = PACED_VERSION;
    }
    assert_eq!(again, payload, "an entry has only one encoding");
}

/// If the command contains a record or a large value, checks its offset, length, CRC and content.
fn check_record(payload: &Bytes, item: &DecodedCommand) {
    let large_value = item.command.value_writes().iter().find_map(|it| match &it.operation {
        ValueOperation::Put(data) => Some(data).filter(|it| it.len() > SMALL_VALUE_BYTES_MAX),
        _ => None,
    });
    let (head, body) = match item.command.unmarked() {
        Command::Enqueue(enqueue)
        | Command::EnqueueFromUser(EnqueueFromUser { enqueue, .. })
        | Command::EnqueueWithDeadline(EnqueueWithDeadline { enqueue, .. })
        | Command::EnqueueForDevices(EnqueueForDevices { enqueue, .. }) => {
            let Enqueue { kind, message_id, from, .. } = enqueue.clone();
            (Some(RecordHead { kind, message_id, from }), &enqueue.body)
        }
        Command::PublishKeys(publish) => (None, &publish.keys),
        _ if let Some(data) = large_value => (None, data),
        _ => {
            assert_eq!(item.record, None);
            return;
        }
    };
    let found = item.record.expect("the command has a record");
    let start = found.offset as usize;
    let record = payload.slice(start..start + found.len as usize);
    assert_eq!(crc32fast::hash(&record), found.crc);
    if large_value.is_some() {
        return assert_eq!(&record, body);
    }
    let (found_head, found_body) = RecordHead::split(record).expect("a valid record");
    assert_eq!(&found_body, body);
    assert!(head.is_none_or(|head| head == found_head));
}

fn build_paced_entry() -> Vec<u8> {
    let mut entry = build_entry(&sample_value_writes());
    entry[0] = PACED_VERSION;
    entry
}

fn build_batch_entry() -> Vec<u8> {
    let [_, touch, increment, ..] = sample_value_writes();
    let commands = [touch, put_large_value(), increment];
    let writes = commands.iter().flat_map(Command::value_writes).cloned();
    build_entry(&[Command::WriteBatch(ValueBatch::new(writes.collect()))])
}

fn build_entry(commands: &[Command]) -> Vec<u8> {
    let mut builder = EntryBuilder::new(1_700_000_000_000);
    commands.iter().for_each(|command| builder.push(command).expect("the commands fit an entry"));
    builder.finish().to_vec()
}

fn build_shard_entry() -> Vec<u8> {
    let device = DeviceId::new("ann", 2);
    let mut builder = EntryBuilder::new(1_700_000_000_000);
    let mut push = |command: Command| builder.push(&command).expect("the commands fit an entry");
    push(Command::Init(Init { generation: 1, dedup_key: [3; 16], rules: Rules::default() }));
    push(Command::SetRules(Rules::default()));
    push(Command::Tick);
    push(claim(&device, 300, b"token"));
    push(Command::Release(Release { device: device.clone(), epoch: 77 }));
    push(Command::Unregister(Unregister { device: device.clone() }));
    let push_token = Bytes::from_static(b"token");
    push(Command::ForgetPushToken(ForgetPushToken { device: device.clone(), push_token }));
    let Command::Claim(claim) = claim(&device, 301, b"") else { unreachable!() };
    let with_token = ClaimWithToken { claim, token_issued_at_ms: 1 << 40 };
    push(Command::ClaimShared(with_token.clone()));
    push(Command::ClaimWithUserToken(with_token.clone()));
    push(Command::ClaimSharedWithUserToken(with_token.clone()));
    push(Command::ResumeTab(ResumeTab { login: with_token.clone(), has_user_token: true }));
    let login = Command::ClaimWithToken(with_token);
    push(login.clone());
    push(Command::Revoke(Revoke { device: device.clone() }));
    push(Command::RevokeRemovedDevice(Revoke { device: device.clone() }));
    let erase = Command::Erase(Erase { user: device.user.clone() });
    let mark_id = MarkId::of_call(&[7; 16], &erase, 0);
    push(erase.clone());
    push(erase.clone().with_mark(mark_id));
    push(login.with_dated_mark(mark_id, 1 << 41));
    push(erase.answered_with(mark_id, CommandStatus::Fenced));
    push(Command::CancelClaim(CancelClaim::new(device.clone(), 1, 2, 3)));
    let sweep = Sweep { gateway_id: 1, up_to_incarnation: 2, cursor: 3, sessions_max: 4 };
    push(Command::Sweep(sweep));
    push(Command::Enqueue(enqueue(&device, 300, &[5; 200])));
    let for_devices =
        EnqueueForDevices { device_list_version: 300, enqueue: enqueue(&device, 301, b"hi") };
    push(Command::EnqueueForDevices(for_devices));
    let from_user =
        EnqueueFromUser::new(AccessPolicy::AllowedOnly, Some(3), enqueue(&device, 302, b"hi"));
    push(Command::EnqueueFromUser(from_user));
    push(Command::EnqueueWithDeadline(EnqueueWithDeadline {
        deadline: Box::new(MessageDeadline { ack_within_ms: 300, note: "note".into() }),
        memory_bytes_max: 1 << 30,
        default_policy: Some(AccessPolicy::Everybody),
        device_list_version: None,
        enqueue: enqueue(&device, 303, b"hi"),
    }));
    let mut change = AccessChange::default();
    let mut charge = BudgetCharge::default();
    change.marks.push(("eve".into(), AccessMark::Blocked, true));
    charge.recipients.push(("bob".into(), true));
    let report = AccessCommand::AddReport([1; 16], "report".into());
    for command in [AccessCommand::Change(change), AccessCommand::Charge(charge), report] {
        push(Command::Access(device.user.clone(), command));
    }
    let keys = Bytes::from_static(b"keys");
    push(Command::PublishKeys(PublishKeys { device: device.clone(), one_time_keys: 2, keys }));
    let claimer = DeviceId::new("bob", 1);
    let request_id = [6; 16];
    push(Command::ClaimKey(ClaimKey { device: device.clone(), claimer, request_id }));
    let user = device.user.clone();
    let list = Bytes::from_static(b"signed");
    push(Command::SetDeviceList(SetDeviceList { user, previous_version: 300, version: 1, list }));
    let namespace = Bytes::from_static(b"carts");
    let ids = vec![NoticeId::from_bytes([5; NoticeId::BYTES])];
    push(Command::AckNotices(AckNotices { namespace: namespace.clone(), ids }));
    let range = ShardRange::ALL;
    push(Command::SetExpiryRule(SetExpiryRule { namespace, lifetime_ms: 1 << 30, range }));
    push(ack(&device, 1 << 40, 1 << 50, vec![1, 300, 1 << 60]));
    push(Command::Purge(Purge { device, reason: Bytes::from_static(b"reason") }));
    builder.finish().to_vec()
}

fn build_meta_entry() -> Vec<u8> {
    let mut builder = EntryBuilder::new(1_700_000_000_000);
    let mut push = |command: Command| builder.push(&command).expect("the commands fit an entry");
    push(Command::InitCluster(InitCluster { cluster_id: [1; 16], shards: 16, generation: 0 }));
    let address = "127.0.0.1:7400".to_owned();
    push(Command::SetNode(SetNode { node_id: 1, address: address.clone(), disk_id: [2; 16] }));
    push(Command::SetPlacement(SetPlacement { shard: 1, replicas: vec![1, 2, 3] }));
    let kind = GatewayKind::Gateway;
    let name = "gw".to_owned();
    push(Command::RegisterGateway(RegisterGateway { kind, name, address }));
    push(Command::EndIncarnation(EndIncarnation { gateway_id: 1, incarnation: 2 }));
    push(Command::RaiseFormat(RaiseFormat { to: 2 }));
    push(Command::AddApiKey(AddApiKey { sha256: [4; 32], scopes: 1, name: "shop".into() }));
    push(Command::RemoveApiKey(RemoveApiKey { id: [4; 8] }));
    let mut intent = PlacementIntent::default();
    intent.forced_drains = [1, 2].into();
    intent.shards_to_spread = [0, 3].into();
    push(Command::SetIntent(intent));
    builder.finish().to_vec()
}
