//! Bounds the unread messages of one gateway's connections: those that they have fetched, and those that
//! the store has pushed.
//!
//! No fetch waits for room, because a stalled reader would then hold up the others. Instead, the oldest
//! pages are dropped. Their messages are still in the mailboxes, and are fetched again.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    limits::{DIRECTORY_PAGE_BYTES, DIRECTORY_PAGE_MESSAGES, GATEWAY_FETCHED_BYTES_MAX},
    planted::PUSH_SKIPS_MESSAGES,
    shard::{Page, StoredMessage},
};

/// The unread pages of one gateway. The lock is held to add a page, or to take from one.
#[derive(Debug, Default)]
pub struct FetchedPages(Mutex<PagesByAge>);

#[derive(Debug, Default)]
struct PagesByAge {
    by_number: BTreeMap<u64, UnreadMessages>,
    next_number: u64,
    bytes: usize,
}

#[derive(Debug)]
struct UnreadMessages {
    messages: VecDeque<StoredMessage>,
    /// A fetched page counts whole until it is removed, because its bodies may share one buffer.
    bytes: usize,
}

fn measure(message: &StoredMessage) -> usize {
    size_of::<StoredMessage>() + message.body.len()
}

impl PagesByAge {
    /// Counts `bytes`, and drops the oldest pages to make room for them.
    fn reserve(&mut self, bytes: usize) {
        self.bytes += bytes;
        while self.bytes > GATEWAY_FETCHED_BYTES_MAX
            && let Some((_, oldest)) = self.by_number.pop_first()
        {
            self.bytes -= oldest.bytes;
        }
    }

    fn remove(&mut self, number: u64) -> Option<VecDeque<StoredMessage>> {
        let page = self.by_number.remove(&number)?;
        self.bytes -= page.bytes;
        Some(page.messages)
    }
}

impl FetchedPages {
    /// A backend calls this as soon as it has the page, even if nothing polls its future.
    pub fn hold(self: Arc<Self>, page: Page) -> FetchedPage {
        let Page { messages, more, .. } = page;
        let unread = messages.len();
        let mut number = 0;
        if unread > 0 {
            let bytes = messages.iter().map(measure).sum();
            number = self.insert(UnreadMessages { messages: messages.into(), bytes });
        }
        FetchedPage { pages: self, number, unread, has_successor: more }
    }

    fn insert(&self, page: UnreadMessages) -> u64 {
        let mut pages = self.0.lock();
        pages.reserve(page.bytes);
        let number = pages.next_number;
        pages.next_number += 1;
        pages.by_number.insert(number, page);
        number
    }
}

/// A connection's claim to one of the [`FetchedPages`].
pub struct FetchedPage {
    pages: Arc<FetchedPages>,
    number: u64,
    unread: usize,
    /// True if the mailbox had further messages.
    pub(super) has_successor: bool,
}

impl FetchedPage {
    pub(super) fn is_finished(&self) -> bool {
        self.unread == 0
    }

    /// `None` if the page is finished, or was dropped.
    pub(super) fn take_first(&mut self) -> Option<StoredMessage> {
        if self.unread <= 1 {
            return self.take_all()?.pop_front();
        }
        let message = self.pages.0.lock().by_number.get_mut(&self.number)?.messages.pop_front();
        self.unread -= 1;
        message
    }

    /// `None` if the page is finished, or was dropped.
    pub(super) fn take_all(&mut self) -> Option<VecDeque<StoredMessage>> {
        if self.is_finished() {
            return None;
        }
        let messages = self.pages.0.lock().remove(self.number)?;
        self.unread = 0;
        Some(messages)
    }
}

impl Drop for FetchedPage {
    fn drop(&mut self) {
        self.take_all();
    }
}

/// The pushed messages of one connection, by ascending seq. They are one of the [`FetchedPages`], and are
/// dropped like any other.
#[derive(Debug)]
pub(super) struct PushedPage {
    pages: Arc<FetchedPages>,
    number: u64,
}

impl PushedPage {
    pub(super) fn new(pages: Arc<FetchedPages>, first: StoredMessage) -> Self {
        let bytes = measure(&first);
        let number = pages.insert(UnreadMessages { messages: [first].into(), bytes });
        Self { pages, number }
    }

    /// Does nothing if the page is full, or was dropped.
    pub(super) fn add(&self, message: StoredMessage) {
        let bytes = measure(&message);
        let mut pages = self.pages.0.lock();
        if let Some(page) = pages.by_number.get_mut(&self.number)
            && page.messages.len() < DIRECTORY_PAGE_MESSAGES
            && page.bytes + bytes <= DIRECTORY_PAGE_BYTES
        {
            page.messages.push_back(message);
            page.bytes += bytes;
            pages.reserve(bytes);
        }
    }

    /// Takes up to `count_max` messages that follow `last_seq` without a gap. Stops at a message that
    /// may have expired: the clocks may differ, so only the store decides that.
    pub(super) fn take_following(
        &self,
        mut last_seq: u64,
        count_max: usize,
        now_ms: u64,
    ) -> VecDeque<StoredMessage> {
        let mut taken = VecDeque::new();
        let mut pages = self.pages.0.lock();
        let PagesByAge { by_number, bytes, .. } = &mut *pages;
        let Some(page) = by_number.get_mut(&self.number) else { return taken };
        while taken.len() < count_max {
            let is_next = |message: &mut StoredMessage| {
                let follows = message.prev_seq <= last_seq || PUSH_SKIPS_MESSAGES.is_planted();
                follows && message.expires_at_ms > now_ms
            };
            let Some(message) = page.messages.pop_front_if(is_next) else { break };
            page.bytes -= measure(&message);
            *bytes -= measure(&message);
            if message.seq > last_seq {
                last_seq = message.seq;
                taken.push_back(message);
            }
        }
        taken
    }
}

impl Drop for PushedPage {
    fn drop(&mut self) {
        self.pages.0.lock().remove(self.number);
    }
}
