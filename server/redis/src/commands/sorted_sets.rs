//! The commands that change a sorted set, or read single members.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use switchboard_engine::{
    Expiry, SortedSet, ValueKind,
    internal::{FieldAction, ValueOperation},
};

use super::{
    fields::check_len,
    numbers::parse_score,
    sorted_ranges::{MemberRange, RangeUnit, list_members},
};
use crate::{RespError, RespReply, keyspace::Keyspace, replies::parse_number, results::RespResult};

/// The options of `ZADD`.
#[derive(Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changes: bool,
    increments: bool,
}

impl AddOptions {
    /// Removes the options from the front of `words`.
    fn take(&mut self, words: &mut &[Bytes]) {
        while let Some(word) = words.first() {
            let options = [
                ("nx", &mut self.only_new),
                ("xx", &mut self.only_existing),
                ("gt", &mut self.only_greater),
                ("lt", &mut self.only_less),
                ("ch", &mut self.counts_changes),
                ("incr", &mut self.increments),
            ];
            let found =
                options.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
            let Some((_, is_set)) = found else { return };
            *is_set = true;
            words.split_off_first();
        }
    }

    fn check(&self, pairs: usize) -> RespResult<()> {
        let comparisons = [self.only_new, self.only_greater, self.only_less];
        let error = if self.only_new && self.only_existing {
            "ERR XX and NX options at the same time are not compatible"
        } else if comparisons.into_iter().filter(|is_set| *is_set).count() > 1 {
            "ERR GT, LT, and/or NX options at the same time are not compatible"
        } else if self.increments && pairs > 1 {
            "ERR INCR option supports a single increment-element pair"
        } else {
            return Ok(());
        };
        Err(RespError::fixed(error))
    }

    /// The member's new score. `None` if the options leave the member out.
    fn choose_score(&self, old: Option<f64>, given: f64) -> RespResult<Option<f64>> {
        let Some(old) = old else { return Ok((!self.only_existing).then_some(given)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.increments { old + given } else { given };
        if new.is_nan() {
            return Err(RespError::fixed("ERR resulting score is not a number (NaN)"));
        }
        let is_left_out = (self.only_greater && new <= old) || (self.only_less && new >= old);
        Ok((!is_left_out).then_some(new))
    }
}

/// `ZADD`, and `ZINCRBY` if `increments`. Only the scores that change are written.
pub(super) fn add(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    increments: bool,
) -> RespResult {
    let key = &arguments[0];
    let mut words = &arguments[1..];
    let mut options = AddOptions { increments, ..AddOptions::default() };
    options.take(&mut words);
    let (pairs @ [_, ..], []) = words.as_chunks() else { return Err(RespError::SYNTAX) };
    options.check(pairs.len())?;
    check_len(words)?;
    let scores = pairs.iter().map(|[score, _]| parse_score(score));
    let scores = scores.collect::<RespResult<Vec<f64>>>()?;

    let members = keyspace.sorted_set(key)?;
    let mut changes = BTreeMap::new();
    let mut count = 0;
    let mut last_score = None;
    for ([_, name], given) in pairs.iter().zip(scores) {
        let old = changes.get(name).copied().or_else(|| members.score(name));
        last_score = options.choose_score(old, given)?;
        if let Some(new) = last_score.filter(|new| Some(*new) != old) {
            changes.insert(name, new);
            count += i64::from(old.is_none() || options.counts_changes);
        }
    }
    if !changes.is_empty() {
        let fields =
            changes.into_iter().map(|(name, score)| (name, SortedSet::encode_score(score)));
        let operation =
            ValueOperation::Fields(ValueKind::SortedSet, FieldAction::Set, fields.collect());
        keyspace.change(key, operation, Expiry::Never)?;
    }
    Ok(if options.increments { reply_with_score(last_score) } else { RespReply::Integer(count) })
}

fn reply_with_score(score: Option<f64>) -> RespReply {
    score.map_or(RespReply::NULL, RespReply::Double)
}

pub(super) fn count(keyspace: &mut Keyspace<'_>, key: &[u8]) -> RespResult {
    Ok(RespReply::Integer(keyspace.sorted_set(key)?.len() as i64))
}

pub(super) fn get_score(keyspace: &mut Keyspace<'_>, key: &[u8], name: &[u8]) -> RespResult {
    Ok(reply_with_score(keyspace.sorted_set(key)?.score(name)))
}

pub(super) fn get_scores(keyspace: &mut Keyspace<'_>, key: &[u8], names: &[Bytes]) -> RespResult {
    check_len(names)?;
    let members = keyspace.sorted_set(key)?;
    Ok(RespReply::Array(names.iter().map(|name| reply_with_score(members.score(name))).collect()))
}

pub(super) fn get_rank(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    is_reversed: bool,
) -> RespResult {
    let with_score = match &arguments[2..] {
        [] => false,
        [option] if option.eq_ignore_ascii_case(b"withscore") => true,
        [_] => return Err(RespError::SYNTAX),
        _ => return Err(RespError::argument_count(if is_reversed { "zrevrank" } else { "zrank" })),
    };
    let members = keyspace.sorted_set(&arguments[0])?;
    let Some(score) = members.score(&arguments[1]) else {
        return Ok(if with_score { RespReply::NullArray } else { RespReply::NULL });
    };
    let below = members.count_below(score, &arguments[1]);
    let rank = if is_reversed { members.len() - 1 - below } else { below };
    let rank = RespReply::Integer(rank as i64);
    Ok(if with_score { RespReply::Array(vec![rank, RespReply::Double(score)]) } else { rank })
}

/// `ZREMRANGEBYRANK` and `ZREMRANGEBYSCORE`.
pub(super) fn remove_range(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    unit: RangeUnit,
) -> RespResult {
    let range = MemberRange::parse(unit, &arguments[1], &arguments[2])?;
    let members = keyspace.sorted_set(&arguments[0])?;
    let ranks = range.find_ranks(&members);
    keyspace.charge_members(&members, ranks.len())?;
    remove_ranks(keyspace, &arguments[0], &ranks)?;
    Ok(RespReply::Integer(ranks.len() as i64))
}

/// `ZPOPMIN`, and `ZPOPMAX` if `is_reversed`.
pub(super) fn pop(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    is_reversed: bool,
) -> RespResult {
    let wanted = match &arguments[1..] {
        [] => 1,
        [count] => {
            let count = parse_number(count).ok().and_then(|count| usize::try_from(count).ok());
            count.ok_or(RespError::fixed("ERR value is out of range, must be positive"))?
        }
        _ => return Err(RespError::SYNTAX),
    };
    let members = keyspace.sorted_set(&arguments[0])?;
    let count = wanted.min(members.len());
    let ranks = if is_reversed { members.len() - count..members.len() } else { 0..count };
    let popped = list_members(keyspace, &members, ranks.clone(), is_reversed)?;
    remove_ranks(keyspace, &arguments[0], &ranks)?;
    Ok(match arguments {
        [_] => RespReply::Array(popped.into_iter().flat_map(<[_; 2]>::from).collect()),
        _ => RespReply::Pairs(popped),
    })
}

fn remove_ranks(keyspace: &mut Keyspace<'_>, key: &[u8], ranks: &Range<usize>) -> RespResult<()> {
    if !ranks.is_empty() {
        let operation = ValueOperation::RemoveRanks(ranks.start as u32..ranks.end as u32);
        keyspace.change(key, operation, Expiry::Never)?;
    }
    Ok(())
}
