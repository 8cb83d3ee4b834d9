//! Tests of the transactions of a device.

use switchboard_api::{
    device::v1::key_response::Response,
    v1::{DevicesResponse, ItemStatus, PublishKeysResponse},
};
use switchboard_core::{
    messenger::{Action, MessageBody},
    protocol::Login,
    runtime::{Call, ContentCall, Effects},
};
use switchboard_device::Incoming;

use super::*;
use crate::database::{DatabaseError, DatabaseKey};

fn handle(state: &mut WorkerState, input: Input) -> Result<Effects, DatabaseError> {
    state.handle(vec![input], Vec::new())
}

/// Logs in, and answers the requests with which the first device creates its account.
fn create_account(state: &mut WorkerState) {
    let online = Event::Online { epoch: 1, backlog: 0, server_time_ms: unix_ms() };
    let input = Input::Event(online, Login::default());
    let published = PublishKeysResponse { status: ItemStatus::Ok.into() };
    let actions = handle(state, input).unwrap().actions;
    let [Action::RequestKeys { id: search, .. }, Action::RequestKeys { id, .. }] = actions[..]
    else {
        panic!("{actions:?}")
    };
    handle(state, Input::Keys(search, Ok(Response::File(<_>::default())))).unwrap();
    let no_devices = Input::Keys(id, Ok(Response::Devices(DevicesResponse::default())));
    let actions = handle(state, no_devices).unwrap().actions;
    let [Action::RequestKeys { id, .. }] = actions[..] else { panic!("{actions:?}") };
    handle(state, Input::Keys(id, Ok(Response::Publish(published)))).unwrap();
}

#[test]
fn a_message_is_acknowledged_only_when_the_disk_has_room_for_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("messages.db");
    let key = DatabaseKey::create();
    let mut state = WorkerState::open(&path, &key, b"bob", 1).unwrap();
    create_account(&mut state);
    let message = Event::Message(Incoming {
        message_id: [1; 16],
        from_user: "alice".into(),
        from_device: 1,
        seq: 7,
        enqueued_at_ms: 0,
        expires_at_ms: u64::MAX,
        body: vec![b'a'; 60_000].into(),
    });
    let input = Input::Event(message, Login::default());

    state.database.limit_pages(1);
    assert!(matches!(handle(&mut state, input), Err(DatabaseError::Full)));
    assert_eq!(state.database.unread().unwrap(), []);

    state.database.limit_pages(u32::MAX - 1);
    let actions = state.handle(Vec::new(), Vec::new()).unwrap().actions;
    assert!(matches!(actions[..], [Action::Acknowledge { seq: 7 }]), "{actions:?}");
    assert_eq!(state.database.unread().unwrap().len(), 1);
}

/// The user of each read receipt that the protocol gets.
fn list_receipt_users(effects: Effects) -> Vec<String> {
    let mut users = Vec::new();
    for action in effects.actions {
        if let Action::ReportRead { from_user, message_ids } = action {
            users.extend(message_ids.iter().map(|_| from_user.escape_ascii().to_string()));
        }
    }
    users
}

#[test]
fn read_receipts_with_the_same_id_leave_in_turn_and_once_each() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("messages.db");
    let mut state = WorkerState::open(&path, &DatabaseKey::create(), b"bob", 1).unwrap();
    create_account(&mut state);
    let message_id = [1; 16];
    let mut users = Vec::new();
    for (seq, user) in [(1, "mallory"), (2, "alice")] {
        let message = Event::Message(Incoming {
            message_id,
            from_user: user.into(),
            from_device: 1,
            seq,
            enqueued_at_ms: 0,
            expires_at_ms: u64::MAX,
            body: "hello".into(),
        });
        handle(&mut state, Input::Event(message, Login::default())).unwrap();
        let message_ids = vec![message_id];
        let show = Call::Show { from_user: user.into(), message_ids, on_all_devices: false };
        let queued = QueuedCall { call: Some(show), done: Box::new(|it| assert!(it.is_ok())) };
        users.extend(list_receipt_users(state.handle(Vec::new(), vec![queued]).unwrap()));
    }
    // The protocol may get the answer during this transaction, and would then send a repeat.
    users.extend(list_receipt_users(state.handle(Vec::new(), Vec::new()).unwrap()));
    assert_eq!(users, ["mallory"]);

    let accepted = Input::Event(Event::ReadAccepted { ids: vec![message_id] }, Login::default());
    assert_eq!(list_receipt_users(handle(&mut state, accepted.clone()).unwrap()), ["alice"]);
    assert!(list_receipt_users(handle(&mut state, accepted).unwrap()).is_empty());
}

#[test]
fn a_deleted_text_leaves_the_database_file_and_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("messages.db");
    let mut state = WorkerState::open(&path, &DatabaseKey::create(), b"bob", 1).unwrap();
    let mut run = |call| {
        let queued = QueuedCall { call: Some(call), done: Box::new(|it| assert!(it.is_ok())) };
        state.handle(Vec::new(), vec![queued]).unwrap()
    };
    run(Call::Send {
        message_id: [1; 16],
        to_user: "alice".into(),
        body: MessageBody::Text("a".repeat(9_000)),
    });
    // Whoever gets the key later can read the encrypted row.
    let reader = rusqlite::Connection::open(&path).unwrap();
    let row: Vec<u8> =
        reader.query_row("SELECT content FROM messages", [], |it| it.get(0)).unwrap();
    let is_stored = || {
        let bytes =
            ["db", "db-wal"].map(|it| std::fs::read(path.with_extension(it)).unwrap()).concat();
        row.as_chunks::<500>().0.iter().any(|part| bytes.windows(16).any(|it| *it == part[..16]))
    };
    assert!(is_stored());
    run(Call::Content([2; 16], ContentCall::DeleteConversation("alice".into())));
    assert!(!is_stored());
}
