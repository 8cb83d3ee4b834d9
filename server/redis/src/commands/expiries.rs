//! The commands that set and read expiries.

use bytes::Bytes;
use switchboard_engine::{
    Expiry,
    internal::{ValueCondition, ValueOperation},
};
use switchboard_node::ValueView;

use crate::{
    RespError, RespReply,
    keyspace::Keyspace,
    replies::{parse_number, quote},
    results::{RespResult, count_applied},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeUnit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeUnit {
    /// Reads the expiry that comes with a value. It must be positive.
    pub(super) fn parse_positive(
        self,
        keyspace: &Keyspace<'_>,
        time: &[u8],
        command: &str,
    ) -> RespResult<Expiry> {
        let time = Some(parse_number(time)?).filter(|time| *time > 0);
        time.and_then(|time| self.to_expiry(keyspace, time)).ok_or_else(|| invalid_time(command))
    }

    /// `None` if the time does not fit 64 bits as Unix milliseconds.
    fn to_expiry(self, keyspace: &Keyspace<'_>, time: i64) -> Option<Expiry> {
        let is_seconds = matches!(self, Self::Seconds | Self::UnixSeconds);
        let ms = time.checked_mul(if is_seconds { 1_000 } else { 1 })?;
        if ms <= 0 || matches!(self, Self::UnixSeconds | Self::UnixMillis) {
            return Some(Expiry::AtMs(ms.max(1).unsigned_abs()));
        }
        ms.checked_add_unsigned(keyspace.source.date_ms())?;
        Some(Expiry::AfterMs(ms.unsigned_abs()))
    }
}

fn invalid_time(command: &str) -> RespError {
    RespError::new(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn expire(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    unit: TimeUnit,
    command: &str,
) -> RespResult {
    let [key, time, options @ ..] = arguments else { return Err(RespError::SYNTAX) };
    let condition = parse_condition(options)?;
    let expiry =
        unit.to_expiry(keyspace, parse_number(time)?).ok_or_else(|| invalid_time(command))?;
    touch(keyspace, key, expiry, condition)
}

pub(super) fn persist(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    touch(keyspace, key, Expiry::Never, ValueCondition::Expires)
}

fn touch(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
    expiry: Expiry,
    condition: ValueCondition,
) -> RespResult {
    let mut touch = keyspace.prepare(key, ValueOperation::Touch, expiry)?;
    touch.condition = condition;
    keyspace.write(&mut touch).map(count_applied)
}

fn parse_condition(options: &[Bytes]) -> RespResult<ValueCondition> {
    const NAMES: [&[u8]; 4] = [b"nx", b"xx", b"gt", b"lt"];
    let is_known = |option: &Bytes| NAMES.iter().any(|name| option.eq_ignore_ascii_case(name));
    if let Some(unknown) = options.iter().find(|option| !is_known(option)) {
        return Err(RespError::new(format!("ERR Unsupported option {}", quote(unknown))));
    }
    let conflict =
        |names| RespError::new(format!("ERR {names} options at the same time are not compatible"));
    match NAMES.map(|name| options.iter().any(|option| option.eq_ignore_ascii_case(name))) {
        [true, false, false, false] => Ok(ValueCondition::NeverExpires),
        [true, ..] => Err(conflict("NX and XX, GT or LT")),
        [_, _, true, true] => Err(conflict("GT and LT")),
        [_, _, true, _] => Ok(ValueCondition::ExpiresEarlier),
        [_, true, _, true] => Ok(ValueCondition::ExpiresLater),
        [_, _, _, true] => Ok(ValueCondition::LivesLonger),
        [_, true, _, _] => Ok(ValueCondition::Expires),
        _ => Ok(ValueCondition::Always),
    }
}

/// Replies with the time that is left, or with the date, in units of `MS` and rounded; -1 without an
/// expiry; -2 without a value.
pub(super) fn tell<const MS: u64, const IS_DATE: bool>(
    keyspace: &mut Keyspace<'_>,
    key: &[u8],
) -> RespResult {
    Ok(RespReply::Integer(match keyspace.inspect(key)? {
        None => -2,
        Some(ValueView { expires_at_ms: None, .. }) => -1,
        Some(ValueView { expires_at_ms: Some(at_ms), ttl_ms, .. }) => {
            let ms = if IS_DATE { at_ms } else { ttl_ms };
            ((ms + MS / 2) / MS).cast_signed()
        }
    }))
}
