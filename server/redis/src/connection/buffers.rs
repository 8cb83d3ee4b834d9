//! Lets the connections of an event loop share their buffers, so that an idle one has none.

use std::cell::RefCell;

use bytes::BytesMut;

use crate::limits::RESP_BUFFER_BYTES;

/// A thread keeps at most this many spare buffers.
const SPARE_BUFFERS_MAX: usize = 256;
/// A larger buffer is freed when it is empty.
const SPARE_BUFFER_BYTES_MAX: usize = 4 * RESP_BUFFER_BYTES;

thread_local! {
    static SPARE_BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Replaces a buffer that has no memory with a spare one, if there is any.
pub(super) fn take_spare(buffer: &mut BytesMut) {
    if buffer.capacity() == 0
        && let Some(spare) = SPARE_BUFFERS.with_borrow_mut(Vec::pop)
    {
        *buffer = spare;
    }
}

/// Takes the memory of `buffer` away, if that is empty.
pub(super) fn give_back(buffer: &mut BytesMut) {
    if !buffer.is_empty() {
        return;
    }
    free_if_large(buffer);
    let spare = std::mem::take(buffer);
    SPARE_BUFFERS.with_borrow_mut(|spares| {
        if spare.capacity() > 0 && spares.len() < SPARE_BUFFERS_MAX {
            spares.push(spare);
        }
    });
}

/// Frees an empty buffer that one large value has grown.
pub(super) fn free_if_large(buffer: &mut BytesMut) {
    if buffer.is_empty() && buffer.try_reclaim(SPARE_BUFFER_BYTES_MAX + 1) {
        *buffer = BytesMut::new();
    }
}

/// Makes room for a read. Words that wait keep their buffer alive, so a new one is allocated only when
/// the old one is nearly full.
pub(super) fn reserve_input(input: &mut BytesMut) {
    free_if_large(input);
    take_spare(input);
    let room = input.capacity() - input.len();
    if !input.try_reclaim(RESP_BUFFER_BYTES) && room < RESP_BUFFER_BYTES / 4 {
        input.reserve(RESP_BUFFER_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_connection_gets_the_buffer_of_an_idle_one_unless_it_is_large() {
        for (capacity, is_reused) in [(RESP_BUFFER_BYTES, true), (1 << 20, false)] {
            let mut idle = BytesMut::with_capacity(capacity);
            give_back(&mut idle);
            assert_eq!(idle.capacity(), 0);
            let mut next = BytesMut::new();
            take_spare(&mut next);
            assert_eq!(next.capacity(), if is_reused { capacity } else { 0 });
        }
    }
}
