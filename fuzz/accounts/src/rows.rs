//! The database of a device, in memory. A clone is a backup.

use std::{cell::RefCell, collections::BTreeMap};

use switchboard_core::{
    StoredStateError,
    store::{MessageRow, RecordRow, Rows},
};

#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryRows {
    records: RefCell<BTreeMap<Vec<u8>, Vec<u8>>>,
    messages: RefCell<BTreeMap<u64, MessageRow>>,
    ids_by_key: RefCell<BTreeMap<Vec<u8>, u64>>,
}

type RowsResult<T> = Result<T, StoredStateError>;

impl MemoryRows {
    pub(crate) fn count(&self) -> usize {
        self.messages.borrow().len()
    }

    pub(crate) fn contains(&self, text: &[u8]) -> bool {
        let records = self.records.borrow();
        let messages = self.messages.borrow();
        records
            .values()
            .chain(messages.values().map(|row| &row.content))
            .any(|bytes| bytes.windows(text.len()).any(|it| it == text))
    }

    pub(crate) fn record_bytes(&self) -> usize {
        self.records.borrow().values().map(Vec::len).sum()
    }
}

impl Rows for &MemoryRows {
    type Error = StoredStateError;

    const IS_SHARED: bool = false;

    async fn records(&self) -> RowsResult<Vec<RecordRow>> {
        let records = self.records.borrow().clone().into_iter();
        Ok(records.map(|(name, value)| RecordRow { name, value }).collect())
    }

    async fn put_record(&self, row: RecordRow) -> RowsResult<()> {
        self.records.borrow_mut().insert(row.name, row.value);
        Ok(())
    }

    async fn delete_record(&self, name: &[u8]) -> RowsResult<()> {
        self.records.borrow_mut().remove(name);
        Ok(())
    }

    async fn find_message(&self, key: &[u8]) -> RowsResult<Option<MessageRow>> {
        Ok(self.ids_by_key.borrow().get(key).map(|id| self.messages.borrow()[id].clone()))
    }

    async fn put_message(&self, row: MessageRow) -> RowsResult<()> {
        self.ids_by_key.borrow_mut().insert(row.key.clone(), row.id);
        self.messages.borrow_mut().insert(row.id, row);
        Ok(())
    }

    async fn count_messages(&self) -> RowsResult<u64> {
        Ok(self.messages.borrow().len() as u64)
    }

    async fn last_id_before(&self, before: u64) -> RowsResult<Option<u64>> {
        Ok(self.messages.borrow().range(..before).next_back().map(|(id, _)| *id))
    }

    async fn unfinished_messages(&self, state: u8) -> RowsResult<Vec<MessageRow>> {
        Ok(self.messages.borrow().values().filter(|row| row.state == state).cloned().collect())
    }

    async fn messages_after(&self, skip: u64, count: usize) -> RowsResult<Vec<MessageRow>> {
        Ok(self.messages.borrow().values().skip(skip as usize).take(count).cloned().collect())
    }

    async fn messages_before(
        &self,
        conversation: Option<&[u8]>,
        before: u64,
        count: usize,
    ) -> RowsResult<Vec<MessageRow>> {
        let messages = self.messages.borrow();
        let rows = messages.range(..before).rev().map(|(_, row)| row);
        let rows = rows.filter(|row| conversation.is_none_or(|it| row.conversation == it));
        Ok(rows.take(count).cloned().collect())
    }

    async fn conversations(&self) -> RowsResult<Vec<(Vec<u8>, u64)>> {
        let mut unread = BTreeMap::new();
        for row in self.messages.borrow().values() {
            *unread.entry(row.conversation.clone()).or_default() += u64::from(row.is_unread());
        }
        Ok(unread.into_iter().collect())
    }
}
