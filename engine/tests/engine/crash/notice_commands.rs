//! Random commands that make and remove notices of expired values, and a comparison of the notices.

use std::ops::Bound;

use bytes::Bytes;
use switchboard_engine::{
    Expiry,
    internal::{
        AckNotices, Command, FORMAT_NEWEST, NoticeId, NoticeInfo, RaiseFormat, SetExpiryRule,
        Shard, ShardRange, ValueKey, ValueOperation, WriteValue,
        fs::sim::Random,
        limits::{DAY_MS, SMALL_VALUE_BYTES_MAX, VALUE_PAGE_MAX},
    },
};

use super::runner::RunFailure;

const NAMESPACE: &[u8] = b"carts";

/// The commands of one entry.
pub(super) fn generate_notice_commands(shard: &Shard, random: &mut Random) -> Vec<Command> {
    let namespace = Bytes::from_static(NAMESPACE);
    if !shard.has_expiry_rule(NAMESPACE) || random.one_in(20) {
        let lifetime_ms = random.below(4) * DAY_MS;
        let rule = SetExpiryRule { namespace, lifetime_ms, range: ShardRange::ALL };
        let raise = RaiseFormat { to: FORMAT_NEWEST };
        return vec![Command::RaiseFormat(raise), Command::SetExpiryRule(rule)];
    }
    if random.one_in(5) {
        let notices = list_notices(shard);
        let ids = notices.iter().map(NoticeInfo::id).filter(|_| random.one_in(2)).collect();
        return vec![Command::AckNotices(AckNotices { namespace, ids })];
    }
    let len = if random.one_in(3) { SMALL_VALUE_BYTES_MAX + 1 } else { 20 };
    let put = ValueOperation::Put(vec![random.next() as u8; len].into());
    let operation = if random.one_in(12) { ValueOperation::Flush } else { put };
    let key = ValueKey::new(b"", NAMESPACE, &[random.below(8) as u8]).expect("a short key");
    let expiry = Expiry::AfterMs(1 + random.below(20_000));
    vec![Command::WriteValue(WriteValue::new(key, operation, expiry))]
}

fn list_notices(shard: &Shard) -> Vec<NoticeInfo> {
    shard.list_notices(NAMESPACE, Bound::Unbounded, VALUE_PAGE_MAX).unwrap_or_default().notices
}

/// The hash of the state does not cover the bytes of large values.
pub(super) fn compare_notices(shard: &Shard, reference: &Shard) -> Result<(), RunFailure> {
    let found = read_notices(shard)?;
    if found == read_notices(reference)? {
        return Ok(());
    }
    Err(RunFailure::wrong_data(format!("the {} notices differ from the reference", found.len())))
}

fn read_notices(shard: &Shard) -> Result<Vec<(NoticeId, Option<Bytes>)>, RunFailure> {
    let mut notices = Vec::new();
    for notice in list_notices(shard) {
        let id = notice.id();
        let value = shard.load_notice(notice);
        let value = value.map_err(|error| RunFailure::wrong_data(format!("{id:?}: {error}")))?;
        notices.push((id, value.map(Bytes::from_owner)));
    }
    Ok(notices)
}
