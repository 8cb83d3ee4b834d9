//! Records the runs that `released.rs` replays. `scripts/released-data` compiles this folder as a
//! program of a release, so it uses the names of that release.
//!
//! Each run begins in one format, and ends with a rise to the newest. The assertions prove that the
//! runs meet the rules by which the formats differ.

mod random_commands;
mod reply_digest;
#[allow(dead_code)]
mod support;

use std::{fmt::Write, fs, path::Path};

use switchboard_engine::{*, internal::{limits::{DAY_MS, REVOCATION_LIFE_MS}, log::Record}};

use random_commands::RandomCommands;
use support::*;

struct Recorder {
    replica: TestReplica,
    now_ms: u64,
    lines: String,
}

impl Recorder {
    fn begin(group: GroupId, init: Command, format: u32) -> Self {
        let replica = TestReplica::of_group(1, group);
        let mut recorder = Self { replica, now_ms: START_MS, lines: String::new() };
        recorder.apply(&[init, raise(format)]);
        recorder
    }

    fn of_shard(format: u32) -> Self {
        let rules =
            Rules { mailbox_messages_max: 20, dedup_horizon_ms: DAY_MS, ..Rules::default() };
        Self::begin(GROUP, Command::Init(Init { generation: 0, dedup_key: [7; 16], rules }), format)
    }

    fn of_meta_group(format: u32, shards: u32) -> Self {
        let init = InitCluster { cluster_id: [1; 16], shards, generation: 0 };
        Self::begin(META_GROUP, Command::InitCluster(init), format)
    }

    fn shard(&self) -> &Shard {
        &self.replica.shard
    }

    /// Applies one entry, and returns its last reply.
    fn apply(&mut self, commands: &[Command]) -> Reply {
        self.apply_entry(commands, false)
    }

    fn apply_entry(&mut self, commands: &[Command], is_paced: bool) -> Reply {
        let mut builder = EntryBuilder::new(self.now_ms);
        for command in commands {
            builder.push(command).unwrap();
        }
        let mut entry = builder.finish().to_vec();
        entry[0] += u8::from(is_paced);
        let hex = String::from_iter(entry.iter().map(|byte| format!("{byte:02x}")));
        let at = LogId::new(1, self.shard().applied().map_or(1, |it| it.index + 1));
        let mut replies = self.replica.append(at, &EntryPayload::Commands(entry.into()));
        let digest = reply_digest::digest_replies(&replies);
        let hash = self.shard().state_hash().1 as u64;
        let group = self.shard().group();
        writeln!(self.lines, "{group} {hex} {digest:x} {hash:x}").unwrap();
        replies.pop().unwrap()
    }

    fn apply_random(&mut self, source: &mut RandomCommands, entries: usize) {
        for _ in 0..entries {
            self.now_ms += source.pick(&[0, 1, 30, 30, 200, 200, 4_000, 400_000, DAY_MS / 4]);
            let count = source.pick(&[1, 5, 20, 40]);
            let commands = Vec::from_iter((0..count).map(|_| source.command(self.shard())));
            let is_paced = self.shard().format() >= 10 && source.pick(&[true, false]);
            self.apply_entry(&commands, is_paced);
        }
    }

    fn continue_as_successor(&mut self, group: GroupId) {
        let mut export = Vec::new();
        self.shard().export(&mut export).unwrap();
        let predecessor = self.shard().group();
        self.replica = TestReplica::of_group(2, group);
        self.shard().import_predecessor(predecessor, None, &mut &export[..]).unwrap();
        let upto = self.shard().applied().unwrap();
        self.replica.log.append_wait(vec![Record::Purge { group, upto }]).unwrap();
    }
}

fn raise(to: u32) -> Command {
    Command::RaiseFormat(RaiseFormat { to })
}

fn message(to: &str, to_device: u16, number: u64) -> Enqueue {
    enqueue(to, to_device, number, "body").message().unwrap().clone()
}

fn put(name: &str, request: Option<([u8; 16], u64)>) -> Command {
    let key = ValueKey::new(b"", b"", name.as_bytes()).unwrap();
    let mut write = WriteValue::new(key, ValueOperation::Put("v".into()), Expiry::Never);
    write.request = request;
    Command::WriteValue(write)
}

