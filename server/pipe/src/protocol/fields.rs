//! The fields of one line, and the kinds of values that they can have.
//!
//! An error names the field and what it must be. It never repeats a value, which may be a secret.

use std::{
    borrow::Cow,
    fmt,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer as _, Serialize,
    de::{Error as _, MapAccess, Visitor},
};
use serde_json::value::RawValue;
use switchboard_api::text_id;
use switchboard_engine::{ExpiryReceipt, directory::SenderRule, internal::AccessPolicy};

use crate::limits::{FIELDS_MAX, REPEATED_BYTES_MAX};

/// An error repeats at most this many characters of an unknown type or field.
const QUOTED_CHARS_MAX: usize = 40;

struct LineField<'a> {
    name: Cow<'a, str>,
    json: &'a RawValue,
    is_used: bool,
}

/// A field whose value is `null` counts as missing.
#[derive(Default)]
pub(super) struct LineFields<'a>(Vec<LineField<'a>>);

impl<'a> LineFields<'a> {
    /// After an error, the fields before the fault can still be read.
    pub(super) fn add_from(&mut self, line: &'a [u8]) -> Result<(), String> {
        if !line.starts_with(b"{") {
            return Err("the line is not a JSON object: write one object on each line".to_owned());
        }
        let mut json = serde_json::Deserializer::from_slice(line);
        let parsed = json.deserialize_map(self).and_then(|()| json.end());
        parsed.map_err(|error| format!("invalid JSON: {error}").replace("line 1 column", "column"))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|field| field.name == name)
    }

    pub(super) fn optional<T: FieldValue<'a>>(&mut self, name: &str) -> Result<Option<T>, String> {
        let Some(field) = self.0.iter_mut().find(|field| field.name == name) else {
            return Ok(None);
        };
        field.is_used = true;
        match T::parse(field.json.get()) {
            Some(value) => Ok(Some(value)),
            None => Err(format!("invalid `{name}`: must be {}", T::EXPECTED)),
        }
    }

    pub(super) fn required<T: FieldValue<'a>>(&mut self, name: &str) -> Result<T, String> {
        self.optional(name)?.ok_or_else(|| format!("missing `{name}`: must be {}", T::EXPECTED))
    }

    /// Copies a field for an answer, whatever kind of value it has.
    pub(super) fn copy_value(&self, name: &str) -> Option<RepeatedValue> {
        let json = self.0.iter().find(|field| field.name == name)?.json;
        if let Ok(number) = json.get().parse() {
            return Some(RepeatedValue::Number(number));
        }
        (json.get().len() <= REPEATED_BYTES_MAX).then(|| RepeatedValue::Other(json.to_owned()))
    }

    /// A misspelled `device` would otherwise go unnoticed, and revoke all devices of a user.
    pub(super) fn check_all_used(&self) -> Result<(), String> {
        match self.0.iter().find(|field| !field.is_used) {
            Some(field) => Err(format!("unexpected field {}: leave it out", quote(&field.name))),
            None => Ok(()),
        }
    }
}

/// A value of the gateway's line that an answer repeats.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum RepeatedValue {
    /// The frequent case, which needs no allocation.
    Number(u64),
    Other(Box<RawValue>),
}

impl PartialEq for RepeatedValue {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Number(own), Self::Number(other)) => own == other,
            (Self::Other(own), Self::Other(other)) => own.get() == other.get(),
            _ => false,
        }
    }
}

/// A string, or the digits of an integer. Programs often have a row's number as a name or an id.
fn parse_text_or_integer(json: &str) -> Option<Cow<'_, str>> {
    let digits = json.strip_prefix('-').unwrap_or(json);
    if digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(json.into());
    }
    JsonText::parse(json).map(|JsonText(text)| text)
}

pub(super) fn quote(word: &str) -> String {
    format!("`{word:.QUOTED_CHARS_MAX$}`")
}

impl<'a> Visitor<'a> for &mut LineFields<'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((JsonText(name), value)) = map.next_entry::<_, &RawValue>()? {
            if self.0.len() == FIELDS_MAX {
                return Err(A::Error::custom(format!("more than {FIELDS_MAX} fields")));
            }
            if self.0.iter().any(|field| field.name == name) {
                return Err(A::Error::custom(format!("a second field {}", quote(&name))));
            }
            if value.get() != "null" {
                self.0.push(LineField { name, json: value, is_used: false });
            }
        }
        Ok(())
    }
}

pub(super) trait FieldValue<'a>: Sized {
    /// Completes the sentence "must be …".
    const EXPECTED: &'static str;

    fn parse(json: &'a str) -> Option<Self>;
}

impl FieldValue<'_> for u64 {
    const EXPECTED: &'static str = "a whole number that is not negative";

    fn parse(json: &str) -> Option<Self> {
        json.parse().ok()
    }
}

