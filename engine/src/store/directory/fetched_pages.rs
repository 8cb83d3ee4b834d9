//! Bounds the messages that the connections of one gateway have fetched and not yet read.
//!
//! No fetch waits for room, because a stalled reader would then hold up the others. Instead, the oldest
//! pages are dropped. Their messages are still in the mailboxes, and are fetched again.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{Page, StoredMessage, limits::GATEWAY_FETCHED_BYTES_MAX};

/// The unread pages of one gateway. The lock is held to add a page, or to take from one.
#[derive(Default)]
pub struct FetchedPages(Mutex<PagesByAge>);

#[derive(Default)]
struct PagesByAge {
    by_number: BTreeMap<u64, UnreadMessages>,
    next_number: u64,
    bytes: usize,
}

struct UnreadMessages {
    messages: VecDeque<StoredMessage>,
    /// Of the whole page, because its bodies may share one buffer.
    bytes: usize,
}

impl PagesByAge {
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
            let body_bytes: usize = messages.iter().map(|message| message.body.len()).sum();
            let bytes = body_bytes + unread * size_of::<StoredMessage>();
            number = self.insert(UnreadMessages { messages: messages.into(), bytes });
        }
        FetchedPage { pages: self, number, unread, has_successor: more }
    }

    fn insert(&self, page: UnreadMessages) -> u64 {
        let mut pages = self.0.lock();
        pages.bytes += page.bytes;
        while pages.bytes > GATEWAY_FETCHED_BYTES_MAX
            && let Some((_, oldest)) = pages.by_number.pop_first()
        {
            pages.bytes -= oldest.bytes;
        }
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
