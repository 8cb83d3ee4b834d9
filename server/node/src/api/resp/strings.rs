//! The commands that read and write values.

use bytes::Bytes;
use switchboard_api::v1::{
    ValueRef, ValueWrite, WriteOutcome,
    value_write::{Condition, Expiry, Operation},
};
use tokio::time::Instant;

use super::{
    expiries::TimeUnit,
    replies::{RespError, RespReply},
    session::RespSession,
    step::{RespResult, RespStep, check_write, count_applied, is_applied},
};
use crate::limits::VALUE_HOLD_MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetCondition {
    Absent,
    Present,
    Equal,
    NotEqual,
}

/// The options of `SET` and `GETEX`, each with its argument. An option may be repeated, but not
/// combined with another of its kind.
#[derive(Default)]
struct StringOptions {
    condition: Option<(SetCondition, Bytes)>,
    /// Without a unit: `KEEPTTL` or `PERSIST`.
    expiry: Option<(Option<TimeUnit>, Bytes)>,
    returns_old: bool,
}

impl StringOptions {
    fn parse(words: &[Bytes], is_set: bool) -> Option<Self> {
        fn choose<T: PartialEq + Copy>(
            slot: &mut Option<(T, Bytes)>,
            option: T,
            argument: &Bytes,
        ) -> Option<()> {
            slot.replace((option, argument.clone())).is_none_or(|old| old.0 == option).then_some(())
        }
        let (mut options, mut words) = (Self::default(), words.iter());
        let Self { condition, expiry, returns_old } = &mut options;
        while let Some(word) = words.next() {
            match (&word.to_ascii_lowercase()[..], is_set) {
                (b"nx", true) => choose(condition, SetCondition::Absent, word)?,
                (b"xx", true) => choose(condition, SetCondition::Present, word)?,
                (b"ifeq", true) => choose(condition, SetCondition::Equal, words.next()?)?,
                (b"ifne", true) => choose(condition, SetCondition::NotEqual, words.next()?)?,
                (b"get", true) => *returns_old = true,
                (b"keepttl", true) | (b"persist", false) => choose(expiry, None, word)?,
                (b"ex", _) => choose(expiry, Some(TimeUnit::Seconds), words.next()?)?,
                (b"px", _) => choose(expiry, Some(TimeUnit::Millis), words.next()?)?,
                (b"exat", _) => choose(expiry, Some(TimeUnit::UnixSeconds), words.next()?)?,
                (b"pxat", _) => choose(expiry, Some(TimeUnit::UnixMillis), words.next()?)?,
                _ => return None,
            }
        }
        Some(options)
    }

    fn allows(&self, old: Option<&Bytes>) -> bool {
        self.condition.as_ref().is_none_or(|(condition, compared)| match condition {
            SetCondition::Absent => old.is_none(),
            SetCondition::Present => old.is_some(),
            SetCondition::Equal => old == Some(compared),
            SetCondition::NotEqual => old != Some(compared),
        })
    }
}

fn ok_or_null(is_ok: bool) -> RespReply {
    if is_ok { RespReply::OK } else { RespReply::NULL }
}

pub(super) fn set(
    session: &mut RespSession,
    key: &Bytes,
    data: &Bytes,
    options: &[Bytes],
) -> RespResult<()> {
    let options = StringOptions::parse(options, true).ok_or(RespError::SYNTAX)?;
    let mut put = ValueWrite::put(session.key(key)?, data.clone());
    put.expiry = match &options.expiry {
        Some((Some(unit), time)) => Some(unit.parse_positive(session, time, "set")?),
        Some((None, _)) => Some(Expiry::KeepExpiry(true)),
        None => None,
    };
    match (&options.condition, options.returns_old) {
        (None, false) => {}
        (Some((SetCondition::Absent, _)), false) => put.if_version = Some(0),
        (Some((SetCondition::Present, _)), false) => put.set_condition(Condition::Exists),
        _ => {
            return read_and_write(session, put, move |old| {
                let is_due = options.allows(old.as_ref());
                Ok((
                    is_due,
                    if options.returns_old { RespReply::Bulk(old) } else { ok_or_null(is_due) },
                ))
            });
        }
    }
    session.push(RespStep::Write(put, |result| ok_or_null(is_applied(result))))
}

