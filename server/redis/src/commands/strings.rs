//! The commands that read and write whole strings.

use bytes::Bytes;
use switchboard_engine::{Expiry, ValueCondition, ValueOperation, ValueOutcome, WriteValue};

use super::{
    expiries::TimeUnit,
    numbers::{add_floats, parse_float},
};
use crate::{
    RespError, RespReply,
    execution::plan::{CommandPlan, RespStep},
    results::{RespResult, count_applied, is_applied},
    writes::{build_delete, build_put, expect_version},
};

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
    plan: &mut CommandPlan,
    key: &Bytes,
    data: &Bytes,
    options: &[Bytes],
) -> RespResult<()> {
    let options = StringOptions::parse(options, true).ok_or(RespError::SYNTAX)?;
    let expiry = match &options.expiry {
        Some((Some(unit), time)) => unit.parse_positive(plan, time, "set")?,
        Some((None, _)) => Expiry::Keep,
        None => Expiry::Never,
    };
    let mut put = build_put(plan.key(key)?, data.clone(), expiry);
    match (&options.condition, options.returns_old) {
        (None, false) => {}
        (Some((SetCondition::Absent, _)), false) => put.if_version = Some(0),
        (Some((SetCondition::Present, _)), false) => put.condition = ValueCondition::Exists,
        _ => {
            return plan.update(key, move |draft, _| {
                let old = draft.string()?;
                let is_due = options.allows(old.as_ref());
                if is_due {
                    draft.write(&put)?;
                }
                Ok(if options.returns_old { RespReply::Bulk(old) } else { ok_or_null(is_due) })
            });
        }
    }
    plan.write(put, |result| ok_or_null(is_applied(result)))
}

pub(super) fn set_with_ttl(
    plan: &mut CommandPlan,
    arguments: &[Bytes],
    unit: TimeUnit,
    command: &str,
) -> RespResult<()> {
    let [key, time, data] = arguments else { return Err(RespError::SYNTAX) };
    let expiry = unit.parse_positive(plan, time, command)?;
    let put = build_put(plan.key(key)?, data.clone(), expiry);
    plan.write(put, |_| RespReply::OK)
}

pub(super) fn set_if_absent(plan: &mut CommandPlan, key: &Bytes, data: &Bytes) -> RespResult<()> {
    let put = build_put(plan.key(key)?, data.clone(), Expiry::Never);
    plan.write(expect_version(put, Some(0)), count_applied)
}

pub(super) fn set_many(plan: &mut CommandPlan, pairs: &[Bytes]) -> RespResult<()> {
    match pairs.len() {
        2 => {}
        len if len % 2 == 0 => plan.push(RespStep::Sum(len / 2, |_| RespReply::OK))?,
        _ => return Err(RespError::argument_count("mset")),
    }
    plan.for_each_key(pairs, 2, |key, data| {
        RespStep::Write(build_put(key, data[0].clone(), Expiry::Never), |_| RespReply::OK)
    })
}

pub(super) fn set_many_if_absent(plan: &mut CommandPlan, pairs: &[Bytes]) -> RespResult<()> {
    match pairs {
        [key, data] => set_if_absent(plan, key, data),
        _ if pairs.len() % 2 == 1 => Err(RespError::argument_count("msetnx")),
        _ => Err(RespError::new("CROSSSLOT MSETNX can set only one key in Switchboard")),
    }
}

pub(super) fn get(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    plan.push(RespStep::Get(plan.key(key)?, || Err(RespError::WRONG_TYPE)))
}

pub(super) fn get_many(plan: &mut CommandPlan, keys: &[Bytes]) -> RespResult<()> {
    plan.push(RespStep::ArrayHead(keys.len()))?;
    plan.for_each_key(keys, 1, |key, _| RespStep::Get(key, || Ok(RespReply::NULL)))
}

pub(super) fn get_and_touch(
    plan: &mut CommandPlan,
    key: &Bytes,
    options: &[Bytes],
) -> RespResult<()> {
    let options = StringOptions::parse(options, false).ok_or(RespError::SYNTAX)?;
    let Some((unit, time)) = options.expiry else { return get(plan, key) };
    let parsed = unit.map_or(Ok(Expiry::Never), |unit| unit.parse_positive(plan, &time, "getex"));
    plan.push(RespStep::GetAndTouch(plan.key(key)?, parsed))
}

pub(super) fn get_and_delete(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    plan.update(key, |draft, key| {
        let old = RespReply::Bulk(draft.string()?);
        draft.write(&build_delete(key)).map(|_| old)
    })
}

pub(super) fn delete_with_option(
    plan: &mut CommandPlan,
    key: &Bytes,
    option: &[Bytes],
) -> RespResult<()> {
    match option {
        [] => plan.write(build_delete(plan.key(key)?), count_applied),
        [name, data] if name.eq_ignore_ascii_case(b"ifeq") => delete_if(plan, key, data, true),
        [name, data] if name.eq_ignore_ascii_case(b"ifne") => delete_if(plan, key, data, false),
        _ => Err(RespError::new("ERR Invalid condition. Use IFEQ or IFNE")),
    }
}

pub(super) fn delete_if(
    plan: &mut CommandPlan,
    key: &Bytes,
    data: &Bytes,
    is_equal: bool,
) -> RespResult<()> {
    let data = data.clone();
    plan.update(key, move |draft, key| match draft.string()? {
        Some(old) if (old == data) == is_equal => {
            draft.write(&build_delete(key)).map(count_applied)
        }
        _ => Ok(RespReply::Integer(0)),
    })
}

pub(super) fn add(plan: &mut CommandPlan, key: &Bytes, by: i64) -> RespResult<()> {
    let increment = WriteValue::new(plan.key(key)?, ValueOperation::Increment(by), Expiry::Never);
    plan.write(increment, |result| match result.outcome {
        ValueOutcome::NotAnInteger => RespReply::Error(RespError::NOT_AN_INTEGER),
        _ => RespReply::Integer(result.number),
    })
}

pub(super) fn subtract(plan: &mut CommandPlan, key: &Bytes, by: i64) -> RespResult<()> {
    add(plan, key, by.checked_neg().ok_or(RespError::new("ERR decrement would overflow"))?)
}

pub(super) fn add_float(plan: &mut CommandPlan, key: &Bytes, by: &[u8]) -> RespResult<()> {
    let by = parse_float(by);
    plan.update(key, move |draft, key| {
        let old = draft.string()?.map_or(Ok(0.0), |old| parse_float(&old))?;
        let sum = Bytes::from(add_floats(old, by.clone()?)?);
        draft.write(&build_put(key, sum.clone(), Expiry::Keep)).map(|_| RespReply::text(sum))
    })
}
