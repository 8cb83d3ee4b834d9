//! Runs commands of all kinds, checkpoints, restarts, power cuts and moves to another disk. After
//! each step, compares the shard with a model made of ordinary maps.

use bytes::Bytes;
use switchboard_engine::{
    DeviceId, LogId, MessageKind, Rules,
    internal::{
        Claim, ClaimWithToken, Command, Enqueue, EntryPayload, Erase, FORMAT_NEWEST, Init,
        Position, Purge, RaiseFormat, Release, ResumeTab, Revoke, Sweep, Unregister,
    },
};

use crate::{
    SeedInput,
    fuzz_replica::{FuzzReplica, START_MS, ack, enqueue},
    input::FuzzInput,
    shard_model::{ShardModel, check_reply, check_totals, check_users},
    value_model::ValueModel,
};

const USERS: [&str; 3] = ["ann", "bob", "a user whose name fits no slot that a map has in place"];
const DEVICES: u8 = 4;
const STEPS_MAX: usize = 100;
const CONNECTIONS: u8 = 5;

/// Rules with small limits, so that short inputs reach them.
fn small_rules(is_tight: bool, drop_oldest: bool) -> Rules {
    Rules {
        mailbox_messages_max: if is_tight { 10 } else { 20 },
        mailbox_bytes_max: if is_tight { 1_000 } else { 4_000 },
        devices_max: 3,
        device_idle_ms: 120_000,
        ttl_ms_max: 100_000,
        dedup_horizon_ms: 8_000,
        dedup_ids_max: 1_000_000,
        drop_oldest,
    }
}

/// Returns the seed corpus: inputs with all kinds of steps, and inputs with many claims and values.
pub fn seeds() -> Vec<SeedInput> {
    let every = |steps: u8| (0..steps).flat_map(|n| [n, n, n / 3, n / 2, n, n % 7]).collect();
    let claims = (0..120_u8).flat_map(|n| [4, n % 3, n % 4, n]).collect();
    let write = |n: u8| [32 + n % 2 * 8, n % 4 * 5, n / 3, n, n % 7, n / 2, n % 13, n];
    let values = (0..45)
        .flat_map(|n| [&write(n)[..], &[[26, 9], [28, 30], [29, n]][usize::from(n % 3)]].concat());
    // Mostly changes of fields in two keys, without conditions. Now and then come a checkpoint, a restart
    // and an import.
    let fields = |seed: u64, change: u8| {
        let mut random = switchboard_engine::internal::fs::sim::Random::new(seed);
        let mut step = move |n: usize| {
            let [name, operation, choice, expiry] =
                [2, 8, 256, 4].map(|end| random.below(end) as u8);
            let write = [
                32,
                name * 4,
                [0, 3, 5, 12, change, change, change, change][usize::from(operation)],
                choice,
                expiry,
                90,
                3,
                2,
            ];
            [&write[..], [&[28][..], &[29, 1], &[30]].get(n % 15).copied().unwrap_or_default()]
                .concat()
        };
        (0..80).flat_map(&mut step).collect()
    };
    vec![
        ("fields", fields(1, 8)),
        ("more-fields", fields(2, 8)),
        ("sorted-sets", fields(3, 13)),
        ("every", every(240)),
        ("few", every(30)),
        ("claims", claims),
        ("values", values.collect()),
    ]
}

/// Runs the steps of one input.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let mut replica = FuzzReplica::new_initialized(small_rules(false, false));
    let mut model = ShardModel::new(small_rules(false, false), START_MS);
    let mut values = ValueModel::default();
    let mut now_ms = START_MS;
    let mut steps_left = STEPS_MAX;
    while !input.is_empty() && steps_left > 0 {
        steps_left -= 1;
        let kind = input.u8() % 42;
        match kind {
            0..=24 => {
                replica.now_ms = now_ms;
                propose_commands(&mut replica, &mut model, &mut values, kind, &mut input);
            }
            25..=27 => now_ms += u64::from(input.u8()) * [10, 100, 1_000][usize::from(kind - 25)],
            28 => drop(replica.shard.checkpoint().expect("a checkpoint")),
            29 => {
                let hash = replica.shard.state_hash();
                replica = replica.reopen(input.u8() % 2 == 1).expect("a disk that works");
                assert_eq!(replica.shard.state_hash(), hash, "a restart changes nothing");
            }
            30 => replica = move_to_other_disk(&replica),
            40.. => {
                replica.now_ms = now_ms;
                model.advance_to(now_ms);
                values.propose_batch(&mut replica, model.generation, &mut input);
            }
            32.. => {
                replica.now_ms = now_ms;
                model.advance_to(now_ms);
                values.propose_write(&mut replica, model.generation, &mut input);
            }
            31 => {
                let at = replica.shard.applied().expect("an initialized shard");
                let next = LogId::new(at.term, at.index + 1);
                let payload = EntryPayload::Membership(Bytes::from_static(b"members"));
                replica.append(next, &payload).expect("a membership");
            }
        }
        check_users(&replica.shard, &model, &USERS);
        values.check_reads(&replica.shard, model.now_ms);
        values.check_scans(&replica.shard, model.now_ms);
        if (28..32).contains(&kind) {
            check_totals(&replica.shard, &model);
        }
    }
    check_totals(&replica.shard, &model);
}

