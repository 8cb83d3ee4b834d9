//! Seeded random commands must give the hashes and the checkpoints that release 0.6.0 gave. Replicas of
//! different releases would otherwise diverge.

use std::path::Path;

use bytes::Bytes;
use switchboard_engine::{
    AccessPolicy, Ack, Claim, ClaimKey, Command, DeviceId, Enqueue, EnqueueFromUser, Erase,
    ForgetPushToken, HandOverCommand, MessageKind, PublishKeys, Purge, RaiseFormat, Reply, Revoke,
    Rules, SetDeviceList, SetListedDevices, Shard, ShardOptions, ShardRange, Sweep, Unregister,
    fs::sim::Random, limits::DAY_MS,
};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::support::{GROUP, LogDriver, TestReplica, id, release};

const ENTRIES: u64 = 400;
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
            let index = replica.shard.checkpoint().expect("checkpoint").index;
            let path = format!("/data/checkpoints/{GROUP}-{index:016x}.ckpt");
            digest.update(&replica.files.content(Path::new(&path)).expect("the checkpoint"));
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
