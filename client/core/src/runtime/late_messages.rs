//! Collects the late messages of a transaction, so that each conversation is sorted once.

use std::collections::HashSet;

use super::Runtime;
use crate::{
    limits::{SORTED_ROWS_MAX, SORTED_ROWS_OF_STRANGER_MAX},
    messenger::{MessageKey, MessengerEvent},
    store::{Rows, Store},
};

/// By conversation.
#[derive(Debug, Default)]
pub(super) struct LateMessages(Vec<(Vec<u8>, HashSet<MessageKey>)>);

impl LateMessages {
    pub(super) fn add(&mut self, conversation: &[u8], key: &MessageKey) {
        let found = self.0.iter().rposition(|it| it.0 == conversation);
        let keys = match found {
            Some(at) => &mut self.0[at].1,
            None => &mut self.0.push_mut((conversation.to_vec(), HashSet::new())).1,
        };
        if keys.len() < SORTED_ROWS_MAX {
            keys.insert(key.clone());
        }
    }
}

impl Runtime {
    pub(super) async fn place_late_messages<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
    ) -> Result<(), R::Error> {
        // A history transfer counts rows, and would skip one that moves to the front.
        if self.late_messages.0.is_empty() || self.messenger.is_sending_history() {
            return Ok(());
        }
        for (conversation, keys) in std::mem::take(&mut self.late_messages.0) {
            let rows_max = match self.messenger.has_written_to(&conversation) {
                true => SORTED_ROWS_MAX,
                false => SORTED_ROWS_OF_STRANGER_MAX,
            };
            if store.place_late_messages(&conversation, &keys, rows_max).await? {
                self.report(MessengerEvent::GapFilled { conversation });
            }
        }
        Ok(())
    }
}
