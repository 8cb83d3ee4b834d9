//! What a device stores, and how it finds it again. A platform supplies [`Rows`].
//!
//! ```text
//!  records    name │ value                                keys, sessions, devices of other users
//!  messages   id │ key │ conversation │ state │ content
//! ```
//! With a [`Cipher`], names, keys and conversations are keyed hashes, and values and contents are
//! encrypted. The rows then reveal only the number of messages, their order, sizes and states.

mod amendments;
mod attempts;
mod chains;
mod order;
mod queries;
mod rows;
mod stored_message;
mod timers;

use std::cell::{Cell, RefCell};

pub(crate) use self::amendments::{RowChange, settings_key};
pub use self::{
    queries::{Decompose, Mark, MarkKind, Page},
    rows::{MessageRow, RecordRow, Rows},
};
use self::{
    stored_message::{StoredMessage, is_without_text},
    timers::is_seen,
};
pub use crate::encryption::Cipher;
use crate::{
    encryption::{Stamp, StoredRecord, StoredStateError},
    limits::SCANNED_MESSAGES_MAX,
    messenger::{LocalMessage, MessageKey, MessageState},
    text_ids::{format_message_id, format_user},
};

/// Row ids that stay free before a gap, so that its messages appear in their place.
const GAP_ROWS_MAX: u64 = 1 << 16;

/// Ids up to this value are reserved for history from another device, so that the history sorts
/// before all other messages.
const HISTORY_ID_MAX: u64 = 1 << 40;
/// Above all ids. JavaScript has no exact integers beyond it.
const ID_END: u64 = (1 << 53) - 1;

/// Where a new row goes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Placement {
    End,
    /// At the end, with room before it for earlier messages that are still to come.
    AfterGap,
    /// At this position of the history.
    History(u64),
    /// Directly before the row with this id, if there is room.
    Before(u64),
}

/// A row that is new, or that has got its text.
pub(crate) struct AddedRow {
    pub(crate) id: u64,
    pub(crate) has_text: bool,
    /// `None` while it has no text, and if it is hidden.
    pub(crate) visible: Option<LocalMessage>,
    pub(crate) has_filled_gap: bool,
}

/// The rules of storage, within one transaction.
pub struct Store<'a, R> {
    rows: R,
    cipher: Option<&'a Cipher>,
    /// The highest id of a message, once this transaction has added one.
    last_id: Cell<Option<u64>>,
    /// For the runtime, which takes them at the end of the transaction.
    changes: RefCell<Vec<RowChange>>,
}

impl<'a, R: Rows> Store<'a, R> {
    /// Without a cipher, the rows are not encrypted.
    pub fn new(rows: R, cipher: Option<&'a Cipher>) -> Self {
        Self { rows, cipher, last_id: Cell::new(None), changes: RefCell::default() }
    }

    /// All records of the device; none if it is new.
    pub async fn records(&self) -> Result<Vec<StoredRecord>, R::Error> {
        let decode = |row: RecordRow| {
            let name = format_user(&row.name);
            self.decode_record(row).ok_or_else(|| StoredStateError::Damaged { name }.into())
        };
        self.rows.records().await?.into_iter().map(decode).collect()
    }

    /// `None` if the row was changed, or encrypted with another key.
    pub fn decode_record(&self, RecordRow { name, value }: RecordRow) -> Option<StoredRecord> {
        let Some(cipher) = self.cipher else {
            return Some(StoredRecord { name: String::from_utf8(name).ok()?, value });
        };
        let plain = cipher.decrypt(&name, &value)?;
        let (length, plain) = plain.split_first_chunk::<2>()?;
        let (name, value) = plain.split_at_checked(u16::from_le_bytes(*length).into())?;
        Some(StoredRecord { name: String::from_utf8(name.to_vec()).ok()?, value: value.to_vec() })
    }

    /// Replaces the record with the same name.
    pub async fn put_record(&self, record: &StoredRecord) -> Result<(), R::Error> {
        let name = self.row_name(record.name.as_bytes());
        let value = match self.cipher {
            None => record.value.clone(),
            Some(cipher) => {
                // Names are short: they contain a user id of at most 64 bytes, in hexadecimal.
                let length = u16::try_from(record.name.len()).unwrap_or(u16::MAX).to_le_bytes();
                cipher.encrypt(&name, &[&length, record.name.as_bytes(), &record.value].concat())
            }
        };
        self.rows.put_record(RecordRow { name, value }).await
    }

