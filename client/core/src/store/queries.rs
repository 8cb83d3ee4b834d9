//! Reads messages: by key, by state, by conversation and by text. A search ignores letter case and
//! accents.

use super::{
    ID_END, MessageRow, Rows, Store,
    stored_message::{Note, StoredMessage},
};
use crate::{
    content::Annotations,
    limits::SCANNED_MESSAGES_MAX,
    messenger::{LocalMessage, MessageKey, MessageState, StampedMessage},
};

/// Messages of a conversation.
#[derive(Debug, Default)]
pub struct Page {
    /// Oldest first.
    pub messages: Vec<LocalMessage>,
    /// Number of further messages on this page that are damaged.
    pub damaged: usize,
    /// The cursor for older messages. `None` if the conversation begins on this page.
    pub before: Option<u64>,
    /// Oldest first.
    pub marks: Vec<Mark>,
    /// One for each message.
    pub annotations: Vec<Annotations>,
}

/// Something that an application shows between the messages of a conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mark {
    /// The number of messages on its page that come before it.
    pub position: usize,
    /// What has happened here.
    pub kind: MarkKind,
}

/// See [`Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MarkKind {
    /// This device lacks one or more messages, or cannot read them. It has asked for them.
    Gap,
    /// The other user got a new key.
    KeyChange,
}

impl MarkKind {
    /// The positions of the marks of this kind.
    pub fn positions(self, marks: &[Mark]) -> impl Iterator<Item = usize> {
        marks.iter().filter(move |mark| mark.kind == self).map(|mark| mark.position)
    }
}

impl Page {
    /// Adds the next older row. Until [`Self::finish`], everything is counted from the end.
    fn add(&mut self, stored: StoredMessage) {
        let kind = match stored.note {
            Some(Note::Withdrawn) => return,
            Some(Note::KeyChange) => MarkKind::KeyChange,
            None if stored.has_text() => {
                if let Some((message, annotations)) = stored.into_annotated() {
                    self.messages.push(message);
                    self.annotations.push(annotations);
                }
                return;
            }
            None => MarkKind::Gap,
        };
        let mark = Mark { position: self.messages.len(), kind };
        if self.marks.last() != Some(&mark) {
            self.marks.push(mark);
        }
    }

    fn finish(mut self) -> Self {
        self.messages.reverse();
        self.annotations.reverse();
        self.marks.reverse();
        self.marks.iter_mut().for_each(|mark| mark.position = self.messages.len() - mark.position);
        self
    }
}

/// `None` for a note.
fn into_message(stored: StoredMessage) -> Option<LocalMessage> {
    if stored.note.is_some() {
        return None;
    }
    // A waiting message is sent with its first text.
    let is_plain = stored.amendments.0.is_empty()
        || stored.is_hidden()
        || stored.message.state == MessageState::Waiting;
    if is_plain { Some(stored.message) } else { stored.into_visible() }
}

