//! Rules, takes, notices and receipts. In a request, 0 stands for the default.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{DEADLINE_NAMESPACE, v1};
use switchboard_engine::{
    ExpiredValue, ExpiryReceipt, TakeOptions, ValueError,
    internal::{
        DeadlineData, TakeRequest, ValueKey, check_expiry_rule, expired_value,
        limits::NOTICE_LIFETIME_MS_DEFAULT, remote_value,
    },
};

use crate::{
    sessions::encode_device,
    values::{decode_kind, encode_kind},
};

/// A `lifetime` of `None` removes the rule.
pub fn encode_rule(namespace: Bytes, lifetime: Option<Duration>) -> v1::KeepExpiredRequest {
    v1::KeepExpiredRequest {
        namespace,
        lifetime_ms: lifetime.map_or(0, to_whole_ms),
        off: lifetime.is_none(),
        request_id: Bytes::new(),
    }
}

/// Checks a rule. Returns `None` for its removal.
pub fn decode_lifetime(rule: &v1::KeepExpiredRequest) -> Result<Option<Duration>, ValueError> {
    let lifetime = match rule.lifetime_ms {
        _ if rule.off => None,
        0 => Some(Duration::from_millis(NOTICE_LIFETIME_MS_DEFAULT)),
        lifetime_ms => Some(Duration::from_millis(lifetime_ms)),
    };
    check_expiry_rule(&rule.namespace, lifetime)?;
    Ok(lifetime)
}

pub fn encode_take(take: &TakeRequest) -> v1::TakeExpiredRequest {
    v1::TakeExpiredRequest {
        namespace: take.namespace.clone(),
        max: u32::try_from(take.max).unwrap_or(u32::MAX),
        lease_ms: to_whole_ms(take.lease),
        wait_ms: to_whole_ms(take.wait),
    }
}

pub fn decode_take(request: &v1::TakeExpiredRequest) -> Result<TakeRequest, ValueError> {
    let mut options = TakeOptions::new().wait(Duration::from_millis(request.wait_ms));
    if request.max > 0 {
        options = options.max(request.max as usize);
    }
    if request.lease_ms > 0 {
        options = options.lease(Duration::from_millis(request.lease_ms));
    }
    TakeRequest::new(&request.namespace, options)
}

pub fn encode_expired(expired: &ExpiredValue) -> v1::ExpiredValue {
    let deadline = encode_deadline(expired);
    let data =
        if deadline.is_some() { Bytes::new() } else { Bytes::from_owner(expired.value().clone()) };
    v1::ExpiredValue {
        user: Bytes::copy_from_slice(expired.user().unwrap_or_default()),
        key: Bytes::copy_from_slice(expired.key()),
        data,
        kind: encode_kind(expired.value().info().kind()).into(),
        version: expired.version(),
        expired_at_ms: expired.expired_at_ms(),
        receipt: expired.receipt().to_string(),
        deadline,
    }
}

/// Returns `None` unless the notice is that of a message's deadline.
fn encode_deadline(expired: &ExpiredValue) -> Option<v1::MissedDeadline> {
    if expired.value().info().namespace() != DEADLINE_NAMESPACE {
        return None;
    }
    let DeadlineData { message_id, from, note } = DeadlineData::decode(expired.value())?;
    let message_id = Bytes::copy_from_slice(&message_id);
    Some(v1::MissedDeadline { message_id, from: Some(encode_device(from)), note })
}

pub fn decode_expired(
    namespace: &[u8],
    message: v1::ExpiredValue,
) -> Result<ExpiredValue, ValueError> {
    let key = ValueKey::new(&message.user, namespace, &message.key)?;
    let kind = decode_kind(message.kind());
    let expired_at_ms = Some(message.expired_at_ms);
    let value = remote_value(&key, kind, message.version, expired_at_ms, message.data)?;
    Ok(expired_value(value, message.receipt.parse()?))
}

pub fn encode_ack(
    namespace: Bytes,
    receipts: impl IntoIterator<Item = ExpiryReceipt>,
) -> v1::AckExpiredRequest {
    let receipts = receipts.into_iter().map(|receipt| receipt.to_string()).collect();
    v1::AckExpiredRequest { namespace, receipts }
}

/// Checks the namespace too.
pub fn decode_receipts(request: &v1::AckExpiredRequest) -> Result<Vec<ExpiryReceipt>, ValueError> {
    ValueKey::new(&[], &request.namespace, &[])?;
    request.receipts.iter().map(|text| text.parse()).collect()
}

/// The engine's error for the reason `NO_EXPIRY_RULE`.
pub fn not_keeping_expired(namespace: &[u8]) -> ValueError {
    ValueError::NotKeepingExpired { namespace: namespace.escape_ascii().to_string() }
}

/// Rounds up, so that a short time does not become the default.
fn to_whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
