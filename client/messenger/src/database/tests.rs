//! Tests of the database file, and of the rules of the core's store on it.

mod conformance;

use switchboard_core::{
    StoredRecord,
    messenger::{Change, LocalMessage, MessageBody, MessageKey, MessageState},
    store::MessageRow,
};

use super::*;

const KEY: [u8; 32] = [7; 32];

impl Database {
    /// Lets SQLite report a full disk if the file has to grow beyond this number of pages.
    pub(crate) fn limit_pages(&self, pages: u32) {
        self.connection.pragma_update(None, "max_page_count", pages).unwrap();
    }

    fn records(&self) -> Result<Vec<StoredRecord>, DatabaseError> {
        complete(self.store().records())
    }

    fn unfinished(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        complete(self.store().unfinished(&MessageRow::UNFINISHED_STATES))
    }

    fn history(&self, skip: u64) -> (Vec<Option<LocalMessage>>, u64) {
        complete(self.store().history(skip, 10)).unwrap()
    }
}

fn open(path: &Path) -> Database {
    Database::open(path, &DatabaseKey::from_bytes(KEY)).unwrap()
}

#[test]
fn commits_and_checkpoints_ask_for_a_flush_of_the_drive() {
    let dir = tempfile::tempdir().unwrap();
    let database = open(&dir.path().join("database"));
    let read = |name| database.connection.pragma_query_value(None, name, |row| row.get(0)).unwrap();
    let settings: [i64; 3] = ["synchronous", "fullfsync", "checkpoint_fullfsync"].map(read);
    assert_eq!(settings, [2, 1, 1]);
}

fn message(id: u8, from: &str, with: &str, text: &str) -> LocalMessage {
    let is_own = from != with;
    LocalMessage {
        key: MessageKey { from_user: from.into(), message_id: [id; 16] },
        from_device: 1,
        conversation: with.into(),
        written_at_ms: 1_700_000_000_000 + u64::from(id),
        is_encrypted: true,
        state: if is_own { MessageState::Waiting } else { MessageState::Unread },
        refusal: None,
        body: MessageBody::Text(text.to_owned()),
    }
}

/// Applies changes in one transaction. Returns for each change whether the application sees it.
fn apply(database: &mut Database, changes: &[Change]) -> Vec<bool> {
    database.begin().unwrap();
    let store = database.store();
    let apply = async |change: &Change| match change {
        Change::PutRecord(record) => store.put_record(record).await.map(|()| true),
        Change::DeleteRecord { name } => store.delete_record(name).await.map(|()| true),
        Change::AddMessage(message) => Ok(store.add(message.clone(), None).await?.is_some()),
        Change::AddHistory { position, message } => {
            Ok(store.add(message.clone(), Some(*position)).await?.is_some())
        }
        Change::Refuse { message, reason } => store.refuse(message, reason.clone()).await,
        Change::RaiseState { message, state } => store.raise(message, *state).await,
    };
    let applied = changes.iter().map(|change| complete(apply(change)).unwrap()).collect();
    database.commit().unwrap();
    applied
}

fn add(database: &mut Database, message: &LocalMessage) -> bool {
    apply(database, &[Change::AddMessage(message.clone())])[0]
}

/// The changes with which `tests/database-v1.db` was written.
fn sample_changes() -> Vec<Change> {
    let record = |name: &str| StoredRecord { name: name.to_owned(), value: vec![1, 2, 3] };
    vec![
        Change::PutRecord(record("account")),
        Change::AddMessage(message(1, "bob", "bob", "Grüße, 世界 👋")),
        Change::AddMessage(message(2, "alice", "bob", "hello")),
        Change::RaiseState {
            message: message(2, "alice", "bob", "").key,
            state: MessageState::Delivered,
        },
    ]
}