impl FieldValue<'_> for u16 {
    const EXPECTED: &'static str = "a whole number from 1 to 65535";

    /// The directory would take device 0 for all devices.
    fn parse(json: &str) -> Option<Self> {
        json.parse().ok().filter(|number| *number > 0)
    }
}

impl FieldValue<'_> for bool {
    const EXPECTED: &'static str = "true or false";

    fn parse(json: &str) -> Option<Self> {
        json.parse().ok()
    }
}

impl FieldValue<'_> for Duration {
    const EXPECTED: &'static str = "a number of milliseconds that is not negative";

    /// Accepts a fraction, which the product of a token's `iat` and 1000 can have.
    fn parse(json: &str) -> Option<Self> {
        let milliseconds: f64 = json.parse().ok()?;
        (milliseconds >= 0.0).then(|| Duration::from_millis(milliseconds as u64))
    }
}

impl FieldValue<'_> for SystemTime {
    const EXPECTED: &'static str = "a number of milliseconds since 1970";

    fn parse(json: &str) -> Option<Self> {
        SystemTime::UNIX_EPOCH.checked_add(Duration::parse(json)?)
    }
}

/// A string that is borrowed from its line, unless it has escapes.
#[derive(Deserialize)]
pub(super) struct JsonText<'a>(#[serde(borrow)] pub(super) Cow<'a, str>);

impl<'a> FieldValue<'a> for JsonText<'a> {
    const EXPECTED: &'static str = "a string of whole Unicode characters";

    fn parse(json: &'a str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }
}

impl FieldValue<'_> for String {
    const EXPECTED: &'static str = JsonText::EXPECTED;

    fn parse(json: &str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }
}

pub(super) struct Base64Field(pub(super) Vec<u8>);

impl FieldValue<'_> for Base64Field {
    const EXPECTED: &'static str = "a string in standard base64, with padding";

    fn parse(json: &str) -> Option<Self> {
        let JsonText(text) = JsonText::parse(json)?;
        BASE64_STANDARD.decode(&*text).ok().map(Self)
    }
}

/// The name of a user.
impl FieldValue<'_> for Bytes {
    const EXPECTED: &'static str = "the name of a user, as a string or an integer";

    fn parse(json: &str) -> Option<Self> {
        if let Some(name) = parse_text_or_integer(json) {
            return Some(name.into_owned().into());
        }
        let mut object = LineFields::default();
        object.add_from(json.as_bytes()).ok()?;
        let Base64Field(name) = object.required("base64").ok()?;
        object.check_all_used().ok()?;
        Some(name.into())
    }
}

impl FieldValue<'_> for Vec<Bytes> {
    const EXPECTED: &'static str = "an array with the names of users";

    fn parse(json: &str) -> Option<Self> {
        let names: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        names.iter().map(|name| Bytes::parse(name.get())).collect()
    }
}

impl FieldValue<'_> for Vec<ExpiryReceipt> {
    const EXPECTED: &'static str = "an array with the `receipt` strings of an `expired` line";

    fn parse(json: &str) -> Option<Self> {
        let texts: Vec<JsonText<'_>> = serde_json::from_str(json).ok()?;
        texts.iter().map(|JsonText(text)| text.parse().ok()).collect()
    }
}

pub(super) struct SeqField(pub(super) u64);

impl FieldValue<'_> for SeqField {
    const EXPECTED: &'static str = "the string that the message had";

    fn parse(json: &str) -> Option<Self> {
        let JsonText(digits) = JsonText::parse(json)?;
        digits.parse().ok().map(Self)
    }
}

pub(super) struct IdField<'a>(pub(super) Cow<'a, str>);

impl<'a> FieldValue<'a> for IdField<'a> {
    const EXPECTED: &'static str = "a string of 1 to 256 bytes, such as a UUID, or an integer";

    fn parse(json: &'a str) -> Option<Self> {
        let text = parse_text_or_integer(json)?;
        (1..=text_id::BYTES_MAX).contains(&text.len()).then_some(Self(text))
    }
}

impl FieldValue<'_> for AccessPolicy {
    const EXPECTED: &'static str = "`everybody`, `allowed_only` or `unset`";

    fn parse(json: &str) -> Option<Self> {
        match String::parse(json)?.as_str() {
            "everybody" => Some(Self::Everybody),
            "allowed_only" => Some(Self::AllowedOnly),
            "unset" => Some(Self::Unset),
            _ => None,
        }
    }
}

impl FieldValue<'_> for SenderRule {
    const EXPECTED: &'static str = "`allowed`, `blocked`, `forbidden` or `unset`";

    fn parse(json: &str) -> Option<Self> {
        match String::parse(json)?.as_str() {
            "allowed" => Some(Self::Allowed),
            "blocked" => Some(Self::Blocked),
            "forbidden" => Some(Self::Forbidden),
            "unset" => Some(Self::Unset),
            _ => None,
        }
    }
}
