//! Golden-file tests for checkpoints, exports, body files and id files. The `vN` suffix of a file
//! name is the format that introduced the data in that file. All golden files must stay readable.

use std::path::Path;

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, MessageKind, Rules,
    internal::{
        ClaimKey, Command, EntryBuilder, EntryReader, Erase, FORMAT_NEWEST, GatewayKind,
        HandOverCommand, InitCluster, META_GROUP, MarkId, PlacementIntent, PublishKeys,
        RaiseFormat, RegisterGateway, RequireFormat, Revoke, SetDeviceList, SetNode, Shard,
        ShardOptions, ShardRange, SplitCommand, fs::write_atomic, limits::REVOCATION_LIFE_MS,
        replayed::FORMAT_INTENT,
    },
};

use super::marks::{cancel_bob, marked};
use super::support::{
    GROUP, LogDriver, START_MS, TestReplica, claim, claim_tab, claim_with_token, device, enqueue,
    release, resume_tab, with_user_token,
};

const CHECKPOINT: &str = include_str!("golden/checkpoint-v1.hex");
const EXPORT: &str = include_str!("golden/export-v1.hex");
const ENTRY_TABS: &str = include_str!("golden/entry-tabs-v10.hex");
const EXPORT_TABS: &str = include_str!("golden/export-tabs-v10.hex");
const ENTRY_REMOVAL: &str = include_str!("golden/entry-removal-v10.hex");
const EXPORT_REMOVAL: &str = include_str!("golden/export-removal-v10.hex");
const ENTRY_USER_TOKENS: &str = include_str!("golden/entry-user-tokens-v11.hex");
const EXPORT_USER_TOKENS: &str = include_str!("golden/export-user-tokens-v11.hex");
const ENTRY_ENDED_TABS: &str = include_str!("golden/entry-ended-tabs-v11.hex");
const EXPORT_ENDED_TABS: &str = include_str!("golden/export-ended-tabs-v11.hex");
const EXPORT_2: &str = include_str!("golden/export-v2.hex");
const EXPORT_9: &str = include_str!("golden/export-v9.hex");
const ENTRY_MARKS: &str = include_str!("golden/entry-marks-v10.hex");
const EXPORT_MARKS: &str = include_str!("golden/export-marks-v10.hex");
const EXPORT_KEYS: &str = include_str!("golden/export-keys-v3.hex");
const EXPORT_ACCESS: &str = include_str!("golden/export-access-v5.hex");
const ENTRY_FIELDS: &str = include_str!("golden/entry-fields-v6.hex");
const EXPORT_FIELDS: &str = include_str!("golden/export-fields-v6.hex");
const ENTRY_BATCH: &str = include_str!("golden/entry-batch-v6.hex");
const ENTRY_STEPS: &str = include_str!("golden/entry-steps-v7.hex");
const EXPORT_STEPS: &str = include_str!("golden/export-steps-v7.hex");
const ENTRY_SORTED_SETS: &str = include_str!("golden/entry-sorted-sets-v7.hex");
const EXPORT_SORTED_SETS: &str = include_str!("golden/export-sorted-sets-v7.hex");
const EXPORT_VALUES_IN_ORDER: &str = include_str!("golden/export-values-in-order.hex");
const EXPORT_VALUES: &str = include_str!("golden/export-values-v5.hex");
const ENTRY_VALUES: &str = include_str!("golden/entry-values-v5.hex");
const META: &str = include_str!("golden/export-meta-v1.hex");
const BODY_FILE: &str = include_str!("golden/old-v1.hex");
const COMPRESSED_BODY_FILE: &str = include_str!("golden/old-blocks-v3.hex");
const ID_FILE: &str = include_str!("golden/ids-v1.hex");

