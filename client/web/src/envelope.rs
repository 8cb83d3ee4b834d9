//! Decrypts a single envelope, so that a test can check the built module against
//! `client/core/tests/known_answers.json`. The package does not export this.

use js_sys::{Array, Uint8Array};
use switchboard_core::{ContentKind, DeviceIdentity, Keyring, MessageHeader, StoredRecord};
use vodozemac::Ed25519PublicKey;
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

use crate::{
    convert::new_object,
    rows::{bytes_field, text_field},
};

/// Returns the content of an envelope. `records` are those of the recipient. `from_keys` is the
/// agreement key of the sending device, followed by its signing key.
#[wasm_bindgen(js_name = openEnvelope)]
pub fn open_envelope(
    records: Vec<JsValue>,
    to_user: &str,
    from_user: &str,
    from_device: u16,
    from_keys: &[u8],
    message_id: &[u8],
    body: &[u8],
) -> Result<JsValue, JsError> {
    let ([agreement_key, signing_key], []) = from_keys.as_chunks::<32>() else {
        return Err(JsError::new("the keys of the sender must have 64 bytes"));
    };
    let sender = DeviceIdentity {
        device: from_device,
        agreement_key: (*agreement_key).into(),
        signing_key: Ed25519PublicKey::from_slice(signing_key)?,
    };
    let message_id = message_id.try_into()?;
    let from_user = from_user.as_bytes();
    let header = MessageHeader { message_id, from_user, from_device };
    let to_record = |it: &JsValue| StoredRecord {
        name: text_field(it, "name"),
        value: bytes_field(it, "value"),
    };
    let mut keyring = Keyring::restore(records.iter().map(to_record).collect::<Vec<_>>())?;
    let content = keyring.open(&header, body, &sender, to_user.as_bytes())?;
    let field = match content.kind {
        ContentKind::Text(text) => ("text", text.into()),
        ContentKind::Data(data) => ("data", Uint8Array::from(&data[..]).into()),
        ContentKind::Resend { message_ids } => {
            let ids: Array = message_ids.iter().map(|id| Uint8Array::from(&id[..])).collect();
            ("resend", ids.into())
        }
        _ => return Err(JsError::new("the envelope is for another device of its sender")),
    };
    Ok(new_object(&[("writtenAt", (content.written_at_ms as f64).into()), field]))
}