/// Exports the shard and imports it on another disk.
fn move_to_other_disk(replica: &FuzzReplica) -> FuzzReplica {
    let export = replica.export().expect("an export");
    let other = FuzzReplica::new_initialized(small_rules(true, false));
    other.import(&export).expect("a whole export");
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash(), "a move changes nothing");
    other
}

/// Proposes an entry of up to three commands.
fn propose_commands(
    replica: &mut FuzzReplica,
    model: &mut ShardModel,
    values: &mut ValueModel,
    kind: u8,
    input: &mut FuzzInput<'_>,
) {
    let count = 1 + usize::from(kind % 3);
    let commands: Vec<Command> = (0..count).map(|_| choose_command(model, kind, input)).collect();
    let replies = replica.propose(&commands);
    assert_eq!(replies.len(), commands.len());
    model.advance_to(replica.now_ms);
    let index = replica.shard.applied().expect("an entry was applied").index;
    for (place, (command, reply)) in commands.iter().zip(&replies).enumerate() {
        let place = u16::try_from(place).expect("few commands");
        let position = Position::new(model.generation, index, place).expect("small numbers");
        check_reply(model, position.get(), command, reply);
        if let Command::Erase(erase) = command {
            values.erase(&erase.user);
        }
    }
}

fn choose_command(model: &ShardModel, kind: u8, input: &mut FuzzInput<'_>) -> Command {
    let user = USERS[usize::from(input.below(3))];
    let device = DeviceId::new(user, 1 + u16::from(input.below(DEVICES)));
    let known = model.device(&device);
    let choice = input.u8();
    let epoch = match (choice % 4, known.session) {
        (0, _) => 0,
        (1, _) => 1 << 20,
        (_, session) => session.map_or(1, |session| session.epoch),
    };
    let seq = |n: u8| known.mailbox.get(usize::from(n)).map_or(u64::from(n), |w| w.seq);
    let login = |device| ClaimWithToken {
        claim: claim(device, choice),
        token_issued_at_ms: model.now_ms + 1_000 - u64::from(choice) * 100,
    };
    match kind {
        0..=9 => {
            let to_all = kind < 3;
            let to = if to_all { DeviceId { device: 0, ..device } } else { device };
            let body = vec![choice; usize::from(input.u8()) * usize::from(1 + kind % 2)];
            let message_kind = if kind == 9 { MessageKind::Receipt } else { MessageKind::Content };
            let ttl_ms = u64::from(input.u8()) * 500;
            let message = enqueue(&to, u64::from(choice), &body);
            Command::Enqueue(Enqueue { ttl_ms, kind: message_kind, ..message })
        }
        13 if device.device > 1 => Command::ClaimSharedWithUserToken(login(device)),
        12 if device.device > 1 => Command::ClaimShared(login(device)),
        11 if device.device > 1 && choice >= 64 => {
            Command::ResumeTab(ResumeTab { login: login(device), has_user_token: choice >= 192 })
        }
        10..=13 => Command::Claim(claim(device, choice)),
        14 if choice.is_multiple_of(2) => Command::ClaimWithUserToken(login(device)),
        14 => Command::ClaimWithToken(login(device)),
        15..=16 => Command::Release(Release { device, epoch }),
        17 if choice < 128 => Command::Unregister(Unregister { device }),
        17 => Command::Erase(Erase { user: device.user }),
        18..=20 => {
            let up_to_seq = if choice >= 250 { u64::MAX } else { seq(choice / 8) };
            let acked_seqs = (0..choice % 3).map(|_| seq(input.u8() % 16)).collect();
            ack(&device, epoch, if kind == 20 { 0 } else { up_to_seq }, acked_seqs)
        }
        21 if choice < 128 => {
            let number = if choice.is_multiple_of(2) { 0 } else { device.device };
            let revoke = if choice < 96 { Command::Revoke } else { Command::RevokeRemovedDevice };
            revoke(Revoke { device: DeviceId { device: number, ..device } })
        }
        21 => Command::Purge(Purge { device, reason: Bytes::from_static(b"fuzz") }),
        22 => Command::Sweep(Sweep {
            gateway_id: 1,
            up_to_incarnation: u64::from(choice % CONNECTIONS),
            cursor: 0,
            sessions_max: 10_000,
        }),
        23 if choice < 32 => Command::RaiseFormat(RaiseFormat { to: 1 + u32::from(choice % 3) }),
        23 if choice < 48 => Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST }),
        23 => Command::SetRules(small_rules(choice % 2 == 1, choice % 4 > 1)),
        _ => {
            let generation = model.generation + u8::from(choice % 4 == 3 && model.generation < 100);
            Command::Init(Init { generation, dedup_key: [1; 16], rules: small_rules(true, false) })
        }
    }
}

fn claim(device: DeviceId, choice: u8) -> Claim {
    Claim {
        device,
        gateway_id: 1,
        // Equal to the connection id, so that the model can tell which sessions a sweep ends.
        incarnation: u64::from(choice % CONNECTIONS),
        connection_id: u64::from(choice % CONNECTIONS),
        push_token: Bytes::new(),
    }
}
