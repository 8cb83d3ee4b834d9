//! Reads the mailbox of one connection, page by page.

use std::{collections::VecDeque, sync::Arc};

use super::{
    backend::{DirectoryBackend, DirectoryFuture},
    connection_table::ConnectionSignal,
    error::DirectoryError,
};
use crate::{DeviceId, Page, StoredMessage};

/// All progress is kept in these fields, so the future of [`Self::read`] can be dropped at any await.
#[derive(Default)]
pub(super) struct MailboxReader {
    /// The seq of the last message that was handed out.
    last_seq: u64,
    page: VecDeque<StoredMessage>,
    fetch: Option<DirectoryFuture<'static, Page>>,
}

impl MailboxReader {
    /// Waits for the next message, also through an outage of the store.
    pub(super) async fn read(
        &mut self,
        backend: &Arc<dyn DirectoryBackend>,
        device: &DeviceId,
        signal: &ConnectionSignal,
    ) -> Result<StoredMessage, DirectoryError> {
        // The clocks may differ, so only the store decides whether a message has expired.
        if self.page.front().is_some_and(|message| message.expires_at_ms <= backend.now_ms()) {
            self.page.clear();
            signal.note_mail(0);
        }
        loop {
            if let Some(message) = self.take_message() {
                return Ok(message);
            }
            let fetch = match &mut self.fetch {
                Some(fetch) => fetch,
                None => {
                    let position = signal.take_mail_mark().await;
                    let fetch = backend.clone().fetch(device.clone(), self.last_seq, position);
                    self.fetch.insert(fetch)
                }
            };
            let fetched = fetch.await;
            self.fetch = None;
            if !matches!(fetched, Ok(Page { more: false, .. })) {
                signal.note_mail(0);
            }
            match fetched {
                Ok(page) => self.page = page.messages.into(),
                Err(DirectoryError::Unavailable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn take_message(&mut self) -> Option<StoredMessage> {
        let message = self.page.pop_front()?;
        if self.page.is_empty() {
            // An idle connection keeps no buffer.
            self.page = VecDeque::new();
        }
        self.last_seq = message.seq;
        Some(message)
    }
}
