//! The remembered replies to neighbouring request ids, while an entry works on them.

pub(super) type RequestId = [u8; 16];
/// Sequence number, outcome, version and number.
pub(super) type EncodedReply = [[u8; 8]; 4];
/// The place of an id in its block, the time at which it is forgotten, and an [`EncodedReply`].
pub(super) type BlockRow = [[u8; 8]; 6];

/// It is stored as one record when the entry needs another block, or ends.
#[derive(Default)]
pub(super) struct ReplyBlock {
    pub(super) first_id: Option<RequestId>,
    /// In the order of their places.
    pub(super) rows: Vec<BlockRow>,
    /// The version and the expiry that the record gets, if it has changed.
    pub(super) change: Option<(u64, u64)>,
}

impl ReplyBlock {
    pub(super) fn find(&self, place: u8) -> Result<usize, usize> {
        self.rows.binary_search_by_key(&place, |row| row[0][0])
    }
}