/// A group with a session, a push token, a message for all devices, and an expired receipt.
fn sample_replica() -> TestReplica {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let Command::Claim(mut with_token) = claim(&device("bob", 2), 5) else { unreachable!() };
    with_token.push_token = Bytes::from_static(b"token");
    driver.propose_one(&[&replica], Command::Claim(with_token));
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "to all"));
    let Command::Enqueue(mut receipt) = enqueue("bob", 1, 2, "receipt") else { unreachable!() };
    receipt.kind = MessageKind::Receipt;
    receipt.ttl_ms = 10;
    driver.propose_one(&[&replica], Command::Enqueue(receipt));
    // The receipt expires, but stays in memory until its bucket is swept.
    driver.now_ms += 10;
    driver.propose_one(&[&replica], Command::Tick);
    replica
}

fn to_hex(bytes: &[u8]) -> String {
    let lines = bytes.chunks(32).map(|line| line.iter().map(|b| format!("{b:02x}")).collect());
    lines.collect::<Vec<String>>().join("\n") + "\n"
}

pub(super) fn from_hex(hex: &str) -> Vec<u8> {
    let digits: Vec<char> = hex.chars().filter(|c| !c.is_whitespace()).collect();
    let byte = |pair: &[char]| u8::from_str_radix(&pair.iter().collect::<String>(), 16);
    digits.chunks(2).map(|pair| byte(pair).expect("hexadecimal")).collect()
}

fn assert_golden(name: &str, content: &[u8], expected: &str) {
    if std::env::var_os("SWITCHBOARD_GOLDEN_WRITE").is_some() {
        let path = format!("{}/tests/engine/shard/golden/{name}", env!("CARGO_MANIFEST_DIR"));
        std::fs::write(path, to_hex(content)).expect("the golden file is writable");
    } else {
        assert_eq!(to_hex(content), expected, "{name}");
    }
}

#[test]
fn the_bytes_of_a_checkpoint_and_its_files_are_stable() {
    let replica = sample_replica();
    let at = replica.shard.checkpoint().expect("checkpoint");
    let content = |path: String| replica.files.content(Path::new(&path)).expect("the file");
    let checkpoint = content(format!("/data/checkpoints/{GROUP}-{:016x}.ckpt", at.index));
    assert_golden("checkpoint-v1.hex", &checkpoint, CHECKPOINT);
    let body_file = content(format!("/data/bodies/{GROUP}/{:010}.old", 1));
    assert_golden("old-v1.hex", &body_file, BODY_FILE);
    let id_file = content(format!("/data/ids/{GROUP}/{:016}.ids", 1));
    assert_golden("ids-v1.hex", &id_file, ID_FILE);
}

/// Another release of the compressor may choose other bytes, so only reading is tested.
#[test]
fn a_compressed_body_file_stays_readable() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: 3 }));
    let bodies = ["far ".repeat(5_000), "away".to_owned()];
    for (number, body) in (1..).zip(&bodies) {
        driver.propose_one(&[&replica], enqueue("bob", 1, number, body.clone()));
    }
    replica.shard.checkpoint().expect("checkpoint");
    let dir = format!("/data/bodies/{GROUP}");
    let name = "0000000001.old";
    if std::env::var_os("SWITCHBOARD_GOLDEN_WRITE").is_some() {
        let written = replica.files.content(&Path::new(&dir).join(name)).expect("the file");
        return assert_golden("old-blocks-v3.hex", &written, "");
    }
    write_atomic(&replica.files, Path::new(&dir), name, &from_hex(COMPRESSED_BODY_FILE)).unwrap();
    let page = replica.reopen().fetch(&device("bob", 1));
    assert!(page.messages.iter().map(|message| &message.body).eq(&bodies));
}

