//! `/v1/values`: the key-value store. Versions are strings, because JavaScript would round them.

use std::sync::Arc;

use aws_lc_rs::digest;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use prost::Message as _;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use switchboard_api::{
    v1::{
        ValueKind, ValueRef, ValueWrite, WriteOutcome,
        value_write::{Expiry, Operation},
        write_values_response,
    },
    validate,
};
use switchboard_engine::internal::ValueKey;
use switchboard_node::{DataSelection, ValueResult, ValueView, hex, serve_writes};
use switchboard_wire as wire;

use crate::{
    ApiResult, HttpApi,
    limits::VALUE_PAGE_DEFAULT,
    problem::ProblemDetails,
    request::{ApiRequest, decode_hex, insert_bytes, required_bytes, with_whole_numbers},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutValue {
    text: Option<String>,
    data_base64: Option<String>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    ttl_ms: Option<u64>,
    if_version: Option<String>,
    id: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TouchValue {
    #[serde(deserialize_with = "with_whole_numbers")]
    ttl_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct IncrementValue {
    #[serde(deserialize_with = "with_whole_numbers")]
    by: i64,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    ttl_ms: Option<u64>,
    id: Option<String>,
}

pub(crate) async fn get(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let name = read_name(&request)?;
    let view = api.values.get_value(&to_key(&name)?).await?;
    Ok(value_json(&name.key, &view.ok_or_else(ProblemDetails::no_value)?))
}

pub(crate) async fn put(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let PutValue { text, data_base64, ttl_ms, if_version, id } = request.json()?;
    let data = required_bytes("text", text, "data_base64", data_base64)?;
    let mut put = ValueWrite::put(read_name(&request)?, data);
    put.if_version = parse_version(if_version.map(Bytes::from))?;
    Ok(json!({ "version": write(&api, put, ttl_ms, id).await?.version.to_string() }))
}

pub(crate) async fn delete(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let [namespace, user, if_version] = request.parameters(["namespace", "user", "if_version"])?;
    let name = build_name(namespace, user, request.value_key())?;
    let mut delete = ValueWrite::new(Operation::Delete, name);
    delete.if_version = parse_version(if_version)?;
    let outcome = write(&api, delete, None, None).await?.outcome();
    Ok(json!({ "deleted": u8::from(outcome == WriteOutcome::Applied) }))
}

pub(crate) async fn touch(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let TouchValue { ttl_ms } = request.json()?;
    let touch = ValueWrite::new(Operation::Touch, read_name(&request)?);
    match write(&api, touch, ttl_ms, None).await?.version {
        0 => Err(ProblemDetails::no_value()),
        version => Ok(json!({ "version": version.to_string() })),
    }
}

pub(crate) async fn increment(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let IncrementValue { by, ttl_ms, id } = request.json()?;
    let result = write(&api, ValueWrite::increment(read_name(&request)?, by), ttl_ms, id).await?;
    Ok(json!({ "number": result.number, "version": result.version.to_string() }))
}

pub(crate) async fn list(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let [namespace, user, prefix, cursor] =
        request.parameters(["namespace", "user", "prefix", "cursor"])?;
    let prefix = to_key(&build_name(namespace, user, prefix.unwrap_or_default())?)?;
    // With the prefix `k`, the cursor after the empty key is not an empty string.
    let decode = |cursor: Bytes| decode_hex(cursor.strip_prefix(b"k")?);
    let after =
        cursor.map(|it| decode(it).ok_or_else(ProblemDetails::invalid_cursor)).transpose()?;
    let limit = VALUE_PAGE_DEFAULT as usize;
    let page = api.values.scan_values(&prefix, after, limit, &DataSelection::All).await?;
    let values: Vec<_> =
        page.values.iter().map(|value| value_json(&value.key, &value.view)).collect();
    let next_cursor = page.next_after.map(|it| format!("k{}", hex(&it)));
    Ok(json!({ "values": values, "next_cursor": next_cursor }))
}

pub(crate) async fn delete_all(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let [namespace, user, prefix] = request.parameters(["namespace", "user", "prefix"])?;
    let prefix = build_name(namespace, user, prefix.unwrap_or_default())?;
    let result = write(&api, ValueWrite::new(Operation::DeleteAll, prefix), None, None).await?;
    Ok(json!({ "deleted": result.number }))
}

fn read_name(request: &ApiRequest) -> Result<ValueRef, ProblemDetails> {
    let [namespace, user] = request.parameters(["namespace", "user"])?;
    build_name(namespace, user, request.value_key())
}

fn build_name(
    namespace: Option<Bytes>,
    user: Option<Bytes>,
    key: Bytes,
) -> Result<ValueRef, ProblemDetails> {
    // An empty user usually comes from an unset variable. It must not select the shared values.
    let checked = user.as_deref().map_or(Ok(()), validate::user);
    let name =
        ValueRef { key, namespace: namespace.unwrap_or_default(), user: user.unwrap_or_default() };
    checked.and(validate::value_ref(&name)).map_err(|fault| ProblemDetails::invalid(&fault))?;
    Ok(name)
}

fn parse_version(text: Option<Bytes>) -> Result<Option<u64>, ProblemDetails> {
    let is_digits = |text: &&str| text.len() < 20 && text.bytes().all(|it| it.is_ascii_digit());
    let parse = |text: Bytes| str::from_utf8(&text).ok().filter(is_digits)?.parse().ok();
    text.map(|text| parse(text).ok_or_else(ProblemDetails::invalid_version)).transpose()
}

async fn write(
    api: &HttpApi,
    mut write: ValueWrite,
    ttl_ms: Option<u64>,
    id: Option<String>,
) -> Result<write_values_response::Result, ProblemDetails> {
    write.expiry = ttl_ms.map(Expiry::TtlMs);
    validate::value_write(&write).map_err(|fault| ProblemDetails::invalid(&fault))?;
    if let Some(id) = id.filter(|id| !id.is_empty()) {
        // With the write in the hash, a caller who uses one id for two writes loses neither. The
        // expiry is left out, because callers compute it again for a repeat.
        let named = ValueWrite { request_id: id.into(), expiry: None, ..write.clone() };
        let hash = digest::digest(&digest::SHA256, &named.encode_to_vec());
        write.request_id = hash.as_ref().iter().take(16).copied().collect();
    }
    let result = serve_writes(&api.values, vec![write]).await?.results.pop().unwrap_or_default();
    ProblemDetails::from_write(&result).map_or(Ok(result), Err)
}

fn to_key(name: &ValueRef) -> ValueResult<ValueKey> {
    Ok(wire::decode_key(name)?)
}

fn value_json(key: &[u8], value: &ValueView) -> Value {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", key);
    let kind = wire::encode_kind(value.kind);
    let mut object = Value::Object(object);
    if kind != ValueKind::String {
        object["kind"] = kind.as_str_name().to_lowercase().into();
    }
    if kind == ValueKind::String
        && let Ok(text) = str::from_utf8(&value.data)
    {
        object["text"] = text.into();
    } else {
        object["data_base64"] = STANDARD.encode(&value.data).into();
    }
    object["version"] = value.version.to_string().into();
    object["expires_at_ms"] = value.expires_at_ms.into();
    object
}
