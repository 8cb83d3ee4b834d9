//! All that a user has besides slots and mailboxes, in one allocation.
//!
//! ```text
//!   mailbox of the first device, 4 bytes │ name, if it is long │ details (see `users::details`)
//! ```
//! The user's first slot points here instead of to its mailbox. The mailbox field has a fixed size, so
//! that a message does not change the size of the allocation.

use crate::state::users::{UserRecord, put_bytes, take_bytes};

const MAILBOX_BYTES: usize = size_of::<u32>();
const NO_MAILBOX: u32 = u32::MAX;
/// Enough for most users, so that the buffer seldom grows.
const BUFFER_BYTES: usize = 1_024;
const CACHE_LINE_BYTES: usize = 64;

#[derive(Debug, Default)]
pub(super) struct PackedDetails(Box<[u8]>);

impl PackedDetails {
    pub(super) fn set(
        &mut self,
        mailbox_index: Option<usize>,
        long_name: &[u8],
        user: &UserRecord,
    ) {
        let mut packed = Vec::with_capacity(BUFFER_BYTES);
        packed.extend(mailbox_index.map_or(NO_MAILBOX, |index| index as u32).to_le_bytes());
        put_bytes(&mut packed, long_name);
        user.pack_details(&mut packed);
        if packed.len() == self.0.len() {
            self.0.copy_from_slice(&packed);
        } else {
            self.0 = packed.as_slice().into();
        }
    }

    pub(super) fn mailbox_index(&self) -> Option<usize> {
        let index = u32::from_le_bytes(*self.0.first_chunk()?);
        (index != NO_MAILBOX).then_some(index as usize)
    }

    pub(super) fn long_name(&self) -> &[u8] {
        take_bytes(&mut &self.0[MAILBOX_BYTES..])
    }

    pub(super) fn add_to(&self, user: &mut UserRecord) {
        let mut packed = &self.0[MAILBOX_BYTES..];
        take_bytes(&mut packed);
        user.unpack_details(packed);
    }

    /// Loads all cache lines. The returned value has no meaning.
    pub(super) fn prefetch(&self) -> u64 {
        self.0.iter().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ u64::from(*byte))
    }
}