#[test]
fn the_bytes_of_an_export_are_stable_and_can_be_imported() {
    let replica = sample_replica();
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-v1.hex", &export, EXPORT);
    let other = TestReplica::new(2, ShardOptions::default());
    let header = Shard::read_export_header(&mut &from_hex(EXPORT)[..]).expect("header");
    assert_eq!(header.at, replica.shard.applied());
    other.shard.import(&mut &from_hex(EXPORT)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    assert_eq!(other.fetch(&device("bob", 2)), replica.fetch(&device("bob", 2)));
    assert_eq!(other.fetch(&device("bob", 1)).messages.len(), 1, "the receipt has expired");
}

#[test]
fn the_bytes_of_an_export_with_revocations_are_stable_and_can_be_imported() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: 2 }));
    driver.propose_one(&[&replica], claim_with_token(&device("bob", 2), 5, START_MS));
    driver.propose_one(&[&replica], Command::Erase(Erase { user: "bob".into() }));
    driver.propose_one(&[&replica], Command::Revoke(Revoke { device: device("ann", 3) }));
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-v2.hex", &export, EXPORT_2);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_2)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_of_lasting_revocations_and_of_a_message_for_one_device_are_stable() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let revoke = |user, number| Command::Revoke(Revoke { device: device(user, number) });
    let format = Command::RequireFormat(RequireFormat::new(9));
    driver.propose(&[&replica], &[format, revoke("ann", 0), revoke("bob", 3)]);
    driver.now_ms += REVOCATION_LIFE_MS;
    driver.propose(&[&replica], &[revoke("bob", 0), enqueue("bob", 1, 1, "alone")]);
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-v9.hex", &export, EXPORT_9);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_9)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_and_the_ids_of_marks_are_stable() {
    let erase = Command::Erase(Erase { user: "ann".into() });
    let commands = [
        Command::RaiseFormat(RaiseFormat { to: 10 }),
        marked(claim(&device("bob", 1), 5)),
        cancel_bob(6),
        erase.clone().answered_with(MarkId::of_call(&[8; 16], &erase, 1), CommandStatus::Fenced),
        marked(Command::Revoke(Revoke { device: device("bob", 2) })),
    ];
    let mut builder = EntryBuilder::new(START_MS);
    commands.iter().for_each(|command| builder.push(command).expect("room"));
    assert_golden("entry-marks-v10.hex", &builder.finish(), ENTRY_MARKS);

    let replica = TestReplica::new(1, ShardOptions::default());
    LogDriver::initialize(&[&replica], Rules::default()).propose(&[&replica], &commands);
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-marks-v10.hex", &export, EXPORT_MARKS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_MARKS)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn an_entry_that_requires_a_later_format_cannot_be_read() {
    let mut builder = EntryBuilder::new(1);
    builder.push(&Command::RequireFormat(RequireFormat::new(9))).expect("room");
    let entry = builder.finish();
    assert!(entry.ends_with(&[7, 9, 0, 0, 0]));
    let later = [&entry[..entry.len() - 4], &(FORMAT_NEWEST + 1).to_le_bytes()].concat();
    let error = EntryReader::new(later.into()).expect("a head").next().expect("one").unwrap_err();
    assert!(error.to_string().contains("format of a later release"), "{error}");
}

#[test]
fn the_bytes_of_an_export_with_public_keys_are_stable_and_can_be_imported() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    let keys = Bytes::from_static(b"keys");
    let publish = PublishKeys { device: bob.clone(), one_time_keys: 2, keys };
    let user = "bob".into();
    let list = Bytes::from_static(b"signed");
    let claim = ClaimKey { device: bob, claimer: device("ann", 1), request_id: [3; 16] };
    driver.propose_one(&[&replica], Command::PublishKeys(publish));
    driver.propose_one(
        &[&replica],
        Command::SetDeviceList(SetDeviceList { user, previous_version: 0, version: 5, list }),
    );
    driver.propose_one(&[&replica], Command::ClaimKey(claim));
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-keys-v3.hex", &export, EXPORT_KEYS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_KEYS)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_of_an_export_of_the_meta_group_are_stable() {
    let replica = TestReplica::of_group(3, META_GROUP);
    let mut driver = LogDriver::new();
    let cluster = InitCluster { cluster_id: [1; 16], shards: 16, generation: 0 };
    driver.propose_one(&[&replica], Command::InitCluster(cluster));
    let node = SetNode { node_id: 1, address: "127.0.0.1:7400".into(), disk_id: [2; 16] };
    driver.propose_one(&[&replica], Command::SetNode(node));
    let name = "g1".into();
    let address = "127.0.0.1:7415".into();
    let gateway = RegisterGateway { name, address, kind: GatewayKind::Gateway };
    driver.propose_one(&[&replica], Command::RegisterGateway(gateway));
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-meta-v1.hex", &export, META);
    let other = TestReplica::of_group(4, META_GROUP);
    other.shard.import(&mut &from_hex(META)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_of_an_export_with_an_access_table_are_stable_and_can_be_imported() {
    let shard = super::access::BobsShard::sample().replica.shard;
    let mut export = Vec::new();
    shard.export(&mut export).expect("export");
    assert_golden("export-access-v5.hex", &export, EXPORT_ACCESS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_ACCESS)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), shard.state_hash());
    assert_eq!(other.shard.franking_secret(), shard.franking_secret());
}

