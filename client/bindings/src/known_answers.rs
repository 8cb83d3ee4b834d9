//! Decrypts `client/core/tests/known_answers.json`, to check the library on each platform.

use serde_json::{Value, json};
use switchboard_core::{
    ContentKind, DeviceIdentity, Keyring, MessageHeader, StoredRecord,
    text_ids::{format_hex, parse_hex},
};
use vodozemac::Ed25519PublicKey;

use crate::error::MessengerError;

/// For tests of a build: decrypts the envelopes in the text of `known_answers.json`. Returns their
/// contents as a JSON array, with `null` for each envelope that cannot be read.
#[uniffi::export]
pub fn decrypt_known_answers(json: String) -> Result<String, MessengerError> {
    let answers: Vec<Value> =
        serde_json::from_str(&json).map_err(MessengerError::invalid_argument)?;
    Ok(answers.iter().map(decrypt).collect::<Value>().to_string())
}

fn decrypt(answer: &Value) -> Option<Value> {
    let text = |field: &str| answer[field].as_str();
    let bytes = |field: &str| parse_hex(text(field)?);
    let key = |field: &str| <[u8; 32]>::try_from(bytes(field)?).ok();
    let records = answer["keyring"].as_array()?.iter().filter_map(|record| {
        let name = record["name"].as_str()?.into();
        let value = record["value"].as_str()?.into();
        Some(StoredRecord { name, value })
    });
    let mut keyring = Keyring::restore(records).ok()?;
    let sender = DeviceIdentity {
        device: answer["from_device"].as_u64()?.try_into().ok()?,
        agreement_key: key("from_agreement_key")?.into(),
        signing_key: Ed25519PublicKey::from_slice(&key("from_signing_key")?).ok()?,
    };
    let header = MessageHeader {
        message_id: bytes("message_id")?.try_into().ok()?,
        from_user: text("from_user")?.as_bytes(),
        from_device: sender.device,
    };
    match keyring.open(&header, &bytes("body")?, &sender, text("to_user")?.as_bytes()).ok()?.kind {
        ContentKind::Text(text) => Some(json!({ "text": text })),
        ContentKind::Data(data) => Some(json!({ "data": format_hex(&data) })),
        ContentKind::Resend { message_ids } => {
            let ids: Value = message_ids.iter().map(|id| format_hex(id)).collect();
            Some(json!({ "resend": ids }))
        }
        _ => None,
    }
}