#[test]
fn a_database_of_the_first_version_opens_whole() {
    let golden = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/database-v1.db");
    if std::env::var_os("SWITCHBOARD_GOLDEN_WRITE").is_some() {
        let mut database = open(&golden);
        apply(&mut database, &sample_changes());
        // When the last connection is closed, SQLite moves everything into the main file.
        return drop(database);
    }
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("messages.db");
    std::fs::copy(&golden, &copy).unwrap();
    let database = open(&copy);
    assert_eq!(database.records().unwrap().len(), 1);
    let page = database.page(b"bob", None, 10).unwrap();
    let delivered =
        LocalMessage { state: MessageState::Delivered, ..message(2, "alice", "bob", "hello") };
    assert_eq!(page.messages, [message(1, "bob", "bob", "Grüße, 世界 👋"), delivered]);
}

#[test]
fn a_record_is_replaced_and_deleted_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let record = |name: &str, value| StoredRecord { name: name.to_owned(), value: vec![value] };
    let delete = |name: &str| Change::DeleteRecord { name: name.to_owned() };
    let put = [record("one", 1), record("other", 2), record("one", 3)].map(Change::PutRecord);
    apply(&mut database, &put);
    assert_eq!(database.records().unwrap().len(), 2);
    apply(&mut database, &[delete("other"), delete("unknown")]);
    assert_eq!(database.records().unwrap(), [record("one", 3)]);
}

#[test]
fn a_message_is_stored_once_and_its_state_only_rises() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let first = message(1, "alice", "bob", "hello");
    assert!(add(&mut database, &first));
    assert!(!add(&mut database, &first));
    let raise = |state| Change::RaiseState { message: first.key.clone(), state };
    let states = [MessageState::Read, MessageState::Delivered, MessageState::Read];
    assert_eq!(apply(&mut database, &states.map(raise)), [true, false, false]);
    let found = database.find(&first.key).unwrap().unwrap();
    assert_eq!(found, LocalMessage { state: MessageState::Read, ..first });
    assert_eq!(database.unfinished().unwrap(), []);
}

#[test]
fn a_refused_message_is_stored_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let written = message(1, "alice", "bob", "hello");
    add(&mut database, &written);
    let key = written.key.clone();
    let reason = "too many messages wait".to_owned();
    apply(&mut database, &[Change::Refuse { message: key, reason: reason.clone() }]);
    let refused = LocalMessage { state: MessageState::Refused, refusal: Some(reason), ..written };
    assert_eq!(database.page(b"bob", None, 10).unwrap().messages, [refused]);
    assert_eq!(database.unfinished().unwrap(), []);
}

#[test]
fn a_missing_message_is_replaced_when_it_arrives() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let arrived = message(1, "bob", "bob", "hello");
    let body = MessageBody::Unreadable(vec![1]);
    let missing = LocalMessage { state: MessageState::Missing, body, ..arrived.clone() };
    assert!(!add(&mut database, &missing));
    assert_eq!(database.unfinished().unwrap(), std::slice::from_ref(&missing));
    assert_eq!(database.page(b"bob", None, 10).unwrap().messages, []);
    assert!(add(&mut database, &arrived));
    assert!(!add(&mut database, &missing));
    assert_eq!(database.page(b"bob", None, 10).unwrap().messages, [arrived]);
}

#[test]
fn a_receipt_that_arrives_before_the_text_keeps_both() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    for (id, reason) in [(1, MessageState::Missing), (2, MessageState::Unsupported)] {
        let text = LocalMessage { state: MessageState::Sent, ..message(id, "alice", "bob", "hi") };
        let body = MessageBody::Unreadable(Vec::new());
        let unreadable = LocalMessage { state: reason, body, ..text.clone() };
        add(&mut database, &unreadable);
        let raise = |state| Change::RaiseState { message: text.key.clone(), state };
        let receipts = [MessageState::Read, MessageState::Delivered].map(raise);
        assert_eq!(apply(&mut database, &receipts), [false, false]);
        assert_eq!(database.unfinished().unwrap(), [unreadable], "it is still requested");
        let read = LocalMessage { state: MessageState::Read, ..text.clone() };
        assert_eq!(complete(database.store().add(text, None)).unwrap().as_ref(), Some(&read));
        assert_eq!(database.page(b"bob", None, 1).unwrap().messages, [read]);
    }
}

