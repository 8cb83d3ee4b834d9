//! Seeded random commands must give the hashes and the checkpoints that earlier releases gave. Replicas
//! of different releases would otherwise diverge.

use std::path::Path;

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, DeviceId, MessageKind, Rules,
    internal::{
        AccessChange, AccessCommand, AccessMark, AccessPolicy, Ack, Claim, ClaimKey, Command,
        Enqueue, EnqueueFromUser, Erase, ForgetPushToken, HandOverCommand, PublishKeys, Purge,
        RaiseFormat, Reply, Revoke, SetDeviceList, SetListedDevices, Shard, ShardOptions,
        ShardRange, Sweep, Unregister,
        fs::sim::Random,
        limits::{DAY_MS, REVOCATION_LIFE_MS, REVOCATIONS_MAX},
    },
};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::support::{GROUP, LogDriver, TestReplica, claim, device, id, release, status_of};

const ENTRIES: u64 = 400;
/// So many short commands fit into an entry of the test's log.
const ENTRY_COMMANDS: usize = 2_000;
/// The result of [`run`] in release 0.6.0, for the seeds from 0 on, with format 8.
const DIGESTS: [u64; 6] = [
    0xbfbf_d2e8_ecd4_69b1,
    0x4ce5_fda4_8905_5d76,
    0x3970_03aa_1fff_3db1,
    0xd9bf_893f_9133_5488,
    0x3c7b_961a_af70_13a4,
    0xde49_1ee1_f007_e763,
];

#[test]
fn random_commands_give_the_hashes_and_checkpoints_of_release_0_6() {
    for (seed, digest) in (0..).zip(DIGESTS) {
        assert_eq!(run(seed, 8, |_, _, _| ()), digest, "seed {seed}");
    }
}

/// The result of [`run_full_mailboxes`] in release 0.7.0, for the seeds from 0 on.
const FULL_MAILBOX_DIGESTS: [u64; 4] =
    [0x9a9d_0a2d_7a55_cfbc, 0x2714_8ca8_6d76_c97b, 0xb7e9_a814_3f20_69b4, 0x4ead_d816_a1d5_0d8e];
/// The result of [`run_full_table`] in release 0.7.0.
const FULL_TABLE_DIGEST: u64 = 0xb856_7638_3684_698d;

#[test]
fn in_format_9_full_mailboxes_have_the_ledgers_and_decisions_of_release_0_7() {
    assert_eq!([0, 1, 2, 3].map(run_full_mailboxes), FULL_MAILBOX_DIGESTS);
}

#[test]
fn in_format_9_a_full_table_of_revocations_behaves_as_in_release_0_7() {
    assert_eq!(run_full_table(), FULL_TABLE_DIGEST);
}

/// A shard in format 9, with a digest of its statuses, hashes and checkpoints.
struct RecordedShard {
    replica: TestReplica,
    driver: LogDriver,
    digest: Xxh3,
    refusals: usize,
}

impl RecordedShard {
    fn new(seed: u64, rules: Rules) -> Self {
        let replica = TestReplica::new(seed, ShardOptions { purge_after_checkpoint: true });
        let driver = LogDriver::initialize(&[&replica], rules);
        let mut shard = Self { replica, driver, digest: Xxh3::new(), refusals: 0 };
        shard.propose(&[Command::RaiseFormat(RaiseFormat { to: 9 })]);
        shard
    }

    fn propose(&mut self, commands: &[Command]) {
        for entry in commands.chunks(ENTRY_COMMANDS) {
            let replies = self.driver.propose(&[&self.replica], entry);
            for status in replies.iter().filter_map(status_of) {
                self.digest.update(&[status as u8]);
                self.refusals += usize::from(status != CommandStatus::Ok);
            }
        }
        self.digest.update(&self.replica.shard.state_hash().1.to_le_bytes());
        let revoked = self.replica.shard.revoked_sessions(0);
        self.digest.update(&(revoked.sessions.len() as u64 + revoked.settled).to_le_bytes());
    }

    fn restart_from_checkpoint(mut self) -> Self {
        self.digest.update(&write_checkpoint(&self.replica));
        Self { replica: self.replica.reopen(), ..self }
    }
}