    /// Does nothing if there is no such record.
    pub async fn delete_record(&self, name: &str) -> Result<(), R::Error> {
        self.rows.delete_record(&self.row_name(name.as_bytes())).await
    }

    /// Adds a message, or gives a stored message the text that it lacks. Returns the message as the
    /// application sees it from now on, or `None` if nothing new can be shown.
    ///
    /// A message with a `history_position` sorts before all messages without one.
    pub async fn add(
        &self,
        message: LocalMessage,
        history_position: Option<u64>,
    ) -> Result<Option<LocalMessage>, R::Error> {
        let placement = history_position.map_or(Placement::End, Placement::History);
        Ok(self.add_stamped(message, None, placement).await?.and_then(|added| added.visible))
    }

    /// Like [`Self::add`]. Returns `None` if nothing has changed.
    pub(crate) async fn add_stamped(
        &self,
        message: LocalMessage,
        stamp: Option<Stamp>,
        placement: Placement,
    ) -> Result<Option<AddedRow>, R::Error> {
        let mut new = StoredMessage::new(message);
        new.stamp = stamp;
        let row = self.rows.find_message(&self.row_key(&new.message.key)).await?;
        let id = match &row {
            None => self.free_id(placement).await?,
            Some(row) => {
                let old = self.decode(row);
                let was_missing = row.state == MessageState::Missing as u8;
                let has_more = new.has_text() || (was_missing && new.row_state() != row.state);
                if !has_more || old.as_ref().is_some_and(StoredMessage::has_text) {
                    return Ok(None);
                }
                if let Some(progress) = old.and_then(|old| old.progress()) {
                    new.raise(progress);
                }
                row.id
            }
        };
        self.apply_noted_failure(&mut new).await?;
        self.put_new(id, &mut new).await?;
        let has_filled_gap = row.is_some() && new.has_text();
        Ok(Some(AddedRow {
            id,
            has_text: new.has_text(),
            visible: new.into_visible(),
            has_filled_gap,
        }))
    }

    /// Raises the state of a message. Returns whether the application sees a change.
    pub async fn raise(&self, key: &MessageKey, state: MessageState) -> Result<bool, R::Error> {
        let Some(row) = self.rows.find_message(&self.row_key(key)).await? else { return Ok(false) };
        if is_without_text(row.state) {
            if let Some(mut stored) = self.decode(&row) {
                stored.raise(state);
                self.put(row.id, &stored).await?;
            }
            return Ok(false);
        }
        let has_arrived = matches!(state, MessageState::Delivered | MessageState::Read);
        if row.state == MessageState::Refused as u8 && has_arrived {
            return self.set_state(key, state, None).await;
        }
        let is_higher = state as u8 > row.state;
        if is_higher {
            self.record(RowChange::Written(row.id));
            if is_seen(state)
                && !MessageState::from_number(row.state).is_some_and(is_seen)
                && self.decode(&row).is_some_and(|it| it.unstarted_life_ms().is_some())
            {
                self.record(RowChange::TimerStarts(key.clone()));
            }
            self.rows.put_message(MessageRow { state: state as u8, ..row }).await?;
        }
        Ok(is_higher)
    }

    /// Marks a message of this user as refused, unless it was delivered. Returns whether it was not
    /// refused before, and is now.
    pub async fn refuse(&self, key: &MessageKey, reason: String) -> Result<bool, R::Error> {
        let state = self.find(key).await?.map(|message| message.state);
        match state {
            Some(MessageState::Waiting | MessageState::Sent) => {
                self.set_state(key, MessageState::Refused, Some(reason)).await
            }
            _ => Ok(false),
        }
    }

    /// Returns whether there is such a message.
    pub(crate) async fn set_state(
        &self,
        key: &MessageKey,
        state: MessageState,
        refusal: Option<String>,
    ) -> Result<bool, R::Error> {
        let Some((id, mut stored)) = self.find_stored(key).await? else { return Ok(false) };
        stored.message.state = state;
        stored.message.refusal = refusal;
        self.put(id, &stored).await.map(|()| true)
    }

    async fn find_stored(
        &self,
        key: &MessageKey,
    ) -> Result<Option<(u64, StoredMessage)>, R::Error> {
        let row = self.rows.find_message(&self.row_key(key)).await?;
        Ok(row.and_then(|row| Some((row.id, self.decode(&row)?))))
    }

