//! Notices as JSON.
//!
//! A set can have a million members, and a tree of JSON values would take many times its memory. So
//! only one member at a time becomes such a value.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Map, Value};
use switchboard_api::v1::{ExpiredValue, ValueKind};
use switchboard_engine::{Fields, SortedSet};
use uuid::Uuid;

use crate::{
    problem::ProblemDetails,
    request::{insert_bytes, insert_user},
};

/// The answer to a take.
#[derive(Default, Serialize)]
pub struct TakenNotices {
    expired: Vec<Notice>,
}

impl TakenNotices {
    pub(super) fn decode(taken: &[ExpiredValue]) -> Result<Self, ProblemDetails> {
        let expired = taken.iter().map(Notice::decode).collect::<Option<_>>();
        Ok(Self { expired: expired.ok_or_else(ProblemDetails::invalid_notice)? })
    }
}

struct Notice {
    /// All but the items.
    head: Map<String, Value>,
    /// `None` for a string.
    items: Option<NoticeItems>,
}

enum NoticeItems {
    Hash(Fields),
    Set(Fields),
    SortedSet(SortedSet),
}

impl Notice {
    fn decode(notice: &ExpiredValue) -> Option<Self> {
        let mut head = describe(notice);
        let fields = || Fields::decode(&notice.data);
        let items = match notice.kind() {
            ValueKind::String => None,
            ValueKind::Hash => Some(NoticeItems::Hash(fields()?)),
            ValueKind::Set => Some(NoticeItems::Set(fields()?)),
            ValueKind::SortedSet => {
                Some(NoticeItems::SortedSet(SortedSet::from_fields(&fields()?)?))
            }
        };
        if let Some(deadline) = &notice.deadline {
            let from = deadline.from.as_ref()?;
            insert_bytes(&mut head, "from", &from.user);
            head.insert("from_device".to_owned(), from.device.into());
            let id = Uuid::from_slice(&deadline.message_id).ok()?;
            head.insert("id".to_owned(), id.to_string().into());
            insert_data(&mut head, &deadline.note);
        } else if items.is_some() {
            head.insert("kind".to_owned(), notice.kind().as_str_name().to_lowercase().into());
        } else {
            insert_data(&mut head, &notice.data);
        }
        Some(Self { head, items })
    }
}

/// Returns what every notice has.
fn describe(notice: &ExpiredValue) -> Map<String, Value> {
    let mut head = Map::new();
    if notice.user.is_empty() {
        head.insert("user".to_owned(), Value::Null);
    } else {
        insert_user(&mut head, &notice.user);
    }
    insert_bytes(&mut head, "key", &notice.key);
    head.insert("version".to_owned(), notice.version.to_string().into());
    head.insert("expired_at_ms".to_owned(), notice.expired_at_ms.into());
    head.insert("receipt".to_owned(), notice.receipt.as_str().into());
    head
}

fn insert_data(object: &mut Map<String, Value>, data: &[u8]) {
    match str::from_utf8(data) {
        Ok(text) => object.insert("text".to_owned(), text.into()),
        Err(_) => object.insert("base64".to_owned(), STANDARD.encode(data).into()),
    };
}

impl Serialize for Notice {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        let mut object = json.serialize_map(None)?;
        for (name, value) in &self.head {
            object.serialize_entry(name, value)?;
        }
        match &self.items {
            Some(fields @ NoticeItems::Hash(_)) => object.serialize_entry("fields", fields)?,
            Some(members) => object.serialize_entry("members", members)?,
            None => {}
        }
        object.end()
    }
}

impl Serialize for NoticeItems {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Hash(fields) => json.collect_seq(fields.iter().map(describe_field)),
            Self::Set(members) => {
                json.collect_seq(members.iter().map(|(member, _)| describe_member(member)))
            }
            Self::SortedSet(members) => {
                json.collect_seq(members.range(0..members.len()).map(describe_scored_member))
            }
        }
    }
}

fn describe_field((name, data): (&[u8], &[u8])) -> Map<String, Value> {
    let mut field = Map::new();
    insert_bytes(&mut field, "name", name);
    insert_data(&mut field, data);
    field
}

fn describe_member(data: &[u8]) -> Map<String, Value> {
    let mut member = Map::new();
    insert_data(&mut member, data);
    member
}

/// A score is text, because JSON has no infinity.
fn describe_scored_member((data, score): (&[u8], f64)) -> Map<String, Value> {
    let mut member = describe_member(data);
    member.insert("score".to_owned(), score.to_string().into());
    member
}