/// Returns an entry with the commands, and a new replica that has applied it, with its export.
fn encode_and_apply(commands: &[Command]) -> (bytes::Bytes, TestReplica, Vec<u8>) {
    let mut entry = EntryBuilder::new(START_MS);
    for command in commands {
        let before = entry.bytes();
        entry.push(command).expect("room");
        assert_eq!(entry.bytes() - before, command.encoded_len());
    }
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut export = Vec::new();
    LogDriver::initialize(&[&replica], Rules::default()).propose(&[&replica], commands);
    replica.shard.export(&mut export).expect("export");
    (entry.finish(), replica, export)
}

#[test]
fn the_bytes_of_hashes_sets_and_flushes_in_an_entry_and_in_an_export_are_stable() {
    let (entry, _, export) = encode_and_apply(&super::fields::sample_commands());
    assert_golden("entry-fields-v6.hex", &entry, ENTRY_FIELDS);
    assert_golden("export-fields-v6.hex", &export, EXPORT_FIELDS);
}

#[test]
fn the_bytes_of_user_tokens_and_of_their_revocations_are_stable() {
    let revoke_and_remove = |user| {
        let revoke = Revoke { device: device(user, 2) };
        [Command::Revoke(revoke.clone()), Command::RevokeRemovedDevice(revoke)]
    };
    let claims = [
        with_user_token(claim_with_token(&device("bob", 1), 5, START_MS)),
        with_user_token(claim_tab(&device("ann", 700), 6, START_MS)),
    ];
    let (entry, ..) = encode_and_apply(&claims);
    assert_golden("entry-user-tokens-v11.hex", &entry, ENTRY_USER_TOKENS);

    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: 11 }));
    for command in revoke_and_remove("ann") {
        driver.now_ms += 1;
        driver.propose_one(&[&replica], command);
    }
    driver.now_ms += REVOCATION_LIFE_MS;
    driver.propose(&[&replica], &revoke_and_remove("bob"));
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-user-tokens-v11.hex", &export, EXPORT_USER_TOKENS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_of_a_removal_and_of_a_revoked_session_are_stable() {
    let (entry, replica, export) = encode_and_apply(&[
        Command::RaiseFormat(RaiseFormat { to: 10 }),
        claim(&device("bob", 1), 5),
        Command::RevokeRemovedDevice(Revoke { device: device("bob", 1) }),
    ]);
    assert_golden("entry-removal-v10.hex", &entry, ENTRY_REMOVAL);
    assert_golden("export-removal-v10.hex", &export, EXPORT_REMOVAL);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn the_bytes_of_a_tab_in_an_entry_and_in_an_export_are_stable() {
    let (entry, replica, export) = encode_and_apply(&[
        Command::RaiseFormat(RaiseFormat { to: 10 }),
        enqueue("bob", 0, 1, "waits"),
        claim_tab(&device("bob", 40_000), 5, START_MS),
        marked(claim_tab(&device("bob", 40_000), 6, 0)),
    ]);
    assert_golden("entry-tabs-v10.hex", &entry, ENTRY_TABS);
    assert_golden("export-tabs-v10.hex", &export, EXPORT_TABS);
    // This export has the record twice: for the primary device and for the tab.
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &from_hex(EXPORT_TABS)[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    assert_eq!(other.fetch(&device("bob", 40_000)).messages[0].body, "waits");
}

#[test]
fn the_bytes_of_an_ended_tab_and_of_used_and_unused_primary_devices_are_stable() {
    let tab = device("bob", 40_000);
    let (entry, replica, export) = encode_and_apply(&[
        Command::RaiseFormat(RaiseFormat { to: 10 }),
        Command::RaiseFormat(RaiseFormat { to: 11 }),
        claim_tab(&tab, 5, START_MS),
        with_user_token(resume_tab(&tab, 6, START_MS)),
        release(&tab, 0),
        enqueue("bob", 0, 1, "for the ended tab"),
        claim(&device("ann", 2), 7),
        enqueue("ann", 2, 2, "for one device"),
    ]);
    assert_golden("entry-ended-tabs-v11.hex", &entry, ENTRY_ENDED_TABS);
    assert_golden("export-ended-tabs-v11.hex", &export, EXPORT_ENDED_TABS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    assert_eq!(other.fetch(&tab).messages[0].body, "for the ended tab");
}

#[test]
fn the_bytes_of_sorted_sets_and_long_keys_in_an_entry_and_in_an_export_are_stable() {
    let (entry, _, export) = encode_and_apply(&super::fields::sample_sorted_set_commands());
    assert_golden("entry-sorted-sets-v7.hex", &entry, ENTRY_SORTED_SETS);
    assert_golden("export-sorted-sets-v7.hex", &export, EXPORT_SORTED_SETS);
}

#[test]
fn the_bytes_of_values_in_an_entry_and_in_an_export_are_stable() {
    let (entry, replica, export) = encode_and_apply(&super::values::sample_commands());
    assert_golden("entry-values-v5.hex", &entry, ENTRY_VALUES);
    assert_golden("export-values-in-order.hex", &export, EXPORT_VALUES_IN_ORDER);
    // Release 0.3.0 wrote the same records in another order.
    for export in [export, from_hex(EXPORT_VALUES)] {
        let other = TestReplica::new(2, ShardOptions::default());
        other.shard.import(&mut &export[..]).expect("import");
        assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    }
}

#[test]
fn the_bytes_of_a_batch_in_an_entry_are_stable() {
    let commands = super::values::sample_commands();
    let writes = commands[..2].iter().flat_map(Command::value_writes).cloned();
    let mut batch = switchboard_engine::internal::ValueBatch::new(writes.collect());
    (batch.request, batch.writes[0].counts_compactly) = (Some(([9; 16], 300)), true);
    let batch = Command::WriteBatch(batch);
    let mut entry = EntryBuilder::new(START_MS);
    let before = entry.bytes();
    entry.push(&batch).expect("room");
    assert_eq!(entry.bytes() - before, batch.encoded_len());
    assert_golden("entry-batch-v6.hex", &entry.finish(), ENTRY_BATCH);
}

#[test]
fn the_bytes_of_a_split_in_an_entry_and_in_exports_are_stable() {
    let range = ShardRange::new(0, 2).unwrap();
    let id = 2 << 16;
    let of_shard = [
        HandOverCommand::Begin(range),
        HandOverCommand::Seal(id),
        HandOverCommand::Trim(id),
        HandOverCommand::Abort(id),
    ];
    let of_meta = [
        SplitCommand::Begin(8),
        SplitCommand::Double(range),
        SplitCommand::Advance(range),
        SplitCommand::Abort,
    ];
    let commands = [of_shard.map(Command::HandOver), of_meta.map(Command::Split)].concat();
    let mut entry = EntryBuilder::new(START_MS);
    commands.iter().for_each(|command| entry.push(command).expect("room"));
    let mut bytes = entry.finish().to_vec();
    let shard = TestReplica::new(1, ShardOptions::default());
    let driver = LogDriver::initialize(&[&shard], Rules::default());
    for (replica, mut driver) in [(shard, driver), super::splits::create_cluster()] {
        driver.propose(&[&replica], &commands);
        replica.shard.export(&mut bytes).expect("export");
    }
    assert_golden("split-v5.hex", &bytes, include_str!("golden/split-v5.hex"));
}

#[test]
fn the_bytes_of_a_removed_cell_are_stable_and_its_gateways_have_ended() {
    use switchboard_engine::internal::{
        CellCommand, CellGateways, CellMap, CellPhase, codec::ByteReader,
    };
    let mut map = Box::<CellMap>::default();
    let mut gateways = CellGateways::default();
    map.cells = vec![Default::default(); 2];
    map.shards = vec![Default::default(); 2];
    gateways.version = 9;
    gateways.live = [(1 << 24, (8, "g:1".into()))].into();
    let (meta, mut driver) = super::splits::create_cluster();
    for is_removed in [false, true] {
        map.cells[1].is_removed = is_removed;
        let based_on = meta.shard.meta(|it| it.version());
        let set_map = CellCommand::SetMap { based_on, map: map.clone(), nodes: vec![] };
        let commands = [set_map, CellCommand::SetGateways(1, gateways.clone())];
        driver.propose(&[&meta], &commands.map(Command::Cell));
        assert_eq!(meta.shard.meta(|it| it.has_ended(1 << 24, 8)), is_removed);
    }
    map.own = 1;
    map.phase = CellPhase::Removed;
    let mut bytes = bytes::BytesMut::new();
    map.encode(&mut bytes);
    let decode = |bytes: &[u8]| CellMap::decode(&mut ByteReader::new(bytes.to_vec().into()));
    assert_eq!(decode(&bytes), Ok(*map));
    assert!(decode(&[&bytes[..bytes.len() - 1], &[2]].concat()).is_err(), "there is no cell 2");
    assert_golden("removed-cell-v6.hex", &bytes, include_str!("golden/removed-cell-v6.hex"));
}

#[test]
fn the_bytes_of_cells_in_an_entry_and_in_exports_are_stable() {
    use switchboard_engine::internal::{CellCommand, CellGateways, CellMap};
    let successor = ShardRange::new(0, 2).unwrap().group_at_version(1).unwrap();
    let mut map = Box::<CellMap>::default();
    let mut gateways = CellGateways::default();
    map.cells = vec![Default::default(); 2];
    map.shards = vec![Default::default(); 2];
    (map.cells[1].name, map.cells[1].addresses) = ("b".into(), vec!["b:1".into()]);
    (map.shards[0].group, map.shards[1].cell, map.shards[1].version) = (Some(1), 1, 3);
    let departure = map.departure.get_or_insert_default();
    departure.successor = successor;
    departure.partner = 1;
    departure.sources = vec!["a:1".into()];
    gateways.version = 9;
    gateways.live = [(1 << 24, (8, "g:1".into()))].into();
    let meta = super::splits::create_cluster();
    let shard = TestReplica::new(1, ShardOptions::default());
    let based_on = meta.0.shard.meta(|it| it.version());
    let commands = [
        Command::HandOver(HandOverCommand::BeginMove(successor)),
        Command::HandOver(HandOverCommand::Seal(2 << 16)),
        Command::Cell(CellCommand::SetMap { based_on, map, nodes: vec![1] }),
        Command::Cell(CellCommand::SetGateways(1, gateways)),
    ];
    let mut entry = EntryBuilder::new(START_MS);
    commands.iter().for_each(|command| entry.push(command).expect("room"));
    let mut bytes = entry.finish().to_vec();
    let driver = LogDriver::initialize(&[&shard], Rules::default());
    for (replica, mut driver) in [(shard, driver), meta] {
        driver.propose(&[&replica], &commands);
        let start = bytes.len();
        let copy = TestReplica::of_group(2, replica.shard.group());
        replica.shard.export(&mut bytes).expect("export");
        copy.shard.import(&mut &bytes[start..]).expect("import");
        assert_eq!(copy.shard.state_hash(), replica.shard.state_hash());
        let has_gateway = copy.shard.meta(|it| it.gateway_address(1 << 24, 8).is_some());
        assert_ne!(has_gateway, copy.shard.range() == ShardRange::NONE);
    }
    assert_golden("cells-v5.hex", &bytes, include_str!("golden/cells-v5.hex"));
}

#[test]
fn the_bytes_of_steps_and_hash_tags_are_stable() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut entry = EntryBuilder::new(START_MS);
    for command in [Command::UseHashTags, super::steps::sample_round(&replica.shard)] {
        let before = entry.bytes();
        entry.push(&command).expect("room");
        assert_eq!(entry.bytes() - before, command.encoded_len());
        driver.propose_one(&[&replica], command);
    }
    assert_golden("entry-steps-v7.hex", &entry.finish(), ENTRY_STEPS);
    let mut export = Vec::new();
    replica.shard.export(&mut export).expect("export");
    assert_golden("export-steps-v7.hex", &export, EXPORT_STEPS);
    let other = TestReplica::new(2, ShardOptions::default());
    other.shard.import(&mut &export[..]).expect("import");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
}

#[test]
fn an_intent_needs_its_format_and_its_bytes_are_stable() {
    let mut intent = PlacementIntent::default();
    intent.is_rebalancing = true;
    intent.forced_drains = [2, 5].into();
    intent.shards_to_spread = [0].into();
    let command = Command::SetIntent(intent.clone());
    let read_intent = |it: &TestReplica| it.shard.meta(|meta| meta.placement().intent().clone());
    let (meta, mut driver) = super::splits::create_cluster();
    for (to, expected) in
        [(FORMAT_INTENT - 1, &PlacementIntent::default()), (FORMAT_INTENT, &intent)]
    {
        driver.propose(&[&meta], &[Command::RaiseFormat(RaiseFormat { to }), command.clone()]);
        assert_eq!(read_intent(&meta), *expected);
    }

    let mut entry = EntryBuilder::new(START_MS);
    entry.push(&command).expect("room");
    let mut bytes = entry.finish().to_vec();
    let export_start = bytes.len();
    meta.shard.export(&mut bytes).expect("export");
    assert_golden("intent-v8.hex", &bytes, include_str!("golden/intent-v8.hex"));
    let copy = TestReplica::of_group(2, META_GROUP);
    copy.shard.import(&mut &bytes[export_start..]).expect("import");
    assert_eq!(read_intent(&copy), intent);
    assert_eq!(copy.shard.state_hash(), meta.shard.state_hash());
}

#[test]
fn the_bytes_of_rules_and_notices_are_stable() {
    use super::notice_support::{CARTS, KeepingShard, ack_notices, name, put, set_rule};
    let mut shard = KeepingShard::new();
    shard.propose([put(name("ann", CARTS, "a"), "kept", 1), put(name("", CARTS, "{b}c"), "", 1)]);
    shard.settle_after(1);
    let mut entry = EntryBuilder::new(START_MS);
    for command in [set_rule(CARTS, 1_000), ack_notices(CARTS, shard.ids())] {
        let before = entry.bytes();
        entry.push(&command).expect("room");
        assert_eq!(entry.bytes() - before, command.encoded_len());
    }
    let mut bytes = entry.finish().to_vec();
    shard.one.shard.export(&mut bytes).expect("export");
    assert_golden("notices-v11.hex", &bytes, include_str!("golden/notices-v11.hex"));
    assert_eq!(shard.reload().texts(), ["kept", ""]);
}