/// Senders keep the mailboxes of Bob full. Messages leave them at the front, in the middle and at the end.
fn run_full_mailboxes(seed: u64) -> u64 {
    let rules = Rules {
        mailbox_messages_max: 1_500,
        mailbox_bytes_max: if seed < 2 { 1 << 20 } else { 15_000 },
        drop_oldest: seed % 2 == 1,
        ..Rules::default()
    };
    let mut shard = RecordedShard::new(seed, rules);
    let mut source = RandomCommands::new(seed);
    let mut friends = AccessChange::default();
    friends.users_max = 2;
    friends.marks = ["ann", "cid"].map(|user| (user.into(), AccessMark::Allowed, true)).into();
    shard.propose(&[Command::Access("bob".into(), AccessCommand::Change(friends))]);
    for entry in 1..=ENTRIES {
        shard.driver.now_ms += source.random.below(500);
        let bob = device("bob", source.pick(&[1, 2]));
        let page =
            shard.replica.shard.fetch(&bob, source.random.below(entry) << 16, 1_024, 1 << 20);
        let waiting = Vec::from_iter(page.expect("fetch").messages.iter().map(|it| it.seq));
        let mut commands = vec![claim(&device("bob", 2), 1)];
        for _ in 0..60 {
            commands.push(source.command_for_full_mailbox(&bob, &waiting, rules));
        }
        shard.propose(&commands);
        if entry % 170 == 0 {
            shard = shard.restart_from_checkpoint();
        }
    }
    let depth = shard.replica.shard.stat(&device("bob", 1)).messages;
    assert!(depth > 500 && shard.refusals > 500, "{depth} messages, {} refusals", shard.refusals);
    shard.digest.digest()
}

/// Revokes and erases beyond the limit, splits the shard, and lets the table expire.
fn run_full_table() -> u64 {
    let mut shard = RecordedShard::new(1, Rules::default());
    let revoke = |number: usize| {
        let device = device(&format!("user-{number}"), (number % 3) as u16);
        if number % 4 == 1 {
            Command::Erase(Erase { user: device.user })
        } else {
            Command::Revoke(Revoke { device })
        }
    };
    shard.propose(&Vec::from_iter((0..9).map(|n| claim(&device(&format!("user-{n}"), 1), 1))));
    // Each day repeats some users of the one before.
    for first in (0..REVOCATIONS_MAX).step_by(25_000) {
        shard.driver.now_ms += DAY_MS;
        shard.propose(&Vec::from_iter((first..first + 26_000).map(revoke)));
    }
    assert_eq!(shard.replica.shard.revocation_count(), REVOCATIONS_MAX);
    shard.propose(&[revoke(7), revoke(2 * REVOCATIONS_MAX)]);
    shard = shard.restart_from_checkpoint();
    shard.propose(&[Command::HandOver(HandOverCommand::Begin(ShardRange::ALL))]);
    let id = shard.replica.shard.hand_over().expect("a split").id;
    shard.propose(&[Command::HandOver(HandOverCommand::Seal(id))]);
    while shard.replica.shard.hand_over().is_some() {
        shard.propose(&[Command::HandOver(HandOverCommand::TrimPiece(id, 2))]);
    }
    for step_ms in [REVOCATION_LIFE_MS - 2 * DAY_MS, 2 * DAY_MS] {
        shard.driver.now_ms += step_ms;
        shard.propose(&[Command::Tick]);
    }
    shard.restart_from_checkpoint().digest.digest()
}

fn write_checkpoint(replica: &TestReplica) -> Vec<u8> {
    let index = replica.shard.checkpoint().expect("checkpoint").index;
    let path = format!("/data/checkpoints/{GROUP}-{index:016x}.ckpt");
    replica.files.content(Path::new(&path)).expect("the checkpoint").to_vec()
}

