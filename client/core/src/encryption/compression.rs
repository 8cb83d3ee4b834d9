//! Compresses texts before they are encrypted.
//!
//! The format is DEFLATE (RFC 1951) with a dictionary of frequent phrases in several languages.
//! With it, most short messages get shorter. The padding hides the exact length afterwards.

use std::cell::RefCell;

use zlib_rs::{Deflate, DeflateFlush, Inflate, InflateFlush, Status};

use crate::limits::MESSAGE_BYTES_MAX;

/// Every device needs the same bytes to read a text, so this file must never change.
const DICTIONARY: &[u8] = include_bytes!("dictionary.txt");

/// The highest level: a message is too short for the difference in time to matter.
const LEVEL: i32 = 9;

/// Base-2 logarithm of the size of the DEFLATE window. The whole dictionary fits into the window.
const WINDOW_BITS: u8 = 13;

/// The initial size of the buffer for a decompressed text. Most texts are shorter.
const TEXT_BYTES_USUAL: usize = 1_024;

thread_local! {
    /// Used for all messages, because allocating its tables takes longer than compressing a text.
    /// Its window keeps the last text in memory until the next text overwrites it.
    static DEFLATE: RefCell<Deflate> = RefCell::new(Deflate::new(LEVEL, false, WINDOW_BITS));
}

/// Returns `None` if the text would not get shorter.
pub(crate) fn compress(text: &str) -> Option<Vec<u8>> {
    if text.len() > MESSAGE_BYTES_MAX {
        return None;
    }
    DEFLATE.with_borrow_mut(|deflate| {
        deflate.reset();
        deflate.set_dictionary(DICTIONARY).ok()?;
        let mut output = vec![0; zlib_rs::compress_bound(text.len())];
        let status = deflate.compress(text.as_bytes(), &mut output, DeflateFlush::Finish).ok()?;
        output.truncate(usize::try_from(deflate.total_out()).ok()?);
        (status == Status::StreamEnd && output.len() < text.len()).then_some(output)
    })
}

/// Returns `None` if the bytes are not a compressed text, or if the text is too long.
pub(crate) fn decompress(compressed: &[u8]) -> Option<String> {
    let text = inflate(compressed, TEXT_BYTES_USUAL);
    String::from_utf8(text.or_else(|| inflate(compressed, MESSAGE_BYTES_MAX))?).ok()
}

fn inflate(compressed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let mut inflate = Inflate::new(false, WINDOW_BITS);
    inflate.set_dictionary(DICTIONARY).ok()?;
    let mut output = vec![0; bytes_max];
    let status = inflate.decompress(compressed, &mut output, InflateFlush::Finish).ok()?;
    let text = output.get(..usize::try_from(inflate.total_out()).ok()?)?;
    (status == Status::StreamEnd).then(|| text.to_vec())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::{Digest, Sha256};

    use super::*;

    proptest! {
        #[test]
        fn every_compressed_text_is_read_again(text in ".{0,300}") {
            if let Some(compressed) = compress(&text) {
                prop_assert!(compressed.len() < text.len());
                prop_assert_eq!(decompress(&compressed), Some(text));
            }
        }

        /// If compression kept state, a message's length would reveal something about the previous
        /// message.
        #[test]
        fn a_compressed_text_does_not_depend_on_earlier_ones(
            text in "[a-d ]{0,300}",
            earlier in "[a-d ]{0,600}",
        ) {
            let alone = std::thread::scope(|scope| scope.spawn(|| compress(&text)).join());
            compress(&earlier);
            prop_assert_eq!(compress(&text), alone.expect("no panic"));
        }

        #[test]
        fn arbitrary_bytes_are_refused_or_read_within_the_limit(
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
        ) {
            let text = decompress(&bytes);
            prop_assert!(text.is_none_or(|text| text.len() <= MESSAGE_BYTES_MAX));
        }
    }

    #[test]
    fn frequent_phrases_of_many_languages_get_shorter() {
        for text in [
            "What are you up to?",
            "Ich bin noch auf dem Weg.",
            "¿Dónde estás?",
            "Привет, как дела?",
            "आप कैसे हैं?",
        ] {
            let compressed = compress(text).expect("a shorter text");
            assert!(compressed.len() * 2 <= text.len(), "{text}: {} bytes", compressed.len());
        }
    }

    #[test]
    fn a_text_above_the_limit_is_neither_compressed_nor_read() {
        let longest = "a".repeat(MESSAGE_BYTES_MAX);
        let compressed = compress(&longest).expect("a shorter text");
        assert_eq!(decompress(&compressed), Some(longest));
        assert_eq!(compress(&"a".repeat(MESSAGE_BYTES_MAX + 1)), None);

        let mut deflate = Deflate::new(LEVEL, false, WINDOW_BITS);
        let mut bomb = vec![0; 100_000];
        let zeros = vec![0; 10_000_000];
        let status = deflate.compress(&zeros, &mut bomb, DeflateFlush::Finish);
        assert_eq!(status, Ok(Status::StreamEnd));
        bomb.truncate(usize::try_from(deflate.total_out()).expect("a length"));
        assert_eq!(decompress(&bomb), None);
    }

    /// Texts that were compressed with another dictionary could not be read any more.
    #[test]
    fn the_dictionary_never_changes() {
        let digest: [u8; 32] = Sha256::digest(DICTIONARY).into();
        let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f60ac698f9c2e689680fe909b0f6575d8ed6b66fe011af02993c56f586db2390");
    }
}
