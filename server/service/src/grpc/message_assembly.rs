//! Keeps a large message from the decoder until all of it has arrived. The decoder would allocate its
//! announced length at once.

use bytes::{Bytes, BytesMut};

use crate::limits::BUDGET_FREE_BYTES;

/// A flag for compression, and the length.
const MESSAGE_HEADER_BYTES: usize = 5;

pub(super) struct MessageAssembly {
    /// The decoder refuses a longer message at its header, so it takes no memory.
    message_bytes_max: usize,
    header: [u8; MESSAGE_HEADER_BYTES],
    header_len: usize,
    /// The size of the latest message with its header, or 0 if the decoder will refuse it.
    message_bytes: usize,
    missing_bytes: usize,
    held: BytesMut,
}

impl MessageAssembly {
    pub(super) fn new(message_bytes_max: usize) -> Self {
        Self {
            message_bytes_max,
            header: [0; MESSAGE_HEADER_BYTES],
            header_len: 0,
            message_bytes: 0,
            missing_bytes: 0,
            held: BytesMut::new(),
        }
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held.len()
    }

    /// What is missing of the message that has begun to arrive, unless the decoder will refuse it.
    pub(super) fn missing_bytes(&self) -> usize {
        self.missing_bytes.min(self.message_bytes)
    }

    pub(super) fn discard(&mut self) {
        self.held = BytesMut::new();
    }

    /// Takes the next bytes of the stream, and returns those that the decoder may have.
    pub(super) fn push(&mut self, mut data: Bytes) -> Option<Bytes> {
        self.advance(&data);
        let mut incomplete = Bytes::new();
        if self.missing_bytes > 0 && self.message_bytes > BUDGET_FREE_BYTES {
            let arrived_bytes = self.message_bytes - self.missing_bytes;
            incomplete = data.split_off(data.len().saturating_sub(arrived_bytes));
        }
        if !data.is_empty() && !self.held.is_empty() {
            self.held.extend_from_slice(&data);
            data = std::mem::take(&mut self.held).freeze();
        }
        self.held.extend_from_slice(&incomplete);
        (!data.is_empty()).then_some(data)
    }

    fn advance(&mut self, mut data: &[u8]) {
        loop {
            let skipped = self.missing_bytes.min(data.len());
            self.missing_bytes -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return };
            data = rest;
            self.header[self.header_len] = *byte;
            self.header_len += 1;
            if self.header_len == MESSAGE_HEADER_BYTES {
                self.begin_message();
            }
        }
    }

    fn begin_message(&mut self) {
        let [_, length @ ..] = self.header;
        self.header_len = 0;
        self.missing_bytes = u32::from_be_bytes(length) as usize;
        let is_accepted = self.missing_bytes <= self.message_bytes_max;
        self.message_bytes =
            if is_accepted { MESSAGE_HEADER_BYTES + self.missing_bytes } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 2 * BUDGET_FREE_BYTES;

    #[test]
    fn each_message_passes_when_it_is_complete_and_a_large_one_no_earlier() {
        let mut stream = Vec::new();
        let mut messages = Vec::new();
        for length in [3, LARGE, 0, LARGE, LARGE, 200] {
            let start = stream.len();
            stream.push(0);
            stream.extend((length as u32).to_be_bytes());
            stream.extend((0..length).map(|it| it as u8));
            messages.push(start..stream.len());
        }
        for piece in [1, 2, 7, 1_000, LARGE, LARGE + 11, stream.len()] {
            let mut assembly = MessageAssembly::new(LARGE);
            let mut passed = Vec::new();
            let mut arrived = 0;
            for data in stream.chunks(piece) {
                arrived += data.len();
                passed.extend(assembly.push(Bytes::copy_from_slice(data)).unwrap_or_default());
                assert_eq!(passed.len() + assembly.held_bytes(), arrived);
                for message in &messages {
                    if message.end <= arrived {
                        assert!(passed.len() >= message.end);
                    } else if message.len() > LARGE {
                        assert!(passed.len() < message.start + MESSAGE_HEADER_BYTES);
                    }
                }
            }
            assert_eq!(passed, stream);
        }
    }

    #[test]
    fn a_message_above_the_limit_is_left_to_the_decoder() {
        let mut assembly = MessageAssembly::new(200);
        let start = Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff, 1]);
        assert_eq!(assembly.push(start.clone()), Some(start));
        assert_eq!(assembly.missing_bytes(), 0);
    }
}