#[test]
fn a_message_whose_text_an_earlier_release_has_blocked_gets_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let text = LocalMessage { state: MessageState::Sent, ..message(1, "alice", "bob", "hello") };
    let body = MessageBody::Unreadable(Vec::new());
    add(&mut database, &LocalMessage { state: MessageState::Missing, body, ..text.clone() });
    let sql = "UPDATE messages SET state = ?";
    database.connection.execute(sql, [MessageState::Read as u8]).unwrap();
    assert_eq!(database.conversations().unwrap(), []);
    assert!(add(&mut database, &text));
    let read = LocalMessage { state: MessageState::Read, ..text };
    assert_eq!(database.page(b"bob", None, 10).unwrap().messages, [read]);
}

#[test]
fn history_at_an_absurd_position_replaces_no_message() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    add(&mut database, &message(1, "bob", "bob", "new"));
    let history = [2, 3].map(|id| Change::AddHistory {
        position: u64::MAX,
        message: message(id, "bob", "bob", ""),
    });
    apply(&mut database, &history);
    assert_eq!(database.page(b"bob", None, 10).unwrap().messages.len(), 3);
}

#[test]
fn pages_conversations_and_searches_find_messages() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    for id in 1..=9 {
        let with = if id % 3 == 0 { "carol" } else { "bob" };
        add(&mut database, &message(id, with, with, &format!("Message {id}")));
    }
    let ids = |page: &HistoryPage| {
        page.messages.iter().map(|it| it.key.message_id[0]).collect::<Vec<_>>()
    };
    let newest = database.page(b"bob", None, 4).unwrap();
    assert_eq!(ids(&newest), [4, 5, 7, 8]);
    let before = database.page(b"bob", newest.before, 4).unwrap();
    assert_eq!((ids(&before), before.before), (vec![1, 2], None));
    let conversations = database.conversations().unwrap();
    let found: Vec<_> =
        conversations.iter().map(|it| (it.newest.key.message_id[0], it.unread)).collect();
    assert_eq!(found, [(9, 3), (8, 6)]);
    assert_eq!(database.search("MESSAGE 7", 10).unwrap()[0].key.message_id, [7; 16]);
    assert_eq!(database.search("message", 2).unwrap().len(), 2);
    assert_eq!(database.search("%", 10).unwrap(), []);
    let (messages, total) = database.history(7);
    assert_eq!((messages.len(), total), (2, 9));
}

#[test]
fn the_history_of_several_devices_comes_before_messages_that_arrived_earlier() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    add(&mut database, &message(9, "bob", "bob", "new"));
    let history = [(1, 1), (2, 2), (2, 3), (3, 9)].map(|(position, id)| Change::AddHistory {
        position,
        message: message(id, "bob", "bob", "old"),
    });
    assert_eq!(apply(&mut database, &history), [true, true, true, false]);
    let page = database.page(b"bob", None, 10).unwrap();
    let ids: Vec<u8> = page.messages.iter().map(|it| it.key.message_id[0]).collect();
    assert_eq!(ids, [1, 2, 3, 9]);
}

#[test]
fn another_process_sees_changes_and_notices_them() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let mut one = open(&path);
    let mut other = open(&path);
    add(&mut one, &message(1, "bob", "bob", "hello"));
    assert!(other.begin().unwrap());
    other.commit().unwrap();
    assert_eq!(other.unread().unwrap().len(), 1);
    assert!(!other.begin().unwrap());
    other.roll_back();
    assert!(!one.begin().unwrap(), "nothing was changed since its own change");
}

#[test]
fn a_damaged_message_is_left_out_and_all_others_are_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    let mut database = open(&path);
    let messages = [1, 2, 3].map(|id| message(id, "bob", "bob", "hello"));
    messages.iter().for_each(|message| assert!(add(&mut database, message)));
    let connection = Connection::open(&path).unwrap();
    let sql =
        "UPDATE messages SET content = zeroblob(80) WHERE id = (SELECT max(id) FROM messages)";
    connection.execute(sql, []).unwrap();
    let readable = &messages[..2];
    let page = database.page(b"bob", None, 3).unwrap();
    assert_eq!((&page.messages[..], page.damaged), (readable, 1));
    assert!(page.before.is_some(), "the damaged message counts");
    assert_eq!(database.search("hello", 10).unwrap().len(), 2);
    assert_eq!(database.unread().unwrap(), readable);
    assert_eq!(database.conversations().unwrap()[0].newest, messages[1]);
    assert_eq!(database.find(&messages[2].key).unwrap(), None);
    let [one, other, _] = messages.map(Some);
    assert_eq!(database.history(0), (vec![one, other, None], 3));
}

