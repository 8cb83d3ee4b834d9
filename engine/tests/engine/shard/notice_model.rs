//! Random writes, rules and acks on two replicas, compared with a model in which each value expires at
//! once. The replicas often have a backlog, so they free values late and in another order.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use switchboard_engine::{
    Expiry,
    internal::{
        Command, Erase, Reply, ValueKey,
        ValueOperation::{Delete, DeleteAll, Flush, Put, Touch},
        ValueOutcome, WriteValue,
        fs::sim::Random,
        limits::NOTICE_LIFETIME_MS_DEFAULT,
        steps::{PendingEffects, PendingRounds, StepContext, StepValues},
    },
};

use super::notice_support::{
    CARTS, KeepingShard, ReadNotice, ack_notices, change, list_notices, name, read_notice,
    read_notices, set_rule,
};

const USERS: [&str; 4] = ["", "", "ann", "anna"];
const NAMESPACES: [&str; 2] = [CARTS, ""];
const STEPS: usize = 300;

#[derive(Default)]
struct NoticeModel {
    /// Each value, as the notice that it would give.
    values: BTreeMap<ValueKey, ReadNotice>,
    /// The namespaces that have a rule.
    notices: BTreeMap<Vec<u8>, BTreeSet<ReadNotice>>,
}

impl NoticeModel {
    fn advance_to(&mut self, now_ms: u64) {
        for (key, value) in self.values.extract_if(.., |_, value| value.expired_at_ms <= now_ms) {
            if let Some(notices) = self.notices.get_mut(key.parts().1) {
                notices.insert(value);
            }
        }
    }

    fn write(&mut self, write: &WriteValue, version: u64) {
        let key = write.key.clone();
        let Expiry::AtMs(expired_at_ms) = write.expiry else { unreachable!() };
        let old = self.values.remove(&key);
        let new = match &write.operation {
            Put(data) => Some(ReadNotice { expired_at_ms, version, key, data: data.clone() }),
            Touch => old.map(|old| ReadNotice { expired_at_ms, ..old }),
            _ => None,
        };
        // An expiry in the past deletes the value.
        self.values.extend(new.filter(|_| expired_at_ms > 1).map(|new| (new.key.clone(), new)));
    }

    fn check(&self, shard: &KeepingShard) {
        assert_eq!(shard.one.shard.state_hash(), shard.other.shard.state_hash());
        for replica in [&shard.one.shard, &shard.other.shard] {
            assert_eq!(replica.value_stats().values, self.values.len() as u64);
            let rules = replica.list_expiry_rules();
            assert!(rules.iter().map(|rule| &rule.namespace).eq(self.notices.keys()));
            for (rule, expected) in rules.iter().zip(self.notices.values()) {
                let found = read_notices(replica, str::from_utf8(&rule.namespace).unwrap());
                assert!(found.iter().eq(expected), "{} of {}", found.len(), expected.len());
                assert_eq!(rule.notices, expected.len() as u64);
                assert_eq!(rule.oldest_expired_at_ms, expected.first().map(|it| it.expired_at_ms));
            }
        }
    }
}

fn pick<T: Copy>(random: &mut Random, items: &[T]) -> T {
    items[random.below(items.len() as u64) as usize]
}

fn any_write(random: &mut Random, key: ValueKey, now_ms: u64) -> WriteValue {
    let data = Bytes::from(vec![random.next() as u8; pick(random, &[0, 9, 4_096, 4_097])]);
    let operation = match random.below(6) {
        0 => Delete,
        1 => Touch,
        _ => Put(data),
    };
    let at_ms = if random.one_in(10) { 1 } else { now_ms + 1 + random.below(40) };
    WriteValue::new(key, operation, Expiry::AtMs(at_ms))
}

fn build_round(shard: &KeepingShard, write: &WriteValue) -> Command {
    let now_ms = shard.driver.now_ms;
    let context = StepContext { now_ms, date_offset_ms: 0, counts_memory: false, may_block: true };
    let mut rounds = PendingRounds::default();
    let mut effects = PendingEffects::default();
    StepValues::new(&shard.one.shard, &rounds, &mut effects, context, None)
        .write(&mut write.clone());
    rounds.add_step(&mut effects);
    rounds.seal();
    rounds.take_command(Vec::new())
}

fn act(shard: &mut KeepingShard, model: &mut NoticeModel, random: &mut Random) {
    let user = pick(random, &USERS);
    let namespace = pick(random, &NAMESPACES);
    match random.below(40) {
        0 if random.one_in(2) => {
            shard.propose([set_rule(namespace, 0)]);
            model.notices.remove(namespace.as_bytes());
        }
        0..3 => {
            shard.propose([set_rule(namespace, NOTICE_LIFETIME_MS_DEFAULT + random.below(2))]);
            model.notices.entry(namespace.into()).or_default();
        }
        3..6 => {
            let operation = if user.is_empty() { Flush } else { DeleteAll };
            shard.propose([change(name(user, namespace, ""), operation)]);
            let scope = (user.as_bytes(), namespace.as_bytes());
            model.values.retain(|key, _| (key.parts().0, key.parts().1) != scope);
        }
        6 if !user.is_empty() => {
            shard.propose([Command::Erase(Erase { user: user.into() })]);
            model.values.retain(|key, _| key.parts().0 != user.as_bytes());
            for notices in model.notices.values_mut() {
                notices.retain(|notice| notice.key.parts().0 != user.as_bytes());
            }
        }
        7..9 if let Some(expected) = model.notices.get_mut(namespace.as_bytes()) => {
            let mut notices = list_notices(&shard.one.shard, namespace);
            notices.retain(|_| random.one_in(2));
            for notice in &notices {
                assert!(expected.remove(&read_notice(&shard.one.shard, notice.clone())));
            }
            shard.propose([ack_notices(namespace, notices.iter().map(|notice| notice.id()))]);
        }
        _ => {
            let key = name(user, namespace, &random.below(4).to_string());
            let write = any_write(random, key, shard.driver.now_ms);
            let is_step = random.one_in(3);
            let command = if is_step {
                build_round(shard, &write)
            } else {
                Command::WriteValue(write.clone())
            };
            let [Reply::Value(reply)] = shard.propose([command])[..] else { panic!() };
            assert!(matches!(reply.outcome, ValueOutcome::Applied | ValueOutcome::NotFound));
            model.write(&write, reply.version);
        }
    }
}

#[test]
fn two_replicas_and_a_model_agree_on_rules_and_notices() {
    for seed in crate::sample_cases(1..=6) {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        let mut shard = KeepingShard::new();
        let mut model = NoticeModel::default();
        model.notices.insert(CARTS.into(), BTreeSet::new());
        for step in 0..STEPS {
            if step % 20 == 10 {
                shard.cause_backlog(8);
            }
            shard.driver.now_ms += random.below(8);
            model.advance_to(shard.driver.now_ms);
            act(&mut shard, &mut model, &mut random);
            match random.below(40) {
                0 => shard = shard.reload(),
                1 => shard.one = shard.one.reopen(),
                2 => drop(shard.other.shard.checkpoint().unwrap()),
                _ => {}
            }
            if step % 20 < 10 {
                shard.settle_after(0);
                model.check(&shard);
            }
        }
    }
}
