//! Opens messengers without a server.

mod network_script;

use std::path::Path;

use switchboard_device::{Code, Device, DeviceOptions, Event};
use switchboard_messenger::{
    DatabaseError, DatabaseKey, MessageBody, MessageState, Messenger, MessengerError, Update,
};
use tokio::sync::mpsc;

/// Opens a messenger that stays offline. The test chooses the events of its connection.
async fn open(
    path: &Path,
) -> Result<(Messenger, mpsc::Receiver<Update>, mpsc::Sender<Event>), MessengerError> {
    let options = DeviceOptions::new("alice", 1, Vec::new());
    let (device, _) =
        Device::start(DeviceOptions { manual_ack: true, start_online: false, ..options });
    let (event_sender, events) = mpsc::channel(1);
    let key = DatabaseKey::create();
    let (alice, updates) = Messenger::open("alice", 1, path, &key, (device, events)).await?;
    Ok((alice, updates, event_sender))
}

#[tokio::test]
async fn a_device_that_acknowledges_messages_before_they_are_stored_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("messages.db");
    let key = DatabaseKey::create();
    let open = async |manual_ack| {
        let options = DeviceOptions::new("alice", 1, Vec::new());
        let device = Device::start(DeviceOptions { manual_ack, start_online: false, ..options });
        Messenger::open("alice", 1, &path, &key, device).await
    };
    assert!(matches!(open(false).await, Err(MessengerError::NoManualAck)));
    assert!(!path.exists());
    assert!(open(true).await.is_ok());
}

#[tokio::test]
async fn a_database_that_is_not_a_file_is_refused() {
    for path in ["", ":memory:"] {
        let opened = open(path.as_ref()).await;
        assert!(matches!(opened, Err(MessengerError::Database(DatabaseError::Io { .. }))));
    }
}

#[tokio::test]
async fn a_message_to_an_invalid_user_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (alice, _updates, _events) = open(&dir.path().join("db")).await.unwrap();
    for user in [String::new(), "b".repeat(65)] {
        assert!(matches!(alice.send(user, "hello").await, Err(MessengerError::InvalidUser(_))));
    }
    assert_eq!(alice.conversations().await.unwrap(), []);
}

#[tokio::test]
async fn an_own_message_still_waits_after_it_was_shown() {
    let dir = tempfile::tempdir().unwrap();
    let (alice, _updates, _events) = open(&dir.path().join("db")).await.unwrap();
    let id = alice.send("bob", "hello").await.unwrap();
    alice.show("alice", vec![id]).await.unwrap();
    alice.show_on_this_device("alice", vec![id]).await.unwrap();
    assert_eq!(alice.sent_message(id).await.unwrap().unwrap().state, MessageState::Waiting);
}

#[tokio::test]
async fn nothing_is_written_after_the_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let (alice, _updates, _events) = open(&dir.path().join("db")).await.unwrap();
    alice.send("bob", "hello").await.unwrap();
    alice.shutdown().await;
    assert!(matches!(alice.send("bob", "too late").await, Err(MessengerError::Closed)));
    drop(alice);
    assert!(!dir.path().join("db-wal").exists(), "the database is still open");
}

#[tokio::test]
async fn a_wiped_device_leaves_no_file_and_its_path_is_free_for_another_user() {
    let dir = tempfile::tempdir().unwrap();
    let start = async |user: &'static str| {
        let options = DeviceOptions::new(user, 1, Vec::new());
        Messenger::start(options, dir.path().join("db"), &DatabaseKey::create()).await.unwrap()
    };
    let (alice, _updates) = start("alice").await;
    let other_handle = alice.clone();
    alice.send("bob", "hello").await.unwrap();
    alice.wipe().await.unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    assert!(matches!(other_handle.conversations().await, Err(MessengerError::Closed)));
    assert_eq!(start("carol").await.0.conversations().await.unwrap(), []);
}

/// `switchboard device` of that release wrote the file, in a conversation with Bob.
#[tokio::test]
async fn a_database_of_release_0_2_opens_whole() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    std::fs::write(&path, include_bytes!("../device-0.2.db")).unwrap();
    let options = DeviceOptions::new("alice", 1, Vec::new());
    let key = DatabaseKey::from_bytes([7; 32]);
    let (alice, _updates) = Messenger::start(options, path, &key).await.unwrap();
    alice.send("bob", "new").await.unwrap();
    let page = alice.page("bob", None, 10).await.unwrap();
    let found: Vec<_> = page.messages.into_iter().map(|it| (it.body, it.state)).collect();
    let expected = [
        ("read", MessageState::Read),
        ("Grüße, 世界", MessageState::Shown),
        ("waiting", MessageState::Waiting),
        ("new", MessageState::Waiting),
    ];
    assert_eq!(found, expected.map(|(text, state)| (MessageBody::Text(text.into()), state)));
    assert!(alice.is_linked().await.unwrap());
    assert!(alice.safety_number("bob").await.unwrap().is_some());
}

#[tokio::test]
async fn refused_tokens_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (_alice, mut updates, events) = open(&dir.path().join("db")).await.unwrap();
    let mut report = async |event| {
        events.send(event).await.unwrap();
        updates.recv().await.unwrap()
    };
    let update = report(Event::PushTokenRefused { reason: "too long".into() }).await;
    assert_eq!(update, Update::PushTokenRefused { reason: "too long".into() });
    let reason = "revoked".into();
    let code = Some(Code::Unauthenticated);
    let update = report(Event::Offline { reason, code, replaced: false, fatal: true }).await;
    assert!(matches!(update, Update::Offline { code: Some(Code::Unauthenticated), .. }));
}

#[tokio::test]
async fn a_new_database_belongs_to_its_device_when_it_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("db");
    let key = DatabaseKey::create();
    let open_and_close = async |user: &'static str| {
        let options = DeviceOptions::new(user, 1, Vec::new());
        let options = DeviceOptions { manual_ack: true, start_online: false, ..options };
        let (messenger, _) = Messenger::open(user, 1, &path, &key, Device::start(options)).await?;
        messenger.shutdown().await;
        Ok(())
    };
    open_and_close("alice").await.unwrap();
    assert!(matches!(open_and_close("bob").await, Err(MessengerError::OtherDevice { .. })));
}
