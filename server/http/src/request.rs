//! An authenticated request, and the decoding of its parts.

use std::ops::RangeInclusive;

use axum::http::Method;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _},
};
use serde_json::{Map, Value};
use switchboard_api::{v1::DeviceRef, validate};
use switchboard_process::{decode_base64, http::HttpConnection};
use switchboard_transport::decode_text;
use uuid::Uuid;

use crate::{caller::ApiCaller, problem::ProblemDetails};

/// The parts of a request that a handler needs.
#[derive(Clone)]
pub struct ApiRequest {
    /// Who has sent the request.
    pub caller: ApiCaller,
    /// The decoded user or key in the path. Empty if the route has neither.
    name: Bytes,
    /// The last part of the path.
    last_segment: String,
    query: String,
    body: Bytes,
    /// Set for a long poll in HTTP/1.
    pub(crate) connection: Option<HttpConnection>,
}

impl ApiRequest {
    pub(crate) fn new(caller: ApiCaller, path: &str, query: Option<&str>, body: Bytes) -> Self {
        // The path is parsed by hand, because axum's extractors reject user ids that are not UTF-8.
        let rest = path.strip_prefix("/v1/users/").or(path.strip_prefix("/v1/values/"));
        let name = rest.and_then(|rest| rest.split('/').next()).unwrap_or_default();
        let last_segment = path.rsplit('/').next().unwrap_or_default().to_owned();
        let query = query.unwrap_or_default().to_owned();
        let name = percent_decode_str(name).collect();
        Self { caller, last_segment, query, name, body, connection: None }
    }

    /// Resolves when the client of a long poll may have gone.
    pub(crate) async fn wait_for_hang_up(&self) {
        match &self.connection {
            Some(connection) => connection.wait_for_end_of_input().await,
            None => std::future::pending().await,
        }
    }

    /// Returns the user id from the URL path.
    pub(crate) fn user(&self) -> Result<Bytes, ProblemDetails> {
        validate::user(&self.name).map_err(|fault| ProblemDetails::invalid(&fault))?;
        Ok(self.name.clone())
    }

    pub(crate) fn value_key(&self) -> Bytes {
        self.name.clone()
    }

    /// Returns the user and the device from the URL path.
    pub(crate) fn device(&self) -> Result<DeviceRef, ProblemDetails> {
        let device = self.last_segment.parse::<std::num::NonZeroU16>();
        let device = device.map_err(|_| ProblemDetails::invalid_device())?.get().into();
        Ok(DeviceRef { user: self.user()?, device })
    }

    pub(crate) fn report_id(&self) -> Result<Uuid, ProblemDetails> {
        self.last_segment.parse().map_err(|_| ProblemDetails::invalid_report_id())
    }

    /// Decodes the hexadecimal `cursor` of the query. Other parameters are refused, because a
    /// caller who misspells this one would get the first page forever.
    pub(crate) fn cursor(
        &self,
        bytes: RangeInclusive<usize>,
    ) -> Result<Option<Bytes>, ProblemDetails> {
        if self.query.is_empty() {
            return Ok(None);
        }
        let digits = self.query.strip_prefix("cursor=").unwrap_or_default();
        decode_hex(digits.as_bytes())
            .filter(|it| bytes.contains(&it.len()))
            .map(Some)
            .ok_or_else(ProblemDetails::invalid_cursor)
    }

    pub(crate) fn has_body(&self) -> bool {
        !matches!(self.body.trim_ascii(), b"" | b"null")
    }

    /// Decodes the query. Other and repeated names are refused, because they may be meant to limit
    /// the effect of the request, as `?device=2` does.
    pub(crate) fn parameters<const N: usize>(
        &self,
        names: [&str; N],
    ) -> Result<[Option<Bytes>; N], ProblemDetails> {
        let mut values = [const { None }; N];
        for parameter in self.query.split('&').filter(|it| !it.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let slot = names
                .iter()
                .zip(&mut values)
                .find(|(known, value)| **known == name && value.is_none());
            let (_, slot) = slot.ok_or_else(|| ProblemDetails::unknown_parameter(name, "query"))?;
            *slot = Some(decode_parameter(value));
        }
        Ok(values)
    }

    /// Decodes one parameter of the query, whatever others it has.
    pub(crate) fn find_parameter(&self, name: &str) -> Option<Bytes> {
        let mut parameters = self.query.split('&').filter_map(|it| it.split_once('='));
        parameters.find(|(known, _)| *known == name).map(|(_, value)| decode_parameter(value))
    }

