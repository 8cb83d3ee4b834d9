//! Random commands that make and remove notices of expired values, and a comparison of the notices.

use std::{ops::Bound, time::Duration};

use bytes::Bytes;
use switchboard_engine::{
    Expiry, ExpiryReceipt, Store, ValueError,
    internal::{
        AckNotices, Command, FORMAT_NEWEST, NoticeId, NoticeInfo, RaiseFormat, SetExpiryRule,
        Shard, ShardRange, ValueKey, ValueOperation, WriteValue,
        fs::sim::Random,
        limits::{DAY_MS, SMALL_VALUE_BYTES_MAX, VALUE_PAGE_MAX},
    },
};

use super::{command_generator::CommandSet, runner::RunFailure};

const NAMESPACE: &[u8] = b"carts";
/// Under load, a store commits a longer ack in several entries.
const ACKED_IDS_MAX: usize = 8;

/// The commands of one entry. An embedded store has the newest format, and no method that flushes.
pub(super) fn generate_notice_commands(
    shard: &Shard,
    command_set: CommandSet,
    random: &mut Random,
) -> Vec<Command> {
    let namespace = Bytes::from_static(NAMESPACE);
    if shard.format() < FORMAT_NEWEST {
        return vec![Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST })];
    }
    if !shard.has_expiry_rule(NAMESPACE) || random.one_in(20) {
        let lifetime_ms = random.below(4) * DAY_MS;
        let rule = SetExpiryRule { namespace, lifetime_ms, range: ShardRange::ALL };
        return vec![Command::SetExpiryRule(rule)];
    }
    let mut notices = list_notices(shard);
    notices.retain(|_| random.one_in(2));
    notices.truncate(ACKED_IDS_MAX);
    if !notices.is_empty() && random.one_in(5) {
        let ids = notices.iter().map(NoticeInfo::id).collect();
        return vec![Command::AckNotices(AckNotices { namespace, ids })];
    }
    let len = if random.one_in(3) { SMALL_VALUE_BYTES_MAX + 1 } else { 20 };
    let put = ValueOperation::Put(vec![random.next() as u8; len].into());
    let is_flush = command_set == CommandSet::Shard && random.one_in(12);
    let operation = if is_flush { ValueOperation::Flush } else { put };
    let key = ValueKey::new(b"", NAMESPACE, &[random.below(8) as u8]).expect("a short key");
    let expiry = Expiry::AfterMs(1 + random.below(20_000));
    vec![Command::WriteValue(WriteValue::new(key, operation, expiry))]
}

/// Makes the call of an embedded store that commits `command`.
pub(super) fn call_values(store: &Store, command: &Command) -> Result<(), ValueError> {
    let values = store.values().in_namespace(NAMESPACE);
    match command {
        Command::SetExpiryRule(rule) if rule.lifetime_ms == 0 => values.discard_expired(),
        Command::SetExpiryRule(rule) => {
            values.keep_expired(Duration::from_millis(rule.lifetime_ms))
        }
        Command::AckNotices(ack) => values.ack_expired(ack.ids.iter().map(to_receipt)),
        Command::WriteValue(WriteValue {
            key,
            operation: ValueOperation::Put(data),
            expiry,
            ..
        }) => values.put(key.key(), data, *expiry).map(drop),
        other => unreachable!("a store has no method for {other:?}"),
    }
}

fn to_receipt(id: &NoticeId) -> ExpiryReceipt {
    let text = id.to_bytes().map(|byte| format!("{byte:02x}")).concat();
    text.parse().expect("a receipt is an id in hex")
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
