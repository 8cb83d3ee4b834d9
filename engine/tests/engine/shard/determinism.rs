//! Two replicas apply the same log but take checkpoints and restart at different times. They must
//! return the same replies and have the same state hash at every index. All kinds of commands
//! occur.

use bytes::Bytes;
use switchboard_engine::internal::fs::sim::Random;
use switchboard_engine::{
    DeviceId, MessageKind, Rules,
    internal::{
        Ack, CancelClaim, Claim, ClaimWithToken, Command, EndIncarnation, Enqueue, Erase,
        GatewayKind, Init, InitCluster, META_GROUP, MarkId, Purge, RaiseFormat, RegisterGateway,
        Release, Revoke, SetNode, ShardOptions, Sweep, Unregister,
    },
};

use super::support::{LogDriver, START_MS, TestReplica, id};

const STEPS: usize = 500;

#[test]
fn checkpoints_and_restarts_do_not_change_a_shard() {
    for seed in crate::sample_cases(1..=6) {
        let options = ShardOptions { purge_after_checkpoint: true };
        let pair = (TestReplica::new(seed, options), TestReplica::new(seed + 100, options));
        run_with_seed(seed, pair, any_command);
    }
}

#[test]
fn checkpoints_and_restarts_do_not_change_the_meta_group() {
    for seed in crate::sample_cases(1..=3) {
        let pair = (
            TestReplica::of_group(seed, META_GROUP),
            TestReplica::of_group(seed + 100, META_GROUP),
        );
        run_with_seed(seed, pair, any_meta_command);
    }
}

#[test]
fn checkpoints_and_restarts_do_not_change_lists_budgets_and_shares() {
    for seed in crate::sample_cases(1..=4) {
        let [often, seldom] = [seed, seed + 100].map(|it| TestReplica::new(it, <_>::default()));
        run_with_seed(seed, (often, seldom), super::access::any_access_command);
    }
}

#[test]
fn checkpoints_and_restarts_do_not_change_marks() {
    for seed in crate::sample_cases(1..=4) {
        let [often, seldom] = [seed, seed + 100].map(|it| TestReplica::new(it, <_>::default()));
        run_with_seed(seed, (often, seldom), any_attempt);
    }
}

/// Has few ids, so that attempts meet the marks of others.
fn any_attempt(random: &mut Random) -> Command {
    let device = DeviceId::new("bob", 1);
    let connection_id = 1 + random.below(8);
    let command = match random.below(5) {
        0 => return Command::CancelClaim(CancelClaim::new(device, 1, 1, connection_id)),
        1 => super::support::claim(&device, connection_id),
        _ => any_command(random),
    };
    let id = match command.claim().and_then(MarkId::of_claim) {
        Some(id) => id,
        None => MarkId::of_call(&[random.below(2) as u8], &command, 0),
    };
    let called_at_ms = if command.claim().is_some() { connection_id } else { 0 };
    let marked = command.clone().with_dated_mark(id, called_at_ms);
    if marked.check().is_ok() && !random.one_in(3) { marked } else { command }
}

fn run_with_seed(seed: u64, pair: (TestReplica, TestReplica), command: fn(&mut Random) -> Command) {
    // The first replica takes checkpoints and restarts often, the second one seldom.
    let (mut often, mut seldom) = pair;
    let mut random = Random::new(seed);
    let mut driver = LogDriver::new();
    for step in 0..STEPS {
        driver.now_ms += match random.below(20) {
            0 => random.below(86_400_000),
            1..=5 => random.below(60_000),
            _ => random.below(50),
        };
        let commands: Vec<Command> =
            (0..1 + random.below(4)).map(|_| command(&mut random)).collect();
        // `propose` also checks that both replicas return the same replies.
        driver.propose(&[&often, &seldom], &commands);
        match random.below(12) {
            0 => drop(often.shard.checkpoint().expect("checkpoint")),
            1 => often = often.reopen(),
            2 if step % 5 == 0 => drop(seldom.shard.checkpoint().expect("checkpoint")),
            3 if step % 7 == 0 => seldom = seldom.reopen_after_power_cut(),
            _ => {}
        }
        let hashes = (often.shard.state_hash(), seldom.shard.state_hash());
        assert_eq!(hashes.0, hashes.1, "seed {seed}, step {step}, after {commands:?}");
        let lists = [&often, &seldom].map(|replica| replica.shard.memory().lists);
        assert_eq!(lists[0], lists[1], "seed {seed}, step {step}, after {commands:?}");
        assert_eq!(often.shard.body_bytes(), seldom.shard.body_bytes(), "seed {seed}, step {step}");
    }
}

