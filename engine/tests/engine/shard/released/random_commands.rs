//! Seeded commands of all kinds for `record_runs.rs`. A group gets only those of its format.

use bytes::Bytes;
use switchboard_engine::{*, internal::{fs::sim::Random, limits::DAY_MS, steps::{NewStoredReplies, PendingEffects, PendingRounds, StepContext, StepValues, find_stored_replies}}};

use crate::support::{device, id};

const USERS: [&str; 4] = ["ann", "bob", "cid", "eve"];

pub(crate) struct RandomCommands(Random);

impl RandomCommands {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Random::new(seed))
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.below(choices.len() as u64) as usize].clone()
    }

    fn text(&mut self, choices: &[&'static str]) -> Bytes {
        self.pick(choices).into()
    }

    fn device(&mut self) -> DeviceId {
        device(self.pick(&USERS), self.pick(&[1, 1, 1, 2, 2, 3, 300]))
    }

    /// Draws until the format has the command. Each candidate comes with its first format.
    fn draw(&mut self, format: u32, candidate: impl Fn(&mut Self) -> (u32, Command)) -> Command {
        loop {
            let (first_format, command) = candidate(self);
            if first_format > format || command.check().is_err() {
                continue;
            }
            let mark = MarkId::of_call(&id(self.0.below(3)), &command, 0);
            let marked = command.clone().with_mark(mark);
            let is_marked = format >= 10 && marked.check().is_ok() && self.0.one_in(3);
            return if is_marked { marked } else { command };
        }
    }

    pub(crate) fn command(&mut self, shard: &Shard) -> Command {
        self.draw(shard.format(), |source| match source.0.below(20) {
            0..5 => source.session_command(shard),
            5..11 => source.mailbox_command(shard),
            11..13 => source.key_command(shard),
            13 => source.access_command(),
            14..19 => source.value_command(shard),
            _ => source.group_command(shard),
        })
    }

    fn group_command(&mut self, shard: &Shard) -> (u32, Command) {
        let rules = Rules {
            devices_max: self.pick(&[2, 4, 16]),
            drop_oldest: self.0.one_in(2),
            ttl_ms_max: DAY_MS,
            device_idle_ms: DAY_MS,
            ..shard.rules()
        };
        let generation = self.pick(&[0, 0, 1]);
        let offset_ms = self.pick(&[0, -5_000, 60_000]);
        self.pick(&[
            (1, Command::Tick),
            (1, Command::SetRules(rules)),
            (1, Command::Init(Init { generation, dedup_key: [8; 16], rules })),
            (6, Command::CorrectDate(CorrectDate { offset_ms })),
            (7, Command::UseHashTags),
        ])
    }

    fn session_command(&mut self, shard: &Shard) -> (u32, Command) {
        let device = self.device();
        let epoch = shard.session(&device.user, device.device).map_or(0, |it| it.epoch);
        let gateway_id = self.pick(&[1, 2]);
        let incarnation = self.pick(&[1, 2]);
        let connection_id = 1 + self.0.below(6);
        let push_token = self.text(&["", "", "token", "other", "\0"]);
        let claim =
            Claim { device: device.clone(), gateway_id, incarnation, connection_id, push_token };
        let token_issued_at_ms = shard.log_time_ms() - self.pick(&[0, 0, DAY_MS]);
        let login = ClaimWithToken { claim: claim.clone(), token_issued_at_ms };
        let revoked = DeviceId::new(device.user.clone(), self.pick(&[ALL_DEVICES, device.device]));
        match self.0.below(24) {
            0..5 => (1, Command::Claim(claim)),
            5..8 => (2, Command::ClaimWithToken(login)),
            8..13 => (10, Command::ClaimShared(login)),
            13..16 => (1, Command::Release(Release { device, epoch: self.pick(&[epoch, 1]) })),
            16 => (1, Command::Unregister(Unregister { device })),
            17 => {
                let push_token = "token".into();
                (2, Command::ForgetPushToken(ForgetPushToken { device, push_token }))
            }
            18 => (2, Command::Revoke(Revoke { device: revoked })),
            19 => (10, Command::RevokeRemovedDevice(Revoke { device })),
            20..22 => (2, Command::Erase(Erase { user: device.user })),
            22 => {
                let cancel = CancelClaim::new(device, gateway_id, incarnation, connection_id);
                (10, Command::CancelClaim(cancel))
            }
            _ => {
                let sweep = Sweep { gateway_id, up_to_incarnation: 1, cursor: 0, sessions_max: 2 };
                (1, Command::Sweep(sweep))
            }
        }
    }

    fn mailbox_command(&mut self, shard: &Shard) -> (u32, Command) {
        let device = self.device();
        let device_list_version = shard.key_status(&device).device_list_version;
        let enqueue = Enqueue {
            to_user: device.user.clone(),
            to_device: self.pick(&[0, 0, device.device]),
            message_id: id(self.0.below(100)),
            from: self.device(),
            ttl_ms: self.pick(&[0, 0, 0, 50, 3_000]),
            kind: self.pick(&[MessageKind::Content, MessageKind::Content, MessageKind::Receipt]),
            body: self.text(&["a", "a longer body"]),
        };
        match self.0.below(30) {
            0..10 => (1, Command::Enqueue(enqueue)),
            10..14 => {
                (3, Command::EnqueueForDevices(EnqueueForDevices { device_list_version, enqueue }))
            }
            14..24 => {
                let policy = self.pick(&[AccessPolicy::Unset, AccessPolicy::AllowedOnly]);
                let version = self.pick(&[None, Some(device_list_version), Some(1)]);
                (5, Command::EnqueueFromUser(EnqueueFromUser::new(policy, version, enqueue)))
            }
            24..29 => {
                let page = shard.fetch(&device, 0, 100, usize::MAX).unwrap();
                let seqs = Vec::from_iter(page.messages.iter().map(|it| it.seq).chain([0]));
                let epoch = shard.session(&device.user, device.device).map_or(0, |it| it.epoch);
                let epoch = self.pick(&[epoch, epoch, 0, 1]);
                let up_to_seq = self.pick(&seqs);
                (1, Command::Ack(Ack { device, epoch, up_to_seq, seqs: vec![self.pick(&seqs)] }))
            }
            _ => (1, Command::Purge(Purge { device, reason: "test".into() })),
        }
    }

    fn key_command(&mut self, shard: &Shard) -> (u32, Command) {
        let device = self.device();
        let user = device.user.clone();
        let previous_version = shard.key_status(&device).device_list_version;
        match self.0.below(6) {
            0 => {
                let keys = self.text(&["keys", "other keys"]);
                (3, Command::PublishKeys(PublishKeys { device, one_time_keys: 3, keys }))
            }
            1..4 => {
                let request_id = id(self.0.below(5));
                (3, Command::ClaimKey(ClaimKey { device, claimer: self.device(), request_id }))
            }
            4 => {
                let version = previous_version + 1;
                let list = SetDeviceList { user, previous_version, version, list: "list".into() };
                (3, Command::SetDeviceList(list))
            }
            _ => {
                let devices = self.pick(&[vec![1], vec![2], vec![1, 2], vec![2, 3, 300]]);
                let listed = SetListedDevices::new(user, previous_version.max(1), devices);
                (4, Command::SetListedDevices(listed))
            }
        }
    }

    fn access_command(&mut self) -> (u32, Command) {
        use AccessMark::{Allowed, Blocked, Forbidden, Muted};
        let mark = self.pick(&[Allowed, Blocked, Forbidden, Muted]);
        let mut change = AccessChange::default();
        change.marks = vec![(self.text(&USERS), mark, !self.0.one_in(3))];
        change.policy = self.pick(&[None, Some(AccessPolicy::Everybody)]);
        change.users_max = 2;
        let mut charge = BudgetCharge::default();
        charge.costs_ns.fill(1_000_000_000);
        charge.recipients = vec![(self.text(&USERS), self.0.one_in(2))];
        let report = id(self.0.below(2));
        let (first_format, command) = match self.0.below(6) {
            0..3 => (if mark == Muted { 6 } else { 5 }, AccessCommand::Change(change)),
            3 => (5, AccessCommand::Charge(charge)),
            4 => (5, AccessCommand::AddReport(report, "report".into())),
            _ => (5, AccessCommand::RemoveReport(report)),
        };
        (first_format, Command::Access(self.text(&USERS), command))
    }

    fn value_command(&mut self, shard: &Shard) -> (u32, Command) {
        let (first_format, mut write) = self.write(shard);
        let mut request_id = [0; 16];
        request_id[15] = self.pick(&[0, 1, 2, 3, 200, 201]);
        let request = self.0.one_in(3).then(|| (request_id, self.0.below(20)));
        let (second_format, second) = self.write(shard);
        let format_of_both = first_format.max(second_format);
        match self.0.below(8) {
            0 => {
                let mut batch = ValueBatch::new(vec![write, second]);
                batch.request = request;
                (format_of_both.max(6), Command::WriteBatch(batch))
            }
            1 if shard.format() >= 7 => {
                let key = write.key;
                let count = WriteValue::new(key, ValueOperation::Increment(1), write.expiry);
                (7, build_round(shard, count))
            }
            _ => {
                write.request = request;
                (first_format, Command::WriteValue(write))
            }
        }
    }

    fn write(&mut self, shard: &Shard) -> (u32, WriteValue) {
        use ValueCondition::*;
        let user = self.text(&["", "", "ann"]);
        let key = ValueKey::new(&user, b"", &self.text(&["a", "b", "c", "{a}d"])).unwrap();
        let (first_format, operation) = self.operation();
        let soon = Expiry::AtMs(shard.log_time_ms() + 5_000);
        let expiry = self.pick(&[Expiry::Never, Expiry::Keep, Expiry::AfterMs(300), soon]);
        let version = shard.find_value(&key).map_or(0, |it| it.version());
        let mut write = WriteValue::new(key, operation, expiry);
        match self.0.below(8) {
            0 => write.if_version = Some(self.pick(&[0, version])),
            1 => write.condition = self.pick(&[Exists, Expires, NeverExpires]),
            2 => write.condition = self.pick(&[ExpiresEarlier, ExpiresLater, LivesLonger]),
            3 => write.memory_bytes_max = 200 + self.0.below(1_500),
            _ => {}
        }
        write.counts_compactly = shard.format() >= 6;
        (first_format, write)
    }

    fn operation(&mut self) -> (u32, ValueOperation) {
        use FieldAction::{Add, Increment, Put, Remove, Set};
        let action = self.pick(&[Put, Set, Set, Add, Remove, Increment]);
        let name = self.text(&["x", "y", "z"]);
        let change = |kind, value: &[u8]| {
            ValueOperation::Fields(kind, action, Fields::from_iter([(&name, value)]))
        };
        let score = SortedSet::encode_score(self.pick(&[-1.5, 0.0, 2.0]));
        match self.0.below(32) {
            0..8 => (5, ValueOperation::Put(self.text(&["1", "text", "9223372036854775807"]))),
            8 => (5, ValueOperation::Put(vec![b'l'; 5_000].into())),
            9..12 => (5, ValueOperation::Delete),
            12..14 => (5, ValueOperation::Touch),
            14..17 => (5, ValueOperation::Increment(self.pick(&[1, -3]))),
            17 => (5, ValueOperation::DeleteAll),
            18..21 => (6, change(ValueKind::Hash, &1_i64.to_le_bytes())),
            21..24 => (6, change(ValueKind::Set, b"")),
            24..28 => (7, change(ValueKind::SortedSet, &score)),
            28 => (6, ValueOperation::Flush),
            29 => (6, ValueOperation::DeleteRenamed),
            30 => (7, ValueOperation::DeleteExpired),
            _ => (7, ValueOperation::RemoveRanks(0..1)),
        }
    }

    pub(crate) fn meta_command(&mut self, shard: &Shard) -> Command {
        shard.meta(|meta| {
            self.draw(meta.format(), |source| match source.0.below(10) {
                0..3 => source.member_command(meta),
                3..8 => source.placement_command(meta),
                _ => source.growth_command(meta),
            })
        })
    }

    fn member_command(&mut self, meta: &MetaState) -> (u32, Command) {
        let node_id = 1 + self.0.below(3);
        let name = format!("process-{}", self.0.below(3));
        let address = format!("host:{node_id}");
        let gateway_id = self.pick(&[1, 2, 3]);
        let incarnation = meta.gateway(gateway_id).map_or(1, |it| it.incarnation);
        let kind = self.pick(&[GatewayKind::Gateway, GatewayKind::Chat]);
        let key = self.pick(&[1, 2]);
        match self.0.below(8) {
            0..3 => (1, Command::SetNode(SetNode { node_id, address, disk_id: id(node_id) })),
            3..5 => (1, Command::RegisterGateway(RegisterGateway { name, address, kind })),
            5 => (1, Command::EndIncarnation(EndIncarnation { gateway_id, incarnation })),
            6 => (2, Command::AddApiKey(AddApiKey { sha256: [key; 32], scopes: 1, name })),
            _ => (2, Command::RemoveApiKey(RemoveApiKey { id: [key; 8] })),
        }
    }

    fn placement_command(&mut self, meta: &MetaState) -> (u32, Command) {
        let shard = self.0.below(meta.shards().into()) as u32;
        let node_id = 1 + self.0.below(3);
        let placement = meta.placement();
        let move_id = placement.move_of(shard).map_or(0, |it| it.id);
        let from = placement.replicas(shard).and_then(|it| it.first().copied()).unwrap_or(0);
        match self.0.below(12) {
            0..2 => (1, Command::SetPlacement(SetPlacement { shard, replicas: vec![node_id] })),
            2 => {
                let state = self.pick(&[NodeState::Active, NodeState::Active, NodeState::Draining]);
                (1, Command::SetNodeState(SetNodeState { node_id, state, zone: "a".into() }))
            }
            3..6 => {
                let moves = vec![ReplicaMove { shard, from, to: node_id }];
                let placement_version = placement.version();
                (1, Command::BeginMoves(BeginMoves { placement_version, moves }))
            }
            6 => {
                let step = self.pick(&[MoveStep::CatchingUp, MoveStep::Changing]);
                (
                    1,
                    Command::NoteMove(NoteMove {
                        shard,
                        id: move_id,
                        step,
                        stalled: "slow".into(),
                    }),
                )
            }
            7..10 => {
                let end = self.pick(&[MoveEnd::Abort, MoveEnd::Aborted, MoveEnd::Done]);
                (1, Command::EndMove(EndMove { shard, id: move_id, end }))
            }
            10 => {
                let disk_id = id(self.pick(&[node_id, node_id, 9]));
                let is_forgotten = self.0.one_in(2);
                (1, Command::ReadmitNode(ReadmitNode { node_id, disk_id, is_forgotten }))
            }
            _ => {
                let mut intent = PlacementIntent::default();
                intent.is_rebalancing = self.0.one_in(2);
                intent.shards_to_spread.insert(shard);
                (8, Command::SetIntent(intent))
            }
        }
    }

    fn growth_command(&mut self, meta: &MetaState) -> (u32, Command) {
        let range = meta.split().map_or(ShardRange::ALL, |it| it.range);
        let mut map = Box::<CellMap>::default();
        map.cells = vec![CellInfo::default(); 2];
        map.shards = vec![ShardOwner::default(); meta.shards() as usize];
        for (owner, (_, group)) in map.shards.iter_mut().zip(meta.shard_groups()) {
            owner.group = Some(group);
        }
        let set_map = CellCommand::SetMap { based_on: meta.version(), map, nodes: vec![1] };
        let mut gateways = CellGateways::default();
        gateways.version = self.0.below(100);
        gateways.live.insert(1 << 24, (8, "gateway:1".into()));
        match self.0.below(12) {
            0..2 => (5, Command::Split(SplitCommand::Begin(8))),
            2 => (5, Command::Split(SplitCommand::Abort)),
            3..5 => (5, Command::Split(SplitCommand::Double(range))),
            5..8 => (5, Command::Split(SplitCommand::Advance(range))),
            8 => (6, Command::Split(SplitCommand::NoteDefaultCount)),
            9..11 => (5, Command::Cell(set_map)),
            _ => (5, Command::Cell(CellCommand::SetGateways(1, gateways))),
        }
    }
}

fn build_round(shard: &Shard, mut write: WriteValue) -> Command {
    let context = StepContext {
        now_ms: shard.log_time_ms(),
        date_offset_ms: shard.calendar().offset_ms(),
        counts_memory: false,
        may_block: true,
    };
    let mut rounds = PendingRounds::default();
    let mut effects = PendingEffects::default();
    StepValues::new(shard, &rounds, &mut effects, context, None).write(&mut write);
    rounds.add_step(&mut effects);
    rounds.seal();
    let origin = [9; 16];
    let last_ticket = shard.applied().unwrap().index;
    rounds.take_command(vec![NewStoredReplies {
        origin,
        if_version: find_stored_replies(shard, &origin).version,
        answered_below: last_ticket.saturating_sub(5),
        last_ticket,
        data: "replies".into(),
    }])
}