impl<R: Rows> Store<'_, R> {
    /// The message with this key, also if it lacks its text.
    pub async fn find(&self, key: &MessageKey) -> Result<Option<LocalMessage>, R::Error> {
        let row = self.rows.find_message(&self.row_key(key)).await?;
        Ok(row.and_then(|row| self.to_message(&row)))
    }

    /// `None` if the row is damaged, or is no message.
    pub fn to_message(&self, row: &MessageRow) -> Option<LocalMessage> {
        into_message(self.decode(row)?)
    }

    /// A message as the application sees it.
    pub async fn find_annotated(
        &self,
        key: &MessageKey,
    ) -> Result<Option<(LocalMessage, Annotations)>, R::Error> {
        Ok(self.find_stored(key).await?.and_then(|(_, stored)| stored.into_annotated()))
    }

    /// Passes the messages and the marks of key changes with these row ids to `take`, newest first,
    /// until it returns false.
    pub(crate) async fn scan(
        &self,
        mut ids: std::ops::Range<u64>,
        mut take: impl FnMut(u64, StampedMessage) -> bool,
    ) -> Result<(), R::Error> {
        loop {
            let rows =
                self.rows.messages_before(None, ids.end.min(ID_END), SCANNED_MESSAGES_MAX).await?;
            let Some(oldest) = rows.last() else { return Ok(()) };
            ids.end = oldest.id;
            for row in &rows {
                let stamped = self.decode(row).and_then(|it| match it.note {
                    None => Some((it.message, it.stamp)),
                    Some(Note::KeyChange) => Some((it.message.into_key_change(), None)),
                    Some(Note::Withdrawn) => None,
                });
                if row.id < ids.start || stamped.is_some_and(|it| !take(row.id, it)) {
                    return Ok(());
                }
            }
        }
    }

    /// The messages in some of [`MessageRow::UNFINISHED_STATES`], by state and then oldest first.
    pub async fn unfinished(&self, states: &[MessageState]) -> Result<Vec<LocalMessage>, R::Error> {
        let mut messages = Vec::new();
        for state in states {
            let rows = self.rows.unfinished_messages(*state as u8).await?;
            let stored = rows.iter().filter_map(|row| self.decode(row));
            messages.extend(stored.filter(|it| !it.is_withheld).filter_map(into_message));
        }
        Ok(messages)
    }

    /// Up to `count` messages after the first `skip` ones, and the number of all messages. A
    /// damaged message is `None`.
    pub async fn history(
        &self,
        skip: u64,
        count: usize,
    ) -> Result<(Vec<Option<LocalMessage>>, u64), R::Error> {
        let (messages, total) = self.stamped_history(skip, count).await?;
        Ok((messages.into_iter().map(|it| it.map(|(message, _)| message)).collect(), total))
    }

    pub(crate) async fn stamped_history(
        &self,
        skip: u64,
        count: usize,
    ) -> Result<(Vec<Option<StampedMessage>>, u64), R::Error> {
        let rows = self.rows.messages_after(skip, count).await?;
        let stored = rows.iter().map(|row| self.decode(row).filter(|it| it.note.is_none()));
        let messages = stored.map(|it| it.map(|it| (it.message, it.stamp))).collect();
        Ok((messages, self.rows.count_messages().await?))
    }

    /// The newest `count` messages of a conversation, or those before the cursor of another page.
    pub async fn page(
        &self,
        user: &[u8],
        before: Option<u64>,
        count: usize,
    ) -> Result<Page, R::Error> {
        self.page_of_rows(&self.row_name(user), before, count).await
    }

    async fn page_of_rows(
        &self,
        conversation: &[u8],
        before: Option<u64>,
        count: usize,
    ) -> Result<Page, R::Error> {
        let mut page = Page::default();
        while page.messages.len() + page.damaged < count {
            let wanted = (count - page.messages.len() - page.damaged).min(SCANNED_MESSAGES_MAX);
            let before = page.before.or(before).unwrap_or(ID_END).min(ID_END);
            let rows = self.rows.messages_before(Some(conversation), before, wanted).await?;
            for row in &rows {
                match self.decode(row) {
                    Some(stored) => page.add(stored),
                    None => page.damaged += 1,
                }
            }
            page.before = rows.get(wanted - 1).map(|oldest| oldest.id);
            if page.before.is_none() {
                break;
            }
        }
        Ok(page.finish())
    }

    /// The newest message and the number of unread messages of each conversation, newest first.
    pub async fn conversations(&self) -> Result<Vec<(LocalMessage, u64)>, R::Error> {
        let mut found = Vec::new();
        for (conversation, unread) in self.rows.conversations().await? {
            let mut before = (conversation.len() <= self.row_name_bytes_max()).then_some(ID_END);
            while before.is_some() {
                let mut page = self.page_of_rows(&conversation, before, 1).await?;
                before = page.before;
                if let Some(newest) = page.messages.pop() {
                    found.push((before.take(), newest, unread));
                }
            }
        }
        found.sort_unstable_by_key(|(newest_id, ..)| *newest_id);
        Ok(found.into_iter().rev().map(|(_, newest, unread)| (newest, unread)).collect())
    }

    /// The other users of the conversations whose names contain a text, in the order of
    /// [`Self::conversations`]. Letter case and accents do not matter.
    pub async fn search_contacts(
        &self,
        text: &str,
        decompose: Decompose,
    ) -> Result<Vec<Vec<u8>>, R::Error> {
        let wanted = SearchText::new(text, decompose);
        let users = self.conversations().await?.into_iter().map(|(newest, _)| newest.conversation);
        Ok(users.filter(|user| str::from_utf8(user).is_ok_and(|it| wanted.is_in(it))).collect())
    }

    /// The newest messages that contain a text, also in the name of their file; at most `count`,
    /// newest first. Letter case and accents do not matter.
    pub async fn search(
        &self,
        text: &str,
        count: usize,
        decompose: Decompose,
    ) -> Result<Vec<LocalMessage>, R::Error> {
        let wanted = SearchText::new(text, decompose);
        let is_match = |message: &LocalMessage| {
            message.body.text().is_some_and(|text| wanted.is_in(text))
                || message.body.file().is_some_and(|file| wanted.is_in(&file.name))
        };
        let mut found = Vec::new();
        let mut before = ID_END;
        while found.len() < count {
            let rows = self.rows.messages_before(None, before, SCANNED_MESSAGES_MAX).await?;
            let Some(oldest) = rows.last() else { break };
            before = oldest.id;
            let stored = rows.iter().filter_map(|row| self.decode(row));
            let stored = stored.filter(|it| !it.amendments.is_deleted());
            let matches = stored.filter_map(StoredMessage::into_visible).filter(is_match);
            found.extend(matches.take(count - found.len()));
        }
        Ok(found)
    }
}

