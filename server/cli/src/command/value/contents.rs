//! The data of a value of any kind, as JSON and as text.

use serde_json::{Value, json};
use switchboard_api::v1::ValueKind;
use switchboard_engine::{Fields, SortedSet};
use switchboard_output::{
    CommandError,
    format::{encode_base64, format_user},
    table,
};

const DATA_KEYS: [&str; 2] = ["text", "data_base64"];

pub(super) enum ValueContents<'a> {
    String(&'a [u8]),
    Hash(Fields),
    Set(Fields),
    SortedSet(SortedSet),
}

impl<'a> ValueContents<'a> {
    pub(super) fn decode(kind: ValueKind, data: &'a [u8]) -> Result<Self, CommandError> {
        let invalid = || CommandError::new("the store has sent an invalid list of fields");
        let fields = || Fields::decode(data).ok_or_else(invalid);
        Ok(match kind {
            ValueKind::String => Self::String(data),
            ValueKind::Hash => Self::Hash(fields()?),
            ValueKind::Set => Self::Set(fields()?),
            ValueKind::SortedSet => {
                Self::SortedSet(SortedSet::from_fields(&fields()?).ok_or_else(invalid)?)
            }
        })
    }

    pub(super) fn insert_into(&self, object: &mut Value) {
        match self {
            Self::String(data) => insert_bytes(object, DATA_KEYS, data),
            Self::Hash(fields) => object["fields"] = fields.iter().map(describe_field).collect(),
            Self::Set(members) => {
                object["members"] = members.iter().map(|(name, _)| describe_member(name)).collect();
            }
            Self::SortedSet(members) => {
                object["members"] = list_by_score(members).map(describe_scored_member).collect();
            }
        }
    }

    /// A hash and a sorted set are tables, and a set has one member in each line.
    pub(super) fn format(&self) -> String {
        match self {
            Self::String(data) => String::from_utf8_lossy(data).into_owned(),
            Self::Hash(fields) => {
                let rows = fields.iter().map(|(name, data)| [format_user(name), format_user(data)]);
                table(["field", "value"]).add_rows(rows).to_string()
            }
            Self::Set(members) => {
                Vec::from_iter(members.iter().map(|(name, _)| format_user(name))).join("\n")
            }
            Self::SortedSet(members) => {
                let format_row = |(name, score): (_, f64)| [format_user(name), score.to_string()];
                let rows = list_by_score(members).map(format_row);
                table(["member", "score"]).add_rows(rows).to_string()
            }
        }
    }

    /// Formats all data as one line without control characters.
    pub(super) fn format_line(&self) -> String {
        let items: Vec<String> = match self {
            Self::String(data) => return format_user(data),
            Self::Hash(fields) => {
                let format = |(name, data)| format!("{}={}", format_user(name), format_user(data));
                fields.iter().map(format).collect()
            }
            Self::Set(members) => members.iter().map(|(name, _)| format_user(name)).collect(),
            Self::SortedSet(members) => {
                let format = |(name, score)| format!("{}={score}", format_user(name));
                list_by_score(members).map(format).collect()
            }
        };
        items.join(", ")
    }
}

fn list_by_score(members: &SortedSet) -> impl Iterator<Item = (&[u8], f64)> {
    members.range(0..members.len())
}

fn describe_field((name, data): (&[u8], &[u8])) -> Value {
    let mut field = json!({});
    insert_bytes(&mut field, ["name", "name_base64"], name);
    insert_bytes(&mut field, DATA_KEYS, data);
    field
}

fn describe_member(name: &[u8]) -> Value {
    let mut member = json!({});
    insert_bytes(&mut member, DATA_KEYS, name);
    member
}

/// A score is text, because JSON has no infinity.
fn describe_scored_member((name, score): (&[u8], f64)) -> Value {
    let mut member = json!({ "score": score.to_string() });
    insert_bytes(&mut member, DATA_KEYS, name);
    member
}

/// Adds bytes to a JSON object: under the first key if they are UTF-8, and otherwise in Base64.
pub(super) fn insert_bytes(object: &mut Value, [text_key, base64_key]: [&str; 2], bytes: &[u8]) {
    match str::from_utf8(bytes) {
        Ok(text) => object[text_key] = text.into(),
        Err(_) => object[base64_key] = encode_base64(bytes).into(),
    }
}