    /// Encrypts all rows of a database that had no cipher so far.
    pub async fn encrypt_plain_rows(&self) -> Result<(), R::Error> {
        for RecordRow { name, value } in self.rows.records().await? {
            self.rows.delete_record(&name).await?;
            self.put_record(&StoredRecord { name: format_user(&name), value }).await?;
        }
        let mut before = ID_END;
        loop {
            let rows = self.rows.messages_before(None, before, SCANNED_MESSAGES_MAX).await?;
            let Some(oldest) = rows.last() else { return Ok(()) };
            before = oldest.id;
            for row in rows {
                if let Some(stored) = StoredMessage::decode(&row.content, row.state) {
                    self.put(row.id, &stored).await?;
                }
            }
        }
    }

    async fn free_id(&self, placement: Placement) -> Result<u64, R::Error> {
        if let Placement::Before(next) = placement
            && next - 1 > HISTORY_ID_MAX
            && self.rows.last_id_before(next).await? != Some(next - 1)
        {
            return Ok(next - 1);
        }
        if let Placement::History(position) = placement {
            let mut id = position.min(HISTORY_ID_MAX);
            // If another device has sent history before, this history comes after it.
            if self.rows.last_id_before(id + 1).await? == Some(id) {
                id = self.rows.last_id_before(HISTORY_ID_MAX + 1).await?.unwrap_or(id) + 1;
            }
            if id <= HISTORY_ID_MAX {
                return Ok(id);
            }
        }
        let last_id = match self.last_id.get() {
            Some(id) => id,
            None => self.rows.last_id_before(ID_END).await?.unwrap_or(0).max(HISTORY_ID_MAX),
        };
        let has_gap = matches!(placement, Placement::AfterGap | Placement::Before(_));
        let id = last_id + 1 + if has_gap { GAP_ROWS_MAX } else { 0 };
        self.last_id.set(Some(id));
        Ok(id)
    }

    async fn put(&self, id: u64, stored: &StoredMessage) -> Result<(), R::Error> {
        let key = self.row_key(&stored.message.key);
        let content = match self.cipher {
            Some(cipher) => cipher.encrypt(&key, &stored.encode()),
            None => stored.encode(),
        };
        let user = &stored.message.conversation;
        let conversation =
            if stored.is_hidden() { self.hidden_row_name(user) } else { self.row_name(user) };
        self.record(RowChange::Written(id));
        if is_seen(stored.message.state) && stored.unstarted_life_ms().is_some() {
            self.record(RowChange::TimerStarts(stored.message.key.clone()));
        }
        let state = stored.row_state();
        self.rows.put_message(MessageRow { id, key, conversation, state, content }).await
    }

    /// Returns `None` if the row is damaged, so that all others can still be read.
    fn decode(&self, row: &MessageRow) -> Option<StoredMessage> {
        let decode = |content: &[u8]| StoredMessage::decode(content, row.state);
        let stored = match self.cipher {
            Some(cipher) => cipher.decrypt(&row.key, &row.content).and_then(|it| decode(&it)),
            None => decode(&row.content),
        };
        if stored.is_none() {
            tracing::warn!(id = row.id, "a message in the database is damaged, and left out");
        }
        stored
    }

    /// What the rows contain in place of a record's name or a user.
    fn row_name(&self, name: &[u8]) -> Vec<u8> {
        self.cipher.map_or_else(|| name.to_vec(), |cipher| cipher.hash(&[name]))
    }

    /// Hidden rows have a conversation of their own, so that a page need not read them. Its name is
    /// longer than any other.
    fn hidden_row_name(&self, user: &[u8]) -> Vec<u8> {
        let mut name = self.row_name(user);
        name.resize(name.len() + self.row_name_bytes_max(), b'~');
        name
    }

    fn row_name_bytes_max(&self) -> usize {
        if self.cipher.is_some() {
            Cipher::HASH_BYTES
        } else {
            switchboard_api::limits::USER_BYTES_MAX
        }
    }

    fn row_key(&self, MessageKey { from_user, message_id }: &MessageKey) -> Vec<u8> {
        match self.cipher {
            Some(cipher) => cipher.hash(&[from_user, message_id]),
            None => format!("{}/{}", format_message_id(*message_id), format_user(from_user)).into(),
        }
    }
}
