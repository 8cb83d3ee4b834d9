//! Writes envelopes with the keys that decrypt them, for the tests of all clients:
//! `cargo run -p switchboard-core --example known_answers > client/core/tests/known_answers.json`
//!
//! Each run creates new keys. For a new version of the envelope, add its examples to the file and
//! keep the old examples, because old envelopes must remain readable.

use serde_json::{Value, json};
use switchboard_core::{
    Content, ContentKind, DeviceIdentity, Keyring, MessageHeader, StoredRecord,
};

const ID: [u8; 16] = *b"0123456789abcdef";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kinds = [
        ("a short text", ContentKind::Text("hello".into())),
        ("other scripts", ContentKind::Text("Grüße, 世界 👋".into())),
        ("a long text", ContentKind::Text("switchboard ".repeat(200))),
        ("no text", ContentKind::Text(String::new())),
        ("data", ContentKind::Data((0..=255).collect())),
        ("a request to send again", ContentKind::Resend { message_ids: vec![ID] }),
    ];
    let answers = kinds.map(|(name, kind)| create_known_answer(name, kind));
    let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
    println!("{}", serde_json::to_string_pretty(&answers)?);
    Ok(())
}

fn create_known_answer(name: &str, kind: ContentKind) -> Result<Value, Box<dyn std::error::Error>> {
    let mut alice = Keyring::new(2);
    let mut bob = Keyring::new(3);
    let key = bob.create_one_time_keys(1)[0];
    alice.start_session(b"bob", &bob.identity(), &key)?;
    let header = MessageHeader { message_id: ID, from_user: b"alice", from_device: 2 };
    let content = Content::new("bob", 1_700_000_000_123, kind);
    let body = alice.seal(&header, &content, &[bob.identity()], &[])?;
    let DeviceIdentity { agreement_key, signing_key, .. } = alice.identity();
    let record = |StoredRecord { name, value }| {
        String::from_utf8(value).map(|value| json!({ "name": name, "value": value }))
    };
    let keyring = bob.take_changes().into_iter().map(record).collect::<Result<Vec<_>, _>>()?;
    let content = match content.kind {
        ContentKind::Text(text) => json!({ "text": text }),
        ContentKind::Data(data) => json!({ "data": format_hex(&data) }),
        ContentKind::Resend { message_ids } => {
            json!({ "resend": message_ids.iter().map(|id| format_hex(id)).collect::<Vec<_>>() })
        }
        _ => unreachable!("no other kind is written"),
    };
    Ok(json!({
        "name": name,
        "message_id": format_hex(&ID),
        "from_user": "alice",
        "from_device": 2,
        "from_agreement_key": format_hex(agreement_key.as_bytes()),
        "from_signing_key": format_hex(signing_key.as_bytes()),
        "to_user": "bob",
        "written_at_ms": 1_700_000_000_123_u64,
        "keyring": keyring,
        "body": format_hex(&body),
        "content": content,
    }))
}

fn format_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