fn revoke(user: &str) -> Command {
    Command::Revoke(Revoke { device: device(user, 1) })
}

fn publish_keys(device: DeviceId) -> Command {
    Command::PublishKeys(PublishKeys { device, one_time_keys: 100, keys: "keys".into() })
}

fn record_mailbox_rules(run: &mut Recorder, format: u32) {
    let receipt = |id| Enqueue { kind: MessageKind::Receipt, ..message("receipts", 1, id) };
    let third = enqueue_reply(run.apply(&[1, 2, 3].map(receipt).map(Command::Enqueue)));
    assert_eq!(third.status == CommandStatus::Ok, format >= 2);

    let second = enqueue_reply(run.apply(&[enqueue("a", 1, 4, "x"), enqueue("b", 1, 4, "x")]));
    assert_eq!(second.status == CommandStatus::Ok, format >= 4);

    run.apply(&[enqueue("new", 0, 5, "for all"), enqueue("new", 1, 6, "for the primary device")]);
    let backlog = claim_reply(run.apply(&[claim(&device("new", 2), 1)])).backlog;
    assert_eq!(backlog, [0, 0, 0, 2, 2, 2, 2, 2, 1, 1][format as usize - 1]);
}

fn record_key_rules(run: &mut Recorder, format: u32) {
    let owner = device("keys", 1);
    let epoch = claim_reply(run.apply(&[publish_keys(owner.clone()), claim(&owner, 1)])).epoch;
    run.apply(&[Command::Enqueue(Enqueue { from: owner.clone(), ..message("keys", 1, 10) })]);
    run.apply(&[enqueue("keys", 1, 11, "read"), ack(&owner, epoch, u64::MAX)]);
    run.apply(&Vec::from_iter((20..41).map(|id| enqueue("keys", 1, id, "one is lost"))));
    let losses = run.shard().mailbox_history(&owner).map_or(0, |it| it.losses);
    assert_eq!(losses > 0, format >= 4);

    let claim_key = |number: u64| {
        let claimer = device(&format!("stranger-{}", number / 10), 1);
        Command::ClaimKey(ClaimKey { device: owner.clone(), claimer, request_id: id(number) })
    };
    let last = run.apply(&Vec::from_iter((0..52).map(claim_key)));
    let Reply::KeyClaimed(KeyClaimReply { key: Some(key), .. }) = last else { panic!() };
    assert_eq!(key.one_time_key.is_none(), format >= 5);
}

fn record_revocation_rules(run: &mut Recorder, format: u32) {
    let issued_at_ms = run.now_ms;
    run.apply(&[claim(&device("user-0", 1), 1)]);
    run.apply(&Vec::from_iter((0..300).map(|number| revoke(&format!("user-{number}")))));
    run.now_ms += REVOCATION_LIFE_MS + 1;
    run.apply(&[Command::Tick]);
    assert_eq!(run.shard().revocation_count() > 0, format >= 10);
    let late = claim_reply(run.apply(&[claim_with_token(&device("user-1", 1), 2, issued_at_ms)]));
    assert_eq!(late.status == CommandStatus::Fenced, format >= 9);
}

/// Old formats trim in larger pieces. Small ones show their order with few records.
fn record_split(run: &mut Recorder) {
    let names = Vec::from_iter((0..40).map(|number| format!("split-{number}")));
    run.apply(&Vec::from_iter(names.iter().flat_map(|name| [put(name, None), revoke(name)])));
    run.apply(&[Command::HandOver(HandOverCommand::Begin(ShardRange::ALL))]);
    let id = run.shard().hand_over().unwrap().id;
    run.apply(&[Command::HandOver(HandOverCommand::Seal(id))]);
    run.apply(&[Command::HandOver(HandOverCommand::Trim(id))]);
    while run.shard().hand_over().is_some() {
        run.apply(&[Command::HandOver(HandOverCommand::TrimPiece(id, 16))]);
    }
}

