//! The part of [`crate::value_model`] for hashes and sets.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::{
    FieldAction::{self, Add, Increment, Put, Remove, Set},
    Fields, ValueKind, ValueOperation, ValueOutcome,
    limits::SMALL_VALUE_BYTES_MAX,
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
