//! Compresses texts before they are encrypted.
//!
//! The format is DEFLATE (RFC 1951) with a dictionary of frequent phrases in several languages.
//! With it, most short messages get shorter. The padding hides the exact length afterwards.

#[cfg(any(target_arch = "wasm32", test))]
mod compact;
#[cfg(not(target_arch = "wasm32"))]
mod fast;

#[cfg(target_arch = "wasm32")]
use self::compact::{deflate, inflate};
#[cfg(not(target_arch = "wasm32"))]
use self::fast::{deflate, inflate};
use crate::limits::MESSAGE_BYTES_MAX;

/// Every device needs the same bytes to read a text, so this file must never change.
const DICTIONARY: &[u8] = include_bytes!("dictionary.txt");

/// The highest level: a message is too short for the difference in time to matter.
const LEVEL: i32 = 9;

/// The initial size of the buffer for a decompressed text. Most texts are shorter.
const TEXT_BYTES_USUAL: usize = 1_024;

/// Returns `None` if the text would not get shorter.
pub(crate) fn compress(text: &str) -> Option<Vec<u8>> {
    if text.len() > MESSAGE_BYTES_MAX {
        return None;
    }
    deflate(text.as_bytes()).filter(|it| it.len() < text.len())
}

/// Returns `None` if the bytes are not a compressed text, or if the text is too long.
pub(crate) fn decompress(compressed: &[u8]) -> Option<String> {
    let text = inflate(compressed, TEXT_BYTES_USUAL);
    String::from_utf8(text.or_else(|| inflate(compressed, MESSAGE_BYTES_MAX))?).ok()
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

        let bomb = deflate(&vec![0; 10_000_000]).expect("a compressed text");
        assert_eq!(decompress(&bomb), None);
        assert_eq!(compact::inflate(&bomb, MESSAGE_BYTES_MAX), None);
    }

    #[test]
    fn both_libraries_read_what_the_other_has_written() {
        let numbers: String = (0..5_000).map(|it| format!("{} ", it * 7_919 % 10_007)).collect();
        // Its repeats lie beyond the window of `fast`.
        let long = format!("{numbers}{numbers}What are you up to?");
        for text in ["What are you up to?", "Привет, как дела?", &long].map(str::as_bytes)
        {
            let [by_fast, by_compact] = [deflate, compact::deflate].map(|it| it(text).unwrap());
            assert!(by_compact.len() * 2 <= text.len(), "{} bytes", by_compact.len());
            assert_eq!(inflate(&by_compact, text.len()).as_deref(), Some(text));
            assert_eq!(compact::inflate(&by_fast, text.len()).as_deref(), Some(text));
            assert_eq!(compact::inflate(&by_fast, text.len() - 1), None);
            assert_eq!(compact::inflate(&by_fast[..by_fast.len() - 1], text.len()), None);
        }
    }

    /// Texts that were compressed with another dictionary could not be read any more.
    #[test]
    fn the_dictionary_never_changes() {
        let digest: [u8; 32] = Sha256::digest(DICTIONARY).into();
        let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "f60ac698f9c2e689680fe909b0f6575d8ed6b66fe011af02993c56f586db2390");
    }
}
