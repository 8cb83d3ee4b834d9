//! Envelopes of each version remain readable. `examples/known_answers.rs` writes the file.

use serde_json::{Value, json};
use switchboard_core::{ContentKind, DeviceIdentity, Keyring, MessageHeader, StoredRecord};

const KNOWN_ANSWERS: &str = include_str!("../known_answers.json");

fn parse_hex(hex: &Value) -> Vec<u8> {
    let hex = hex.as_str().unwrap();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn parse_key(hex: &Value) -> [u8; 32] {
    parse_hex(hex).try_into().unwrap()
}

#[test]
fn known_envelopes_are_decrypted() {
    let answers: Vec<Value> = serde_json::from_str(KNOWN_ANSWERS).unwrap();
    assert!(answers.len() >= 6);
    for answer in &answers {
        let records = answer["keyring"].as_array().unwrap().iter().map(|record| StoredRecord {
            name: record["name"].as_str().unwrap().to_owned(),
            value: record["value"].as_str().unwrap().into(),
        });
        let mut bob = Keyring::restore(records).unwrap();
        let sender = DeviceIdentity {
            device: 2,
            agreement_key: parse_key(&answer["from_agreement_key"]).into(),
            signing_key: vodozemac::Ed25519PublicKey::from_slice(&parse_key(
                &answer["from_signing_key"],
            ))
            .unwrap(),
        };
        let header = MessageHeader {
            message_id: parse_hex(&answer["message_id"]).try_into().unwrap(),
            from_user: answer["from_user"].as_str().unwrap().as_bytes(),
            from_device: 2,
        };
        let content = bob.open(&header, &parse_hex(&answer["body"]), &sender, b"bob").unwrap();
        assert_eq!(content.written_at_ms, answer["written_at_ms"]);
        let expected = &answer["content"];
        match content.kind {
            ContentKind::Text(text) => assert_eq!(json!({ "text": text }), *expected),
            ContentKind::Data(data) => assert_eq!(data, parse_hex(&expected["data"])),
            ContentKind::Resend { message_ids } => {
                assert_eq!(message_ids, [parse_hex(&expected["resend"][0]).as_slice()]);
            }
            other => panic!("{other:?}"),
        }
    }
}
