//! `Debug` prints no message body, no value and no secret.

use std::{fmt::Debug, path::Path};

use bytes::Bytes;
use switchboard_engine::{
    Expiry, LogId, Rules,
    internal::{
        AccessCommand, AddApiKey, ApiKeyInfo, Claim, ClaimWithToken, Command, EntryBuilder,
        EntryPayload, EntryReader, ForgetPushToken, Init, PublishKeys, SetDeviceList, ShardOptions,
        ValueKey, ValueOperation, WriteValue,
        fs::sim::{DiskOperation, DiskOperationKind},
        log::Record,
        steps::NewStoredReplies,
    },
};

use super::support::{GROUP, LogDriver, START_MS, TestReplica, device, enqueue, id};

const SECRET: [u8; 16] = *b"sssssssssssssss!";
const SECRET_NUMBER: i64 = 987_654_321;

fn secret() -> Bytes {
    Bytes::from_static(&SECRET)
}

/// Looks for the secret as text, as a list of bytes and as a number.
#[track_caller]
fn assert_redacted(item: &dyn Debug) {
    let text = format!("{item:?}");
    for leak in ["ssss", "115, 115, 115", &SECRET_NUMBER.to_string()] {
        assert!(!text.contains(leak), "`{leak}` is in {text}");
    }
}

fn write(key: &[u8], operation: ValueOperation) -> Command {
    let key = ValueKey::new(b"bob", b"", key).unwrap();
    Command::WriteValue(WriteValue::new(key, operation, Expiry::Never))
}

fn commands_with_secrets() -> Vec<Command> {
    let bob = device("bob", 1);
    let claim = Claim {
        device: bob.clone(),
        gateway_id: 1,
        incarnation: 1,
        connection_id: 1,
        push_token: secret(),
    };
    let device_list =
        SetDeviceList { user: bob.user.clone(), previous_version: 0, version: 1, list: secret() };
    vec![
        Command::Init(Init { generation: 0, dedup_key: SECRET, rules: Rules::default() }),
        Command::ForgetPushToken(ForgetPushToken { device: bob.clone(), push_token: secret() }),
        Command::Claim(claim.clone()),
        Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms: START_MS }),
        Command::PublishKeys(PublishKeys { device: bob.clone(), one_time_keys: 1, keys: secret() }),
        Command::SetDeviceList(device_list),
        Command::Access(bob.user, AccessCommand::AddReport(id(1), secret())),
        enqueue("bob", 1, 1, secret()),
        write(&SECRET, ValueOperation::Put(secret())),
        write(b"counter", ValueOperation::Increment(SECRET_NUMBER)),
    ]
}

#[test]
fn debug_prints_no_body_value_or_secret() {
    let commands = commands_with_secrets();
    assert_redacted(&commands);

    // The same commands on their way to the disk.
    let mut builder = EntryBuilder::new(START_MS);
    for command in &commands {
        builder.push(command).unwrap();
    }
    assert_redacted(&builder);
    let entry = builder.finish();
    assert_redacted(&EntryReader::new(entry.clone()).unwrap());
    let kind = DiskOperationKind::Write;
    let path = Path::new("segment");
    assert_redacted(&DiskOperation { kind, path, to: None, offset: 0, bytes: &entry });
    let payload = EntryPayload::Commands(entry);
    assert_redacted(&Record::Entry { group: GROUP, log_id: LogId::new(1, 1), payload });

    // The state that they leave, and what is read from it.
    let replica = TestReplica::new(1, ShardOptions::default());
    assert_redacted(&LogDriver::new().propose(&[&replica], &commands));
    let shard = &replica.shard;
    let bob = device("bob", 1);
    assert_eq!(shard.push_token(&bob), Some(secret()));
    assert_redacted(shard);
    assert_redacted(&shard.begin_state_hash());
    let page = replica.fetch(&bob);
    assert_eq!(page.messages[0].body, secret());
    assert_redacted(&page);
    assert_redacted(&shard.published_keys(&bob).unwrap().unwrap());
    assert_redacted(&shard.reports((Bytes::new(), [0; 16]), 1)[0]);
    assert_redacted(&shard.find_value(&ValueKey::new(b"bob", b"", &SECRET).unwrap()).unwrap());

    // These reach a shard by other ways, or belong to the meta group.
    assert_redacted(&NewStoredReplies {
        origin: id(1),
        if_version: 0,
        answered_below: 0,
        last_ticket: 0,
        data: secret(),
    });
    let sha256 = [SECRET[0]; 32];
    let name = String::new();
    assert_redacted(&AddApiKey { sha256, scopes: 0, name: name.clone() });
    assert_redacted(&ApiKeyInfo { sha256, scopes: 0, created_at_ms: 0, name });
}