/// Makes a write that depends on the old value, and starts again if another client was faster.
/// `decide` returns whether to write, and the reply.
fn read_and_write(
    session: &mut RespSession,
    write: ValueWrite,
    decide: impl Fn(Option<Bytes>) -> RespResult<(bool, RespReply)> + Send + 'static,
) -> RespResult<()> {
    let store = session.store.clone();
    session.push(RespStep::Run(Box::pin(async move {
        let deadline = Instant::now() + VALUE_HOLD_MAX;
        while Instant::now() < deadline {
            let old = store.values.get_value(write.key.clone().unwrap_or_default()).await?;
            let write = write.clone().expecting_version(old.as_ref().map_or(0, |it| it.version));
            let (is_due, reply) = decide(old.map(|it| it.data))?;
            if !is_due
                || check_write(store.values.write_value(write).await?)?.outcome()
                    != WriteOutcome::ConditionFailed
            {
                return Ok(reply);
            }
        }
        Err(RespError::new("TRYAGAIN other clients keep changing this value"))
    })))
}

pub(super) fn set_with_ttl(
    session: &mut RespSession,
    arguments: &[Bytes],
    unit: TimeUnit,
    command: &str,
) -> RespResult<()> {
    let [key, time, data] = arguments else { return Err(RespError::SYNTAX) };
    let expiry = Some(unit.parse_positive(session, time, command)?);
    let put = ValueWrite { expiry, ..ValueWrite::put(session.key(key)?, data.clone()) };
    session.push(RespStep::Write(put, |_| RespReply::OK))
}

pub(super) fn set_if_absent(
    session: &mut RespSession,
    key: &Bytes,
    data: &Bytes,
) -> RespResult<()> {
    let put = ValueWrite::put(session.key(key)?, data.clone());
    session.push(RespStep::Write(put.expecting_version(0), count_applied))
}

pub(super) fn get(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    session.push(RespStep::Get(session.key(key)?))
}

pub(super) fn get_many(session: &mut RespSession, keys: &[Bytes]) -> RespResult<()> {
    session.reply(RespReply::ArrayHead(keys.len()))?;
    keys.iter().try_for_each(|key| get(session, key))
}

pub(super) fn get_and_touch(
    session: &mut RespSession,
    key: &Bytes,
    options: &[Bytes],
) -> RespResult<()> {
    let options = StringOptions::parse(options, false).ok_or(RespError::SYNTAX)?;
    let Some((unit, time)) = options.expiry else { return get(session, key) };
    let parsed = unit.map(|unit| unit.parse_positive(session, &time, "getex")).transpose();
    let (store, key) = (session.store.clone(), session.key(key)?);
    // The touch has no condition, so that the requests of a busy session never have to start again.
    session.push(RespStep::Run(Box::pin(async move {
        let Some(old) = store.values.get_value(key.clone()).await? else {
            return Ok(RespReply::NULL);
        };
        // Redis reports an invalid time only if there is a value.
        let touch = ValueWrite { expiry: parsed?, ..ValueWrite::new(Operation::Touch, key) };
        let has_value = is_applied(check_write(store.values.write_value(touch).await?)?);
        Ok(RespReply::Bulk(has_value.then_some(old.data)))
    })))
}

pub(super) fn get_and_delete(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    let delete = ValueWrite::new(Operation::Delete, session.key(key)?);
    read_and_write(session, delete, |old| Ok((old.is_some(), RespReply::Bulk(old))))
}

pub(super) fn delete(session: &mut RespSession, keys: &[Bytes]) -> RespResult<()> {
    count(session, keys, |key| {
        RespStep::Write(ValueWrite::new(Operation::Delete, key), count_applied)
    })
}

pub(super) fn count_existing(session: &mut RespSession, keys: &[Bytes]) -> RespResult<()> {
    count(session, keys, |key| RespStep::Inspect(key, |it| RespReply::Integer(it.is_some().into())))
}

fn count(
    session: &mut RespSession,
    keys: &[Bytes],
    step: fn(ValueRef) -> RespStep,
) -> RespResult<()> {
    // Without a sum, the step can share a batch with those of other commands.
    if keys.len() > 1 {
        session.push(RespStep::Sum(keys.len()))?;
    }
    keys.iter().try_for_each(|key| session.push(step(session.key(key)?)))
}

pub(super) fn type_of(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    let key = session.key(key)?;
    session.push(RespStep::Inspect(key, |it| RespReply::Status(it.map_or("none", |_| "string"))))
}

pub(super) fn length(session: &mut RespSession, key: &Bytes) -> RespResult<()> {
    let key = session.key(key)?;
    session.push(RespStep::Inspect(key, |it| RespReply::Integer(it.map_or(0, |it| it.size.into()))))
}

pub(super) fn add(session: &mut RespSession, key: &Bytes, by: i64) -> RespResult<()> {
    let increment = ValueWrite::increment(session.key(key)?, by);
    session.push(RespStep::Write(increment, |result| RespReply::Integer(result.number)))
}

pub(super) fn subtract(session: &mut RespSession, key: &Bytes, by: i64) -> RespResult<()> {
    add(session, key, by.checked_neg().ok_or(RespError::new("ERR decrement would overflow"))?)
}
