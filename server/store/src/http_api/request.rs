//! An authenticated request.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use switchboard_api::validate;
use switchboard_transport::decode_text;

use super::{caller::ApiCaller, problem::ProblemDetails};

/// The parts of a request that a handler needs.
pub(super) struct ApiRequest {
    pub(super) caller: ApiCaller,
    /// The decoded user in the path. Empty if the route has no user.
    user: Bytes,
    body: Bytes,
}

impl ApiRequest {
    pub(super) fn new(caller: ApiCaller, path: &str, body: Bytes) -> Self {
        // The path is parsed by hand, because axum's extractors reject user ids that are not UTF-8.
        let user = path.strip_prefix("/v1/users/").and_then(|rest| rest.split('/').next());
        let user = Cow::from(percent_decode_str(user.unwrap_or_default()));
        Self { caller, user: Bytes::copy_from_slice(&user), body }
    }

    /// Returns the user id from the URL path.
    pub(super) fn user(&self) -> Result<Bytes, ProblemDetails> {
        validate::user(&self.user).map_err(|fault| ProblemDetails::invalid(&fault))?;
        Ok(self.user.clone())
    }

    pub(super) fn has_body(&self) -> bool {
        !self.body.is_empty()
    }

    /// Parses the body as JSON.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, ProblemDetails> {
        serde_json::from_slice(&decode_text(&self.body))
            .map_err(|error| ProblemDetails::invalid_json(&error))
    }
}

/// Adds a user id to an object: as text, or in base64 under another key if it is not UTF-8.
pub(super) fn insert_user(object: &mut Map<String, Value>, user: &[u8]) {
    match std::str::from_utf8(user) {
        Ok(text) => object.insert("user".to_owned(), text.into()),
        Err(_) => object.insert("user_base64".to_owned(), STANDARD.encode(user).into()),
    };
}

/// Returns the bytes of a value that a request can contain either as text or in base64.
pub(super) fn text_or_base64(
    field: &'static str,
    text: Option<String>,
    base64_field: &'static str,
    base64: Option<String>,
) -> Result<Option<Bytes>, ProblemDetails> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(ProblemDetails::both_fields(field, base64_field)),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(encoded)) => match STANDARD.decode(encoded) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(ProblemDetails::invalid_base64(base64_field, &error)),
        },
        (None, None) => Ok(None),
    }
}