/// Returns a digest of state hashes and checkpoints. `observe` sees the replies to each entry.
fn run(seed: u64, format: u32, mut observe: impl FnMut(&Shard, &[Bytes], &[Reply])) -> u64 {
    let mut source = RandomCommands::new(seed);
    let rules = Rules {
        devices_max: source.pick(&[2, 4, 16]),
        mailbox_messages_max: source.pick(&[20, 200, 1_000]),
        drop_oldest: seed % 2 == 1,
        ttl_ms_max: DAY_MS,
        device_idle_ms: DAY_MS,
        ..Rules::default()
    };
    let mut replica = TestReplica::new(seed, ShardOptions { purge_after_checkpoint: true });
    let mut driver = LogDriver::initialize(&[&replica], rules);
    let mut digest = Xxh3::new();
    for entry in 1..=ENTRIES {
        let step_ms_max = if source.random.one_in(30) { DAY_MS } else { 200 };
        driver.now_ms += source.random.below(step_ms_max);
        let count = 1 + source.random.below(40);
        let mut commands: Vec<_> = (0..count).map(|_| source.command(&replica.shard)).collect();
        if entry == ENTRIES / 10 {
            commands.insert(commands.len() / 2, Command::RaiseFormat(RaiseFormat { to: format }));
        }
        if let Some(step) = split_step(&replica.shard, entry) {
            commands.insert(commands.len() / 2, Command::HandOver(step));
        }
        let replies = driver.propose(&[&replica], &commands);
        observe(&replica.shard, &source.users, &replies);
        digest.update(&replica.shard.state_hash().1.to_le_bytes());
        if entry % 50 == 0 {
            digest.update(&write_checkpoint(&replica));
        }
        if entry % 170 == 0 {
            replica = replica.reopen();
        }
    }
    digest.digest()
}

/// The run ends with a split.
fn split_step(shard: &Shard, entry: u64) -> Option<HandOverCommand> {
    match ENTRIES - entry {
        30 => Some(HandOverCommand::Begin(ShardRange::ALL)),
        29 => Some(HandOverCommand::Seal(shard.hand_over().expect("a split").id)),
        _ => Some(HandOverCommand::Trim(shard.hand_over()?.id)),
    }
}

struct RandomCommands {
    random: Random,
    users: Vec<Bytes>,
    /// If true, nearly all commands are messages and single acknowledgements, so mailboxes get deep.
    has_backlog: bool,
}