fn any_device(random: &mut Random) -> DeviceId {
    DeviceId::new(format!("user-{}", random.below(6)), 1 + random.below(5) as u16)
}

fn any_rules(random: &mut Random) -> Rules {
    Rules {
        mailbox_messages_max: 10 + random.below(30) as u32,
        mailbox_bytes_max: 1_000 + random.below(100_000),
        devices_max: 1 + random.below(4) as u16,
        ttl_ms_max: 1 + random.below(2_000_000_000),
        dedup_horizon_ms: 1 + random.below(3_600_000),
        dedup_ids_max: 8 + random.below(100) as u32,
        ..Rules::default()
    }
}

fn any_command(random: &mut Random) -> Command {
    let device = any_device(random);
    match random.below(33) {
        0 => Command::Init(Init {
            generation: random.below(4) as u8,
            dedup_key: [7; 16],
            rules: Rules::default(),
        }),
        1 => Command::SetRules(any_rules(random)),
        2 => Command::Tick,
        3 => Command::Sweep(Sweep {
            gateway_id: random.below(3) as u32,
            up_to_incarnation: random.below(4),
            cursor: 0,
            sessions_max: 1 + random.below(4) as u32,
        }),
        4 => Command::Unregister(Unregister { device }),
        5 => Command::Purge(Purge { device, reason: Bytes::from_static(b"test") }),
        6 | 7 => Command::Release(Release { device, epoch: 0 }),
        8..=12 => {
            let claim = any_claim(random, device);
            let token_issued_at_ms = START_MS + random.below(10 * 86_400_000);
            match random.below(3) {
                0 => Command::Claim(claim),
                1 if claim.device.device > 1 => {
                    Command::ClaimShared(ClaimWithToken { claim, token_issued_at_ms })
                }
                _ => Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms }),
            }
        }
        13..=17 => Command::Ack(Ack {
            device,
            epoch: 0,
            up_to_seq: if random.one_in(2) { u64::MAX } else { random.below(500) << 16 },
            seqs: (0..random.below(4)).map(|_| random.below(500) << 16).collect(),
        }),
        18 => {
            let number = if random.one_in(2) { 0 } else { device.device };
            Command::Revoke(Revoke { device: DeviceId { device: number, ..device } })
        }
        19 => Command::Erase(Erase { user: device.user }),
        20 => Command::RaiseFormat(RaiseFormat { to: 1 + random.below(2) as u32 }),
        _ => Command::Enqueue(Enqueue {
            to_user: device.user,
            to_device: if random.one_in(2) { 0 } else { device.device },
            message_id: id(random.below(3_000)),
            from: DeviceId::new("sender", 1 + random.below(2) as u16),
            ttl_ms: random.below(3) * random.below(200_000_000),
            kind: if random.one_in(5) { MessageKind::Receipt } else { MessageKind::Content },
            body: Bytes::from(vec![3; random.below(400) as usize]),
        }),
    }
}

fn any_claim(random: &mut Random, device: DeviceId) -> Claim {
    Claim {
        device,
        gateway_id: random.below(3) as u32,
        incarnation: random.below(4),
        connection_id: random.next(),
        push_token: Bytes::from(vec![1; random.below(9) as usize]),
    }
}

fn any_meta_command(random: &mut Random) -> Command {
    let number = random.below(5);
    match random.below(6) {
        0 => Command::InitCluster(InitCluster { cluster_id: [1; 16], shards: 16, generation: 0 }),
        1 => Command::SetNode(SetNode {
            node_id: number,
            address: format!("node-{}:1", random.below(9)),
            disk_id: [number as u8; 16],
        }),
        2 | 3 => Command::RegisterGateway(RegisterGateway {
            name: format!("name-{number}"),
            address: "host:1".to_owned(),
            kind: if random.one_in(2) { GatewayKind::Chat } else { GatewayKind::Gateway },
        }),
        4 => Command::EndIncarnation(EndIncarnation {
            gateway_id: number as u32,
            incarnation: random.below(100) << 16,
        }),
        _ => Command::Tick,
    }
}
