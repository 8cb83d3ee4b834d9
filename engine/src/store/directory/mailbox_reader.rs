//! Reads the mailbox of one connection: page by page, or as the store pushes its messages.
//!
//! All progress is kept in the reader's fields, so each of its futures can be dropped at any await.

use std::{collections::VecDeque, sync::Arc};

use super::{
    backend::{DirectoryBackend, DirectoryFuture, PageLimits, PageRequest},
    connection_table::{ConnectionSignal, NextMessages},
    error::DirectoryError,
    fetched_pages::{FetchedPage, FetchedPages},
};
use crate::{
    command::DeviceId,
    limits::{DIRECTORY_PAGE_BYTES, DIRECTORY_PAGE_MESSAGES},
    shard::StoredMessage,
};

/// Where a reader gets its pages.
#[derive(Clone, Copy)]
pub(super) struct MailboxSource<'a> {
    pub(super) backend: &'a Arc<dyn DirectoryBackend>,
    pub(super) pages: &'a Arc<FetchedPages>,
    pub(super) device: &'a DeviceId,
    pub(super) signal: &'a ConnectionSignal,
}

impl MailboxSource<'_> {
    /// The page includes all changes up to `position`.
    pub(super) fn fetch(
        self,
        after_seq: u64,
        position: u64,
        limits: PageLimits,
    ) -> DirectoryFuture<'static, FetchedPage> {
        let request = PageRequest { device: self.device.clone(), after_seq, position, limits };
        self.backend.clone().fetch(request, self.pages.clone())
    }
}

pub(super) struct MailboxReader {
    /// The seq of the last message that was handed out.
    last_seq: u64,
    /// `Some` while the last page has unread messages. The gateway may have dropped them.
    page: Option<FetchedPage>,
    fetch: Option<DirectoryFuture<'static, FetchedPage>>,
    read_from_page: u16,
    /// After a dropped page, this shrinks to what was read of it. So a slow reader does not fetch a
    /// whole page for each message. It doubles with each finished page.
    page_messages: u16,
}

impl Default for MailboxReader {
    fn default() -> Self {
        let page_messages = DIRECTORY_PAGE_MESSAGES as u16;
        Self { last_seq: 0, page: None, fetch: None, read_from_page: 0, page_messages }
    }
}

impl MailboxReader {
    /// Waits for the next message, also through an outage of the store.
    pub(super) async fn read(
        &mut self,
        source: MailboxSource<'_>,
    ) -> Result<StoredMessage, DirectoryError> {
        if let Some(message) = self.take_first(source.signal) {
            if message.expires_at_ms > source.backend.now_ms() {
                self.last_seq = message.seq;
                return Ok(message);
            }
            // The clocks may differ, so only the store decides whether a message has expired.
            self.page = None;
            source.signal.note_mail(0);
        }
        loop {
            let limits = PageLimits {
                messages_max: self.page_messages.into(),
                bytes_max: DIRECTORY_PAGE_BYTES,
            };
            if let Some(message) = self.take_pushed_or_fetch(source, 1, limits).await?.pop_front() {
                return Ok(message);
            }
            if let Some(message) = self.take_first(source.signal) {
                self.last_seq = message.seq;
                return Ok(message);
            }
        }
    }

    /// Makes at most one fetch, and returns the unread messages. The result may be empty.
    pub(super) async fn read_page(
        &mut self,
        source: MailboxSource<'_>,
        limits: PageLimits,
    ) -> Result<VecDeque<StoredMessage>, DirectoryError> {
        if self.page.is_none() {
            let pushed = self.take_pushed_or_fetch(source, limits.messages_max, limits).await?;
            if !pushed.is_empty() {
                return Ok(pushed);
            }
        }
        let Some(mut page) = self.page.take() else { return Ok(VecDeque::new()) };
        let messages = page.take_all().unwrap_or_default();
        match messages.back() {
            Some(last) => self.last_seq = last.seq,
            None => source.signal.note_mail(0),
        }
        Ok(messages)
    }

    /// Waits until [`Self::read_page`] has messages, or a reason to fetch.
    pub(super) async fn wait_for_mail(
        &mut self,
        signal: &ConnectionSignal,
    ) -> Result<(), DirectoryError> {
        self.finish_fetch(signal).await?;
        if self.page.is_none() {
            signal.wait_for_mail(self.last_seq).await;
        }
        Ok(())
    }

    /// Waits for mail. Returns the pushed messages that come next. Without any, it fetches a page.
    async fn take_pushed_or_fetch(
        &mut self,
        source: MailboxSource<'_>,
        pushed_max: usize,
        limits: PageLimits,
    ) -> Result<VecDeque<StoredMessage>, DirectoryError> {
        if self.fetch.is_none() {
            source.signal.wait_for_mail(self.last_seq).await;
            match source.signal.take_mail(self.last_seq, pushed_max, source.backend.now_ms()) {
                NextMessages::Pushed(messages) => {
                    self.last_seq = messages.back().map_or(self.last_seq, |last| last.seq);
                    return Ok(messages);
                }
                NextMessages::ToFetch { position } => {
                    self.fetch = Some(source.fetch(self.last_seq, position, limits));
                }
            }
        }
        self.finish_fetch(source.signal).await?;
        Ok(VecDeque::new())
    }

    async fn finish_fetch(&mut self, signal: &ConnectionSignal) -> Result<(), DirectoryError> {
        let Some(fetch) = &mut self.fetch else { return Ok(()) };
        let fetched = fetch.await;
        self.fetch = None;
        let has_reached_end = fetched.as_ref().is_ok_and(|page| !page.has_successor);
        if !has_reached_end {
            signal.note_mail(0);
        }
        match fetched {
            Ok(page) if !page.is_finished() => {
                self.page = Some(page);
                self.read_from_page = 0;
                Ok(())
            }
            Ok(_) | Err(DirectoryError::Unavailable { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn take_first(&mut self, signal: &ConnectionSignal) -> Option<StoredMessage> {
        let page = self.page.as_mut()?;
        let Some(message) = page.take_first() else {
            self.page = None;
            self.page_messages = self.read_from_page.max(1);
            signal.note_mail(0);
            return None;
        };
        self.read_from_page = self.read_from_page.saturating_add(1);
        if page.is_finished() {
            self.page = None;
            self.page_messages = (2 * self.page_messages).min(DIRECTORY_PAGE_MESSAGES as u16);
        }
        Some(message)
    }
}
