//! `POST /v1/cluster/keys/…`: finds keys by prefix, and shows or deletes one with an audit record.
//!
//! The name of a key is often the id of a session, and so a secret. Therefore the search needs the
//! scope `values` too, and no name is part of a URL.

use std::sync::Arc;

use aws_lc_rs::digest;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use switchboard_admin::{Admin, errors};
use switchboard_api::{v1::ValueRef, validate};
use switchboard_engine::{
    Expiry, Fields, SortedSet, ValueKind,
    internal::{ValueKey, ValueOperation, ValueOutcome, WriteValue},
};
use switchboard_http::{
    ApiRequest, ApiResult, ProblemDetails, insert_bytes, required_bytes, text_or_base64,
};
use switchboard_node::{DataSelection, ValueCallError, ValueView, hex};
use tonic::Status;

use super::{audit_json, run_audited};
use crate::limits::{FOUND_KEYS_MAX, SHOWN_FIELDS_MAX, SHOWN_VALUE_BYTES_MAX};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FindKeys {
    prefix: Option<String>,
    namespace: Option<String>,
    user: Option<String>,
    after: Option<String>,
    after_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedKey {
    key: Option<String>,
    key_base64: Option<String>,
    namespace: Option<String>,
    user: Option<String>,
}

pub(super) async fn find(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let FindKeys { prefix, namespace, user, after, after_base64 } = request.json()?;
    let prefix = build_key(prefix.unwrap_or_default().into_bytes(), namespace, user)?;
    let after = text_or_base64("after", after, "after_base64", after_base64)?;
    let page =
        admin.values.scan_values(&prefix, after, FOUND_KEYS_MAX, &DataSelection::Nothing).await?;
    let keys = page.values.iter().map(|value| describe_key(&value.key, &value.view));
    let mut answer = Map::from_iter([("keys".to_owned(), keys.map(Value::Object).collect())]);
    if let Some(last) = &page.next_after {
        insert_bytes(&mut answer, "after", last);
    }
    Ok(answer.into())
}

pub(super) async fn show(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let key = read_key(&request)?;
    let summary = format!("Show the value of {}", name_for_audit(&key));
    let values = admin.values.clone();
    let wanted = key.clone();
    let read = async move { values.get_value(&wanted).await.map_err(Status::from) };
    let (view, _) = run_audited(&admin, request.caller, summary, read).await?;
    let view = view.ok_or_else(ProblemDetails::no_value)?;
    let mut answer = describe_key(key.key(), &view);
    let is_complete = if view.kind == ValueKind::String {
        insert_start(&mut answer, "text", &view.data, SHOWN_VALUE_BYTES_MAX)
    } else {
        let invalid = || errors::internal("the fields of the value cannot be decoded".to_owned());
        insert_fields(&mut answer, view.kind, &Fields::decode(&view.data).ok_or_else(invalid)?)
    };
    answer.insert("complete".to_owned(), is_complete.into());
    Ok(answer.into())
}

pub(super) async fn delete(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let key = read_key(&request)?;
    let summary = format!("Delete {}", name_for_audit(&key));
    let values = admin.values.clone();
    let write = WriteValue::new(key, ValueOperation::Delete, Expiry::Never);
    let deleted = async move { values.write_value(write).await.map_err(Status::from) };
    let (reply, record) = run_audited(&admin, request.caller, summary, deleted).await?;
    let mut answer = audit_json(&record);
    answer["deleted"] = (reply.outcome == ValueOutcome::Applied).into();
    Ok(answer)
}

fn read_key(request: &ApiRequest) -> Result<ValueKey, ProblemDetails> {
    let NamedKey { key, key_base64, namespace, user } = request.json()?;
    build_key(required_bytes("key", key, "key_base64", key_base64)?.into(), namespace, user)
}

fn build_key(
    key: Vec<u8>,
    namespace: Option<String>,
    user: Option<String>,
) -> Result<ValueKey, ProblemDetails> {
    let name = ValueRef {
        key: key.into(),
        namespace: namespace.unwrap_or_default().into(),
        user: user.unwrap_or_default().into(),
    };
    validate::value_ref(&name).map_err(|fault| errors::invalid_request(&fault))?;
    Ok(switchboard_wire::decode_key(&name).map_err(ValueCallError::from)?)
}

fn describe_key(key: &[u8], view: &ValueView) -> Map<String, Value> {
    let kind = switchboard_wire::encode_kind(view.kind).as_str_name().to_lowercase();
    let mut object = Map::new();
    insert_bytes(&mut object, "key", key);
    object.insert("kind".to_owned(), kind.into());
    object.insert("bytes".to_owned(), view.size.into());
    object.insert("ttl_ms".to_owned(), json!(view.expires_at_ms.map(|_| view.ttl_ms)));
    object
}

/// Inserts at most `bytes_max` of `data`, and returns whether that is all.
fn insert_start(
    object: &mut Map<String, Value>,
    name: &str,
    data: &[u8],
    bytes_max: usize,
) -> bool {
    // Text that is cut inside a character would be shown as bytes.
    let end = match str::from_utf8(data) {
        Ok(text) => text.floor_char_boundary(bytes_max),
        Err(_) => data.len().min(bytes_max),
    };
    insert_bytes(object, name, &data[..end]);
    end == data.len()
}

/// Inserts the first fields, and returns whether they are the whole value.
fn insert_fields(object: &mut Map<String, Value>, kind: ValueKind, fields: &Fields) -> bool {
    let bytes_max = SHOWN_VALUE_BYTES_MAX / fields.len().clamp(1, SHOWN_FIELDS_MAX);
    let mut is_complete = fields.len() <= SHOWN_FIELDS_MAX;
    let mut shown = Vec::new();
    for (name, data) in fields.iter().take(SHOWN_FIELDS_MAX) {
        let score = if kind == ValueKind::SortedSet { SortedSet::decode_score(data) } else { None };
        let score = score.map(|score| score.to_string());
        let data = score.as_ref().map_or(data, |score| score.as_bytes());
        let mut field = Map::new();
        is_complete &= insert_start(&mut field, "name", name, bytes_max);
        is_complete &= insert_start(&mut field, "text", data, bytes_max);
        shown.push(Value::Object(field));
    }
    object.insert("fields".to_owned(), shown.into());
    is_complete
}

/// A key may be the id of a session, so an event has only the start of its hash.
fn name_for_audit(key: &ValueKey) -> String {
    let hash = hex(&digest::digest(&digest::SHA256, key.key()).as_ref()[..8]);
    format!("the key with SHA-256 {hash}...")
}
