//! The ranges of a sorted set, and the commands that read them. Each range becomes a range of ranks.

use std::ops::Range;

use bytes::Bytes;
use switchboard_engine::{SortedSet, ValueKind};

use super::{numbers::parse_float, scan::ScanOptions};
use crate::{
    RespError, RespReply, glob,
    keyspace::{Keyspace, name_key},
    replies::{format_double, parse_number},
    results::RespResult,
};

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeUnit {
    Rank,
    Score,
    /// As in Redis, this is meant for members whose ranks are in the order of their names.
    Name,
}

/// A place between two members.
pub(super) enum RangeBorder<'a> {
    Start,
    End,
    BelowScore(f64),
    AboveScore(f64),
    BelowName(&'a [u8]),
    AboveName(&'a [u8]),
}

impl<'a> RangeBorder<'a> {
    fn parse_score(word: &[u8], is_upper: bool) -> RespResult<Self> {
        let excluded = word.strip_prefix(b"(");
        let score = match excluded.unwrap_or(word) {
            [] => 0.0,
            text => {
                parse_float(text).map_err(|_| RespError::fixed("ERR min or max is not a float"))?
            }
        };
        let is_below = is_upper == excluded.is_some();
        Ok(if is_below { Self::BelowScore(score) } else { Self::AboveScore(score) })
    }

    fn parse_name(word: &'a [u8], is_upper: bool) -> RespResult<Self> {
        match (word, is_upper) {
            (b"-", _) => Ok(Self::Start),
            (b"+", _) => Ok(Self::End),
            ([b'[', name @ ..], false) | ([b'(', name @ ..], true) => Ok(Self::BelowName(name)),
            ([b'[' | b'(', name @ ..], _) => Ok(Self::AboveName(name)),
            _ => Err(RespError::fixed("ERR min or max not valid string range item")),
        }
    }

    fn count_before(&self, members: &SortedSet) -> usize {
        match *self {
            Self::Start => 0,
            Self::End => members.len(),
            Self::BelowScore(score) => members.count_below(score, b""),
            Self::AboveScore(score) => members.count_up_to(score),
            Self::BelowName(name) => count_leading(members, |other| other < name),
            Self::AboveName(name) => count_leading(members, |other| other <= name),
        }
    }
}

/// Finds by bisection the first rank whose name is not before the border.
fn count_leading(members: &SortedSet, is_before: impl Fn(&[u8]) -> bool) -> usize {
    let mut start = 0;
    let mut end = members.len();
    while start < end {
        let middle = start.midpoint(end);
        if members.range(middle..middle + 1).all(|(name, _)| is_before(name)) {
            start = middle + 1;
        } else {
            end = middle;
        }
    }
    start
}

pub(super) enum MemberRange<'a> {
    /// Both are included. A negative rank counts from the end.
    Ranks {
        first: i64,
        last: i64,
    },
    Between(RangeBorder<'a>, RangeBorder<'a>),
}

impl<'a> MemberRange<'a> {
    pub(super) fn parse(unit: RangeUnit, lower: &'a [u8], upper: &'a [u8]) -> RespResult<Self> {
        let parse_border = match unit {
            RangeUnit::Rank => {
                return Ok(Self::Ranks { first: parse_number(lower)?, last: parse_number(upper)? });
            }
            RangeUnit::Score => |word, is_upper| RangeBorder::parse_score(word, is_upper),
            RangeUnit::Name => RangeBorder::parse_name,
        };
        Ok(Self::Between(parse_border(lower, false)?, parse_border(upper, true)?))
    }

    /// The result lies within the set, and does not end before its start.
    pub(super) fn find_ranks(&self, members: &SortedSet) -> Range<usize> {
        let len = members.len() as i64;
        let resolve = |rank: i64| if rank < 0 { rank + len } else { rank };
        let (start, end) = match self {
            Self::Ranks { first, last } => {
                let end = resolve(*last).saturating_add(1);
                (resolve(*first).clamp(0, len) as usize, end.clamp(0, len) as usize)
            }
            Self::Between(lower, upper) => {
                (lower.count_before(members), upper.count_before(members))
            }
        };
        start..end.max(start)
    }
}

/// The options of `ZRANGE` and of its older forms.
struct RangeOptions {
    unit: RangeUnit,
    is_reversed: bool,
    with_scores: bool,
    offset: i64,
    /// A negative count means all.
    count: i64,
}