    /// Refuses a `DELETE` with a body. No route reads it, but it may be meant to limit the effect.
    pub(crate) fn refuse_unused_body(&self, method: &Method) -> Result<(), ProblemDetails> {
        if method == Method::DELETE && self.has_body() {
            let fields: Map<String, Value> = self.json()?;
            if let Some((name, _)) = fields.iter().find(|(_, value)| !value.is_null()) {
                return Err(ProblemDetails::unknown_parameter(name, "body"));
            }
        }
        Ok(())
    }

    /// Parses the body as a JSON object. An error begins with the name of its field.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ProblemDetails> {
        let text = decode_text(&self.body);
        let parse = || {
            // serde would assign the items of an array to the fields by their order.
            if text.trim_ascii_start().starts_with(b"[") {
                return Err(serde_json::Error::custom("expected an object, not an array"));
            }
            let mut json = serde_json::Deserializer::from_slice(&text);
            let parsed = serde_path_to_error::deserialize(&mut json);
            let parsed = parsed.map_err(serde_json::Error::custom)?;
            json.end().map(|()| parsed)
        };
        parse().map_err(|error| ProblemDetails::invalid_json(&error))
    }
}

fn decode_parameter(value: &str) -> Bytes {
    percent_decode_str(&value.replace('+', " ")).collect()
}

/// `None` unless `digits` are pairs of hexadecimal digits.
pub fn decode_hex(digits: &[u8]) -> Option<Bytes> {
    let digit = |digit: &u8| char::from(*digit).to_digit(16);
    let byte = |pair: &[u8]| Some((digit(pair.first()?)? << 4 | digit(pair.get(1)?)?) as u8);
    digits.chunks(2).map(byte).collect()
}

/// An object without objects in it. serde alone would also take an array for a struct, and an
/// object for the name of a variant.
pub(crate) struct FlatObject<T>(pub(crate) T);

impl<'de, T: DeserializeOwned> Deserialize<'de> for FlatObject<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        let fields = Map::deserialize(json)?;
        if let Some((name, _)) = fields.iter().find(|(_, value)| value.is_object()) {
            return Err(D::Error::custom(format!("{name}: must not be an object")));
        }
        serde_path_to_error::deserialize(Value::Object(fields)).map(Self).map_err(D::Error::custom)
    }
}

/// Reads a value whose integers may be written like `60000.0`, which JSON Schema allows and Python
/// produces. For `#[serde(deserialize_with)]`.
pub fn with_whole_numbers<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    json: D,
) -> Result<T, D::Error> {
    fn convert(value: &mut Value) {
        let is_whole =
            |it: &f64| it.fract() == 0.0 && *it > i64::MIN as f64 && *it < u64::MAX as f64;
        if let Some(number) = value.as_f64().filter(|it| value.is_f64() && is_whole(it)) {
            *value = if number < 0.0 { (number as i64).into() } else { (number as u64).into() };
        }
        value.as_object_mut().into_iter().flat_map(Map::values_mut).for_each(convert);
    }
    let mut value = Value::deserialize(json)?;
    convert(&mut value);
    T::deserialize(value).map_err(D::Error::custom)
}

/// Adds a user id to an object, as `user` or `user_base64`.
pub fn insert_user(object: &mut Map<String, Value>, user: &[u8]) {
    insert_bytes(object, "user", user);
}

/// Adds bytes to an object: as text, or in base64 under another key if they are not UTF-8.
pub fn insert_bytes(object: &mut Map<String, Value>, key: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => object.insert(key.to_owned(), text.into()),
        Err(_) => object.insert(format!("{key}_base64"), STANDARD.encode(bytes).into()),
    };
}

/// Returns the bytes of a value that a request can contain either as text or in base64.
pub fn text_or_base64(
    field: &'static str,
    text: Option<String>,
    base64_field: &'static str,
    base64: Option<String>,
) -> Result<Option<Bytes>, ProblemDetails> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(ProblemDetails::both_fields(field, base64_field)),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(encoded)) => match decode_base64(&encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(ProblemDetails::invalid_base64(base64_field, &error)),
        },
        (None, None) => Ok(None),
    }
}

/// Like [`text_or_base64`], but the request must contain one of the two.
pub fn required_bytes(
    field: &'static str,
    text: Option<String>,
    base64_field: &'static str,
    base64: Option<String>,
) -> Result<Bytes, ProblemDetails> {
    text_or_base64(field, text, base64_field, base64)?
        .ok_or_else(|| ProblemDetails::missing_field(field, base64_field))
}