#[test]
fn a_file_that_cannot_be_used_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.db");
    add(&mut open(&path), &message(1, "bob", "bob", "hello"));
    let directory = Database::open(dir.path(), &DatabaseKey::create());
    assert!(matches!(directory, Err(DatabaseError::Io { .. })), "{directory:?}");
    let wrong_key = Database::open(&path, &DatabaseKey::create());
    assert!(matches!(wrong_key, Err(DatabaseError::WrongKey)));
    let connection = Connection::open(&path).unwrap();
    connection.pragma_update(None, "user_version", 4).unwrap();
    drop(connection);
    let too_new = Database::open(&path, &DatabaseKey::from_bytes(KEY));
    assert!(matches!(too_new, Err(DatabaseError::TooNew { found: 4 })));
    std::fs::write(&path, "this is not a database, but a text of some length".repeat(50)).unwrap();
    let other_file = Database::open(&path, &DatabaseKey::from_bytes(KEY));
    assert!(matches!(other_file, Err(DatabaseError::Damaged { .. })), "{other_file:?}");
}

/// Also prints the times to open and read the database. To measure a large one, set
/// `SWITCHBOARD_TEST_MESSAGES=100000` and pass `--nocapture`.
#[test]
#[cfg(target_os = "linux")]
fn a_device_starts_without_reading_its_whole_history() {
    let bytes_read = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let count = std::env::var("SWITCHBOARD_TEST_MESSAGES").map_or(5_000, |it| it.parse().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("messages.db");
    let history = (0..count).map(|number: u128| {
        let mut message = message(0, "alice", &format!("user-{}", number % 5), "See you at eight.");
        message.key.message_id = number.to_be_bytes();
        message.state = MessageState::Delivered;
        Change::AddMessage(message)
    });
    apply(&mut open(&path), &history.collect::<Vec<_>>());

    let read_before = bytes_read();
    let started = std::time::Instant::now();
    let database = open(&path);
    assert!(database.records().unwrap().is_empty() && database.unfinished().unwrap().is_empty());
    assert_eq!(database.conversations().unwrap().len(), 5);
    let opening = started.elapsed();
    assert_eq!(database.page(b"user-0", None, 50).unwrap().messages.len(), 50);
    println!("{count} messages: open {opening:?}, newest page {:?}", started.elapsed() - opening);
    let read = bytes_read() - read_before;
    let size = path.metadata().unwrap().len();
    assert!(read < size / 5, "read {read} of {size} bytes");
}

#[test]
fn a_search_ignores_accents_but_not_the_marks_that_make_other_syllables() {
    let dir = tempfile::tempdir().unwrap();
    let mut database = open(&dir.path().join("a.db"));
    let texts =
        ["Łódź", "Nguyễn Đức", "Straße", "İSTANBUL ılık", "ΟΔΌΣ", "שָׁלוֹם", "ﬁn", "がく", "한"];
    for (id, text) in (1..).zip(texts) {
        add(&mut database, &message(id, "Zoe\u{308}", "Zoe\u{308}", text));
    }
    let find = |text| {
        let found = database.search(text, 10).unwrap();
        found.iter().map(|it| it.body.text().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let wanted =
        ["lodz", "nguyen duc", "STRASSE", "istanbul ilik", "οδος", "שלום", "fin", "が", "한"];
    for (wanted, text) in wanted.into_iter().zip(texts) {
        assert_eq!(find(wanted), [text]);
    }
    for absent in ["か", "하", "\u{301}"] {
        assert_eq!(find(absent), [""; 0], "{absent}");
    }
    assert_eq!(database.search_contacts("ZOË").unwrap(), ["Zoe\u{308}".as_bytes()]);
}