impl RangeOptions {
    /// `form` has the unit and the direction of an older command, which takes no options for them.
    fn parse(words: &[Bytes], form: Option<(RangeUnit, bool)>) -> RespResult<Self> {
        let (mut unit, mut is_reversed) = form.unzip();
        let mut with_scores = false;
        let mut limit = (0, -1);
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match (&word.to_ascii_lowercase()[..], words.as_slice()) {
                (b"withscores", _) => with_scores = true,
                (b"limit", [offset, count, ..]) => {
                    limit = (parse_number(offset)?, parse_number(count)?);
                    words.nth(1);
                }
                (b"rev", _) if is_reversed.is_none() => is_reversed = Some(true),
                (b"byscore", _) if unit.is_none() => unit = Some(RangeUnit::Score),
                (b"bylex", _) if unit.is_none() => unit = Some(RangeUnit::Name),
                _ => return Err(RespError::SYNTAX),
            }
        }
        let unit = unit.unwrap_or(RangeUnit::Rank);
        let (offset, count) = match (unit, limit) {
            (RangeUnit::Rank, (_, -1)) => (0, -1),
            (RangeUnit::Rank, _) => {
                return Err(RespError::fixed(
                    "ERR syntax error, LIMIT is only supported in combination with either BYSCORE \
                     or BYLEX",
                ));
            }
            (RangeUnit::Name, _) if with_scores => {
                return Err(RespError::fixed(
                    "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
                ));
            }
            _ => limit,
        };
        Ok(Self { unit, is_reversed: is_reversed.unwrap_or(false), with_scores, offset, count })
    }

    /// The part of `ranks` that `LIMIT` leaves. A negative offset leaves nothing.
    fn limit(&self, ranks: Range<usize>) -> Range<usize> {
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX).min(ranks.len());
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(ranks.len() - skipped);
        let start =
            if self.is_reversed { ranks.end - skipped - count } else { ranks.start + skipped };
        start..start + count
    }
}

/// `ZRANGE`, or with a `form` one of the older commands.
pub(super) fn list(
    keyspace: &mut Keyspace<'_>,
    arguments: &[Bytes],
    form: Option<(RangeUnit, bool)>,
) -> RespResult {
    let [key, from, to, options @ ..] = arguments else { return Err(RespError::SYNTAX) };
    let options = RangeOptions::parse(options, form)?;
    let range = match (options.unit, options.is_reversed) {
        (unit, false) => MemberRange::parse(unit, from, to)?,
        // Rank n from the end is the rank -1 - n.
        (RangeUnit::Rank, true) => {
            MemberRange::Ranks { last: -1 - parse_number(from)?, first: -1 - parse_number(to)? }
        }
        (unit, true) => MemberRange::parse(unit, to, from)?,
    };
    let members = keyspace.sorted_set(key)?;
    let ranks = options.limit(range.find_ranks(&members));
    let listed = list_members(keyspace, &members, ranks, options.is_reversed)?;
    if options.with_scores {
        return Ok(RespReply::Pairs(listed));
    }
    Ok(RespReply::Array(listed.into_iter().map(|(name, _)| name).collect()))
}

/// The name and the score of each member.
pub(super) fn list_members(
    keyspace: &mut Keyspace<'_>,
    members: &SortedSet,
    ranks: Range<usize>,
    is_reversed: bool,
) -> RespResult<Vec<(RespReply, RespReply)>> {
    keyspace.charge_members(members, ranks.len())?;
    let to_replies = |(name, score)| (RespReply::copy(name), RespReply::Double(score));
    let mut listed = Vec::from_iter(members.range(ranks).map(to_replies));
    if is_reversed {
        listed.reverse();
    }
    Ok(listed)
}

pub(super) fn count(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let range = MemberRange::parse(RangeUnit::Score, &arguments[1], &arguments[2])?;
    let members = keyspace.sorted_set(&arguments[0])?;
    Ok(RespReply::Integer(range.find_ranks(&members).len() as i64))
}

/// Returns all members at once, as Redis does for a small value.
pub(super) fn scan(keyspace: &mut Keyspace<'_>, arguments: &[Bytes]) -> RespResult {
    let options = ScanOptions::parse_for_value(ValueKind::SortedSet, &arguments[1..])?;
    // The pattern has the limit of a key.
    let pattern = name_key(keyspace.database, &options.pattern)?;
    let members = keyspace.sorted_set(&arguments[0])?;
    keyspace.charge_members(&members, members.len())?;
    let mut words = Vec::new();
    for (name, score) in members.range(0..members.len()) {
        if glob::matches(pattern.key(), name) {
            words.push(RespReply::copy(name));
            words.extend((!options.omits_scores).then(|| RespReply::text(format_double(score))));
        }
    }
    Ok(RespReply::Array(vec![RespReply::text("0"), RespReply::Array(words)]))
}
