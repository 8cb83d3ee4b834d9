//! Two replicas whose namespace `carts` keeps its expired values, and commands for them.

use std::ops::Bound;

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, Expiry, Rules,
    internal::{
        AckNotices, Command, FORMAT_NEWEST, NoticeId, NoticeInfo, RaiseFormat, Reply,
        SetExpiryRule, Shard, ShardOptions, ShardRange, ValueKey, ValueOperation, WriteValue,
        limits::NOTICE_LIFETIME_MS_DEFAULT,
    },
};

use super::support::{LogDriver, TestReplica};

pub(super) const OK: Reply = Reply::Done(CommandStatus::Ok);
pub(super) const PURGING: ShardOptions = ShardOptions { purge_after_checkpoint: true };
pub(super) const CARTS: &str = "carts";

pub(super) fn cart(key: &str) -> ValueKey {
    name("", CARTS, key)
}

pub(super) fn name(user: &str, namespace: &str, key: &str) -> ValueKey {
    ValueKey::new(user.as_bytes(), namespace.as_bytes(), key.as_bytes()).unwrap()
}

pub(super) fn put_for(key: ValueKey, data: impl Into<Bytes>, ttl_ms: u64) -> WriteValue {
    WriteValue::new(key, ValueOperation::Put(data.into()), Expiry::AfterMs(ttl_ms))
}

pub(super) fn put(key: ValueKey, data: impl Into<Bytes>, ttl_ms: u64) -> Command {
    Command::WriteValue(put_for(key, data, ttl_ms))
}

pub(super) fn change(key: ValueKey, operation: ValueOperation) -> Command {
    Command::WriteValue(WriteValue::new(key, operation, Expiry::Never))
}

pub(super) fn set_rule(namespace: &str, lifetime_ms: u64) -> Command {
    let namespace = Bytes::copy_from_slice(namespace.as_bytes());
    Command::SetExpiryRule(SetExpiryRule { namespace, lifetime_ms, range: ShardRange::ALL })
}

pub(super) fn ack_notices(namespace: &str, ids: impl IntoIterator<Item = NoticeId>) -> Command {
    let namespace = Bytes::copy_from_slice(namespace.as_bytes());
    Command::AckNotices(AckNotices { namespace, ids: ids.into_iter().collect() })
}

/// All notices of a namespace that has a rule. Small pages let most listings use their cursor.
pub(super) fn list_notices(shard: &Shard, namespace: &str) -> Vec<NoticeInfo> {
    let mut notices = Vec::new();
    let mut from = Bound::Unbounded;
    loop {
        let page = shard.list_notices(namespace.as_bytes(), from, 7).expect("a rule");
        notices.extend(page.notices);
        let Some(last) = page.next_after else { return notices };
        from = Bound::Excluded(last);
    }
}

/// What a worker learns from a notice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReadNotice {
    pub(super) expired_at_ms: u64,
    pub(super) version: u64,
    pub(super) key: ValueKey,
    pub(super) data: Bytes,
}

pub(super) fn read_notice(shard: &Shard, notice: NoticeInfo) -> ReadNotice {
    let key = notice.key();
    let value = shard.load_notice(notice).unwrap().unwrap();
    assert_eq!(value.key(), key.key());
    ReadNotice {
        expired_at_ms: value.info().expires_at_ms().unwrap(),
        version: value.version(),
        key,
        data: Bytes::from_owner(value),
    }
}

pub(super) fn read_notices(shard: &Shard, namespace: &str) -> Vec<ReadNotice> {
    list_notices(shard, namespace).into_iter().map(|notice| read_notice(shard, notice)).collect()
}

pub(super) struct KeepingShard {
    pub(super) one: TestReplica,
    pub(super) other: TestReplica,
    pub(super) driver: LogDriver,
}

impl KeepingShard {
    pub(super) fn new() -> Self {
        let [one, other] = [1, 2].map(|seed| TestReplica::new(seed, PURGING));
        let driver = LogDriver::initialize(&[&one, &other], Rules::default());
        let mut shard = Self { one, other, driver };
        let raise = Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST });
        assert_eq!(shard.propose([raise, set_rule(CARTS, NOTICE_LIFETIME_MS_DEFAULT)]), [OK; 2]);
        shard
    }

    /// Applies one entry.
    pub(super) fn propose(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Reply> {
        self.driver.propose(&[&self.one, &self.other], &Vec::from_iter(commands))
    }

    /// Applies as many entries as the small segments of the log need.
    pub(super) fn propose_many(&mut self, commands: impl IntoIterator<Item = Command>) {
        for entry in Vec::from_iter(commands).chunks(200) {
            self.propose(entry.to_vec());
        }
    }

    /// Writes values of another namespace that expire in the next millisecond. For `entries` small entries
    /// after that, later expiries wait behind them.
    pub(super) fn cause_backlog(&mut self, entries: usize) {
        let filler = |number: usize| put(name("", "filler", &number.to_string()), "", 1);
        self.propose_many((0..entries * 400).map(filler));
    }

    /// Lets time pass, and frees all that has expired or is hidden.
    pub(super) fn settle_after(&mut self, pause_ms: u64) {
        self.driver.now_ms += pause_ms;
        self.propose([Command::Tick]);
        while self.one.shard.next_due_ms().is_some_and(|due_ms| due_ms <= self.driver.now_ms) {
            self.propose([Command::Tick]);
        }
    }

    /// Restarts one replica from a checkpoint, and gives the other one a snapshot.
    pub(super) fn reload(self) -> Self {
        let Self { one, mut driver, .. } = self;
        one.shard.checkpoint().unwrap();
        let one = one.reopen_after_power_cut();
        let mut export = Vec::new();
        one.shard.export(&mut export).unwrap();
        let other = TestReplica::new(3, PURGING);
        other.shard.import(&mut &export[..]).unwrap();
        driver.continue_after(&other);
        Self { one, other, driver }
    }

    /// The notices of `carts`, which both replicas must have.
    pub(super) fn notices(&self) -> Vec<ReadNotice> {
        assert_eq!(self.one.shard.state_hash(), self.other.shard.state_hash());
        assert_eq!(self.one.shard.list_expiry_rules(), self.other.shard.list_expiry_rules());
        let notices = read_notices(&self.one.shard, CARTS);
        assert!(notices == read_notices(&self.other.shard, CARTS));
        notices
    }

    /// The data of the notices of `carts`, oldest first.
    pub(super) fn texts(&self) -> Vec<String> {
        let to_text = |notice: ReadNotice| String::from_utf8(notice.data.to_vec()).unwrap();
        self.notices().into_iter().map(to_text).collect()
    }

    pub(super) fn ids(&self) -> Vec<NoticeId> {
        list_notices(&self.one.shard, CARTS).iter().map(NoticeInfo::id).collect()
    }
}