/// Returns the form NFKD of a text, in lower case. The platform supplies it, so that the web
/// package needs no tables of Unicode.
pub type Decompose = fn(&str) -> String;

/// The text that a user searches for.
pub(super) struct SearchText {
    /// `None` if the text has nothing but accents.
    folded: Option<String>,
    decompose: Decompose,
}

impl SearchText {
    pub(super) fn new(text: &str, decompose: Decompose) -> Self {
        let folded = Some(fold(text, decompose)).filter(|it| it.is_empty() == text.is_empty());
        Self { folded, decompose }
    }

    pub(super) fn is_in(&self, text: &str) -> bool {
        let Some(wanted) = &self.folded else { return false };
        let text = fold(text, self.decompose);
        let mut matches = text.match_indices(wanted.as_str());
        matches.any(|(at, _)| !text[at + wanted.len()..].starts_with(continues_syllable))
    }
}

/// The voicing marks of Japanese and the final consonants of Korean make another syllable, so a
/// match must not end before them.
fn continues_syllable(character: char) -> bool {
    matches!(character, '\u{3099}' | '\u{309a}' | '\u{11a8}'..='\u{11ff}')
}

fn fold(text: &str, decompose: Decompose) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = String::with_capacity(text.len());
    for character in decompose(text).chars() {
        match character {
            // Accents of Latin, Greek and Cyrillic, and the optional vowels of Hebrew and Arabic.
            // The marks of other scripts are letters to their readers.
            '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' => {}
            '\u{5c7}' | '\u{64b}'..='\u{65f}' | '\u{670}' => {}
            // Unicode does not decompose these.
            'ß' => folded.push_str("ss"),
            'æ' => folded.push_str("ae"),
            'œ' => folded.push_str("oe"),
            'đ' => folded.push('d'),
            'ħ' => folded.push('h'),
            'ı' => folded.push('i'),
            'ł' => folded.push('l'),
            'ø' => folded.push('o'),
            'ς' => folded.push('σ'),
            other => folded.push(other),
        }
    }
    folded
}