/// The new format must find the ids, replies and revoked sessions of the old one.
fn record_rise(run: &mut Recorder) {
    let mut names = (0..).map(|number| format!("rise-{number}"));
    let name = names.find(|name| run.shard().range().contains(name.as_bytes())).unwrap();
    let repeated = [put(&name, Some((id(1), 1))), enqueue(&name, 1, 100, "before the rise")];
    run.apply(&[claim(&device(&name, 1), 1), revoke(&name)]);
    run.apply(&repeated);
    run.apply(&[raise(FORMAT_NEWEST)]);
    assert_eq!(enqueue_reply(run.apply(&repeated)).status, CommandStatus::Duplicate);
    assert!(run.shard().revoked_sessions(0).sessions.iter().any(|it| it.device.user == name));
}

fn record_rules(format: u32) -> Recorder {
    let mut run = Recorder::of_shard(format);
    record_mailbox_rules(&mut run, format);
    if format >= 3 {
        record_key_rules(&mut run, format);
    }
    if format >= 2 {
        record_revocation_rules(&mut run, format);
    }
    if format >= 5 {
        record_split(&mut run);
    }
    record_rise(&mut run);
    run
}

/// From format 6 on, a shard that has moved here knows that its dates are those of another cell.
fn record_move(format: u32) -> Recorder {
    let mut run = Recorder::of_shard(format);
    let successor = ShardRange::ALL.group_at_version(1).unwrap();
    run.apply(&[put("moved", None), Command::HandOver(HandOverCommand::BeginMove(successor))]);
    run.continue_as_successor(successor);
    let id = run.shard().hand_over().unwrap().id;
    run.apply(&[Command::HandOver(HandOverCommand::Seal(id)), put("after the seal", None)]);
    assert_eq!(run.shard().calendar() != Calendar::default(), format >= 6);
    run.apply(&[Command::HandOver(HandOverCommand::Trim(id))]);
    record_rise(&mut run);
    run
}

fn record_shard(format: u32) -> Recorder {
    let mut run = Recorder::of_shard(format);
    let mut source = RandomCommands::new(format.into());
    run.apply_random(&mut source, 60);
    run.apply(&[Command::RequireFormat(RequireFormat::new(FORMAT_NEWEST))]);
    run.apply_random(&mut source, 10);
    run
}

fn record_doubling(run: &mut Recorder) {
    let node = Command::SetNode(SetNode { node_id: 1, address: "host:1".into(), disk_id: id(1) });
    let place = |shard| Command::SetPlacement(SetPlacement { shard, replicas: vec![1] });
    run.apply(&[node, place(0), place(1), Command::Split(SplitCommand::Begin(4))]);
    let range = |shard| ShardRange::new(shard, 2).unwrap();
    run.apply(&[Command::Split(SplitCommand::Double(range(0)))]);
    run.apply(&[0, 1].map(|shard| Command::Split(SplitCommand::Advance(range(shard)))));
    assert_eq!(run.shard().meta(|it| (it.shards(), it.split())), (4, None));
}

fn record_meta_group(format: u32, shards: u32) -> Recorder {
    let mut run = Recorder::of_meta_group(format, shards);
    let intent = run.apply(&[Command::SetIntent(PlacementIntent::default())]);
    assert_eq!(intent == Reply::Done(CommandStatus::Ok), format >= 8);
    if shards > 1 {
        if format >= 5 {
            record_doubling(&mut run);
        }
        let mut source = RandomCommands::new(format.into());
        for _ in 0..60 {
            let commands = [(); 3].map(|()| source.meta_command(run.shard()));
            run.now_ms += 100;
            run.apply(&commands);
        }
    }
    run.apply(&[raise(FORMAT_NEWEST)]);
    let keeps_whole_keys = shards > 1 && (5..7).contains(&format);
    assert_eq!(run.shard().meta(|it| it.key_routing()) == KeyRouting::WholeKey, keeps_whole_keys);
    run
}

/// Leaves the runs of earlier releases as they are.
fn main() {
    let root = std::env::args().nth(1).expect("name a directory");
    for format in 1..=FORMAT_NEWEST {
        let dir = Path::new(&root).join(format!("format-{format}"));
        if dir.exists() {
            continue;
        }
        fs::create_dir(&dir).unwrap();
        let save = |name: &str, run: Recorder| fs::write(dir.join(name), run.lines).unwrap();
        save("rules", record_rules(format));
        save("shard", record_shard(format));
        save("meta-group", record_meta_group(format, 2));
        save("meta-group-of-one-shard", record_meta_group(format, 1));
        if format >= 5 {
            save("move", record_move(format));
        }
    }
}
