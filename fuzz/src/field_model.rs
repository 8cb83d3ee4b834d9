//! The part of [`crate::value_model`] for hashes, sets and sorted sets.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use switchboard_engine::{
    Fields, SortedSet, ValueKind,
    internal::{
        FieldAction::{self, Add, Increment, Put, Remove, Set},
        ValueOperation, ValueOutcome,
        limits::SMALL_VALUE_BYTES_MAX,
    },
};

pub(crate) fn choose_operation(choice: u8) -> ValueOperation {
    let choice = usize::from(choice);
    let names = [&["a"][..], &["b"], &["a", "c"]][choice % 3];
    // With the last one, a hash is too long for its record.
    let value = ["1", "text", "9223372036854775807", &"7".repeat(SMALL_VALUE_BYTES_MAX)]
        [choice / 3 % 4]
        .to_owned();
    let with_value = |value: &str| names.iter().map(|name| (name, value)).collect();
    let (kind, action, fields) = match choice / 12 % 8 {
        0 => (ValueKind::Set, Add, with_value("")),
        1 => (ValueKind::Set, Remove, with_value("")),
        2 => (ValueKind::Hash, Increment, Fields::from_iter([(names[0], "2")])),
        number => (ValueKind::Hash, [Put, Set, Set, Add, Remove][number - 3], with_value(&value)),
    };
    ValueOperation::Fields(kind, action, fields)
}

pub(crate) fn choose_sorted_set_operation(choice: u8) -> ValueOperation {
    const SCORES: [f64; 5] = [f64::NEG_INFINITY, -1.5, 0.0, 1.0, f64::INFINITY];
    let choice = usize::from(choice);
    // With the last name, a tree has several leaves.
    let long = "n".repeat(SMALL_VALUE_BYTES_MAX);
    let with_long = ["e", &long];
    let names = [&["a"][..], &["b", ""], &["a", "c", "d"], &with_long][choice % 4];
    let Some(action) = [Put, Set, Set, Add, Remove].get(choice / 4 % 6) else {
        let start = (choice % 4) as u32;
        return ValueOperation::RemoveRanks(start..start + (choice / 24 % 4) as u32);
    };
    let scores = SCORES.into_iter().cycle().skip(choice / 24).map(SortedSet::encode_score);
    ValueOperation::Fields(ValueKind::SortedSet, *action, names.iter().zip(scores).collect())
}

/// The members of a sorted set, by their ranks.
pub(crate) fn sort_members(data: &[u8]) -> Vec<(Vec<u8>, f64)> {
    let fields = Fields::decode(data).expect("the model has encoded them");
    let decode = |score| SortedSet::decode_score(score).expect("a score");
    let mut members = Vec::from_iter(fields.iter().map(|(name, it)| (name.to_vec(), decode(it))));
    members.sort_by(|one, other| one.1.total_cmp(&other.1));
    members
}

/// The operation that removes the same members by their names.
pub(crate) fn name_ranks(data: &[u8], ranks: &Range<u32>) -> ValueOperation {
    let members = sort_members(data).into_iter().skip(ranks.start as usize).take(ranks.len());
    let names = members.map(|(name, _)| (name, ""));
    ValueOperation::Fields(ValueKind::SortedSet, Remove, names.collect())
}

/// Compares the order by scores, which the encoded value does not show.
pub(crate) fn check_order(members: &SortedSet, data: &[u8]) {
    let expected = sort_members(data);
    let found = members.range(0..usize::MAX).map(|(name, score)| (name.to_vec(), score));
    assert_eq!(Vec::from_iter(found), expected);
    for (rank, (name, score)) in expected.iter().enumerate() {
        assert_eq!(members.count_below(*score, name), rank);
        assert_eq!(
            members.count_up_to(*score),
            expected.partition_point(|(_, other)| other <= score)
        );
    }
}

/// Returns the new data, and the number of the reply.
pub(crate) fn change(
    old: &[u8],
    action: FieldAction,
    given: &Fields,
) -> Result<(Bytes, i64), ValueOutcome> {
    let old = Fields::decode(old).expect("the model has encoded them");
    let mut fields = BTreeMap::from_iter(old.iter().map(|(name, value)| (name, value.to_vec())));
    let mut number = 0;
    for (name, value) in given.iter() {
        number += match action {
            Remove => fields.remove(name).is_some().into(),
            Add if fields.contains_key(name) => 0,
            Increment => {
                let text = fields.get(name).map_or("0".into(), |it| String::from_utf8_lossy(it));
                let old: i64 = text.parse().map_err(|_| ValueOutcome::NotAnInteger)?;
                let sum = old.checked_add(2).ok_or(ValueOutcome::Overflow)?;
                fields.insert(name, sum.to_string().into());
                sum
            }
            _ => (fields.insert(name, value.to_vec()).is_none() && action != Put).into(),
        };
    }
    if number == 0 && matches!(action, Add | Remove) {
        return Err(ValueOutcome::NotFound);
    }
    Ok((Fields::from_iter(fields).encode(), number))
}