impl RandomCommands {
    /// The names have up to 64 bytes. All lie in one bucket, so that their records share its memory.
    fn new(seed: u64) -> Self {
        let count = [2, 6, 60][seed as usize % 3];
        let names = (0..).map(|n| format!("{n:-<width$}", width = (n + seed as usize) % 65));
        let crowded = names.filter(|name| xxh3_64(name.as_bytes()) << 12 >> 54 == 0);
        let users = crowded.take(count).map(Bytes::from).collect();
        Self { random: Random::new(seed), users, has_backlog: count == 2 }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    fn bytes(&mut self, lengths: &[usize]) -> Bytes {
        vec![self.pick(b"ab"); self.pick(lengths)].into()
    }

    fn device(&mut self) -> DeviceId {
        let user = self.users[self.random.below(self.users.len() as u64) as usize].clone();
        DeviceId::new(user, self.pick(&[1, 1, 1, 2, 2, 3, 300, 301, u16::MAX]))
    }

    fn command(&mut self, shard: &Shard) -> Command {
        let device = self.device();
        let user = device.user.clone();
        let version = shard.key_status(&device).device_list_version;
        let epoch = shard.session(&user, device.device).map_or(0, |session| session.epoch);
        let epoch = self.pick(&[epoch, epoch, 0, 1]);
        let gateway_id = self.pick(&[1, 2, u32::MAX]);
        let incarnation = self.pick(&[1, 2, u64::MAX]);
        let kinds = if self.has_backlog && !self.random.one_in(10) { 35 } else { 100 };
        match self.random.below(kinds) {
            0..30 => self.message(device, version),
            30..42 => self.ack(shard, device, epoch),
            42..57 => {
                let push_token = self.bytes(&[0, 0, 0, 0, 0, 64, 64, 128, 4_096]);
                let connection_id = self.random.below(u64::MAX);
                Command::Claim(Claim { device, gateway_id, incarnation, connection_id, push_token })
            }
            57..69 => release(&device, epoch),
            69..76 => {
                let one_time_keys = self.pick(&[0, 3, 99]);
                let keys = vec![self.pick(b"ab"); 8 * (usize::from(one_time_keys) + 1)].into();
                Command::PublishKeys(PublishKeys { device, one_time_keys, keys })
            }
            76..82 => {
                let request_id = id(self.random.below(20));
                Command::ClaimKey(ClaimKey { device, claimer: self.device(), request_id })
            }
            82..85 => Command::SetDeviceList(SetDeviceList {
                user,
                previous_version: version,
                version: version + self.pick(&[1, 1 << 40]),
                list: self.bytes(&[1, 200, 4_096]),
            }),
            85..90 => {
                let devices = self.pick(&[&[1][..], &[2], &[1, 2], &[2, 3, 300]]).to_vec();
                Command::SetListedDevices(SetListedDevices::new(user, version.max(1), devices))
            }
            90..92 => {
                Command::ForgetPushToken(ForgetPushToken { device, push_token: self.bytes(&[64]) })
            }
            92..96 => Command::Unregister(Unregister { device }),
            96 => Command::Purge(Purge { device, reason: "test".into() }),
            97 => Command::Erase(Erase { user }),
            98 => Command::Revoke(Revoke { device }),
            _ => Command::Sweep(Sweep {
                gateway_id,
                up_to_incarnation: incarnation,
                cursor: 0,
                sessions_max: 5,
            }),
        }
    }

    /// `waiting` has some seqs of the mailbox of `to`.
    fn command_for_full_mailbox(
        &mut self,
        to: &DeviceId,
        waiting: &[u64],
        rules: Rules,
    ) -> Command {
        let device = to.clone();
        match self.random.below(5_000) {
            0 => Command::Unregister(Unregister { device }),
            1..5 => {
                let mailbox_messages_max = self.pick(&[60, 700, 1_500, 1_500, 1_500]);
                Command::SetRules(Rules { mailbox_messages_max, ..rules })
            }
            5..10 if !waiting.is_empty() => {
                Command::Ack(Ack { device, epoch: 0, up_to_seq: waiting[0], seqs: Vec::new() })
            }
            10..600 if !waiting.is_empty() => {
                let seqs = vec![self.pick(waiting), self.pick(waiting), waiting[waiting.len() - 1]];
                Command::Ack(Ack { device, epoch: 0, up_to_seq: 0, seqs })
            }
            _ => {
                let sender = self.pick(&["ann", "ann", "ann", "cid", "eve", "eve", "fay", "bob"]);
                let message = Enqueue {
                    to_user: device.user,
                    to_device: self.pick(&[0, 0, device.device]),
                    message_id: id(self.random.below(u64::MAX)),
                    from: DeviceId::new(sender, 1),
                    ttl_ms: self.pick(&[0, 0, 0, 2_000, 40_000]),
                    kind: self.pick(&[
                        MessageKind::Content,
                        MessageKind::Content,
                        MessageKind::Receipt,
                    ]),
                    body: self.bytes(&[1, 7, 30]),
                };
                Command::EnqueueFromUser(EnqueueFromUser::new(AccessPolicy::Unset, None, message))
            }
        }
    }

    fn message(&mut self, to: DeviceId, version: u64) -> Command {
        let enqueue = Enqueue {
            to_user: to.user,
            to_device: self.pick(&[0, to.device]),
            message_id: id(self.random.below(500)),
            from: self.device(),
            ttl_ms: self.pick(&[0, 0, 0, 50, 3_000]),
            kind: self.pick(&[MessageKind::Content, MessageKind::Content, MessageKind::Receipt]),
            body: self.bytes(&[1, 7, 30]),
        };
        if self.random.one_in(2) {
            return Command::Enqueue(enqueue);
        }
        let version = self.pick(&[None, None, Some(version), Some(1)]);
        Command::EnqueueFromUser(EnqueueFromUser::new(AccessPolicy::Unset, version, enqueue))
    }

    fn ack(&mut self, shard: &Shard, device: DeviceId, epoch: u64) -> Command {
        let page = shard.fetch(&device, 0, 1_024, usize::MAX).expect("fetch");
        let mut choices = vec![0, u64::MAX];
        choices.extend(page.messages.iter().map(|message| message.seq));
        let has_prefix = self.random.one_in(if self.has_backlog { 30 } else { 2 });
        let up_to_seq = if has_prefix { self.pick(&choices) } else { 0 };
        let seqs = (0..self.random.below(4)).map(|_| self.pick(&choices)).collect();
        Command::Ack(Ack { device, epoch, up_to_seq, seqs })
    }
}
