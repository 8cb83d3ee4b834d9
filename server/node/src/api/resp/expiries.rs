//! The commands that set and read expiries.

use bytes::Bytes;
use switchboard_api::v1::{
    ValueWrite,
    value_write::{Condition, Expiry, Operation},
};

use super::{
    replies::{RespError, RespReply, parse_number, quote},
    session::RespSession,
    step::{RespResult, RespStep, count_applied},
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
        session: &RespSession,
        time: &[u8],
        command: &str,
    ) -> RespResult<Expiry> {
        let time = Some(parse_number(time)?).filter(|time| *time > 0);
        time.and_then(|time| self.to_expiry(session, time)).ok_or_else(|| invalid_time(command))
    }

    /// `None` if the time does not fit 64 bits as Unix milliseconds.
    fn to_expiry(self, session: &RespSession, time: i64) -> Option<Expiry> {
        let is_seconds = matches!(self, Self::Seconds | Self::UnixSeconds);
        let ms = time.checked_mul(if is_seconds { 1_000 } else { 1 })?;
        if ms <= 0 || matches!(self, Self::UnixSeconds | Self::UnixMillis) {
            return Some(Expiry::ExpiresAtMs(ms.max(1).unsigned_abs()));
        }
        ms.checked_add_unsigned(session.store.replicas.clock().unix_ms())?;
        Some(Expiry::TtlMs(ms.unsigned_abs()))
    }
}

fn invalid_time(command: &str) -> RespError {
    RespError::new(format!("ERR invalid expire time in '{command}' command"))
}

pub(super) fn expire(
    session: &mut RespSession,
    arguments: &[Bytes],
    unit: TimeUnit,
    command: &str,
) -> RespResult<()> {
    let [key, time, options @ ..] = arguments else { return Err(RespError::SYNTAX) };
    let condition = parse_condition(options)?;
    let expiry =
        unit.to_expiry(session, parse_number(time)?).ok_or_else(|| invalid_time(command))?;
    touch(session, key, Some(expiry), condition)
}

pub(super) fn persist(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    touch(session, key, None, Condition::Expires)
}

fn touch(
    session: &mut RespSession,
    key: &Bytes,
    expiry: Option<Expiry>,
    condition: Condition,
) -> RespResult<()> {
    let touch = ValueWrite::new(Operation::Touch, session.key(key)?);
    let touch = ValueWrite { expiry, condition: condition.into(), ..touch };
    session.push(RespStep::Write(touch, count_applied))
}

fn parse_condition(options: &[Bytes]) -> RespResult<Condition> {
    const NAMES: [&[u8]; 4] = [b"nx", b"xx", b"gt", b"lt"];
    let is_known = |option: &Bytes| NAMES.iter().any(|name| option.eq_ignore_ascii_case(name));
    if let Some(unknown) = options.iter().find(|option| !is_known(option)) {
        return Err(RespError::new(format!("ERR Unsupported option {}", quote(unknown))));
    }
    let conflict =
        |names| RespError::new(format!("ERR {names} options at the same time are not compatible"));
    match NAMES.map(|name| options.iter().any(|option| option.eq_ignore_ascii_case(name))) {
        [true, false, false, false] => Ok(Condition::NeverExpires),
        [true, ..] => Err(conflict("NX and XX, GT or LT")),
        [_, _, true, true] => Err(conflict("GT and LT")),
        [_, _, true, _] => Ok(Condition::ExpiresEarlier),
        [_, true, _, true] => Ok(Condition::ExpiresLater),
        [_, _, _, true] => Ok(Condition::LivesLonger),
        [_, true, _, _] => Ok(Condition::Expires),
        _ => Ok(Condition::Always),
    }
}

/// Replies with the time in units of `MS`, rounded; -1 without an expiry; -2 without a value.
pub(super) fn time_left<const MS: u64>(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    session.push(RespStep::Inspect(session.key(key)?, |value| {
        RespReply::Integer(match value {
            None => -2,
            Some(value) if value.expires_at_ms == 0 => -1,
            Some(value) => ((value.ttl_ms + MS / 2) / MS).cast_signed(),
        })
    }))
}
