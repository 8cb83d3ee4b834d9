//! Hides the exact length of an encoded `Content`.
//!
//! Lengths are rounded up so that at most 12 % is added and that few different lengths remain: the
//! "Padmé" scheme of Nikitin et al., "Reducing Metadata Leakage from Encrypted Files and
//! Communication with PURBs", 2019. All short messages get the same length.

use crate::limits::PADDED_BYTES_MIN;

/// Marks the end of the content. Zeros follow.
const END: u8 = 0x80;

/// The length that `len` bytes are padded to.
fn padded_len(len: usize) -> usize {
    let len = len.max(PADDED_BYTES_MIN);
    let exponent = len.ilog2();
    // The lowest bits of the length become zero: the longer the content, the more bits.
    let zeroed_bits = exponent - (exponent.ilog2() + 1);
    len.next_multiple_of(1 << zeroed_bits)
}

pub(crate) fn pad(mut content: Vec<u8>) -> Vec<u8> {
    content.push(END);
    content.resize(padded_len(content.len()), 0);
    content
}

/// Removes the padding. Returns `None` if the bytes have no padding.
pub(crate) fn unpad(mut padded: Vec<u8>) -> Option<Vec<u8>> {
    let end = padded.iter().rposition(|byte| *byte != 0)?;
    if padded[end] != END {
        return None;
    }
    padded.truncate(end);
    Some(padded)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn few_lengths_remain_and_little_is_added() {
        assert_eq!(pad(Vec::new()).len(), 64);
        assert_eq!(pad(vec![1; 63]).len(), 64);
        assert_eq!(pad(vec![1; 64]).len(), 72);
        let lengths: std::collections::BTreeSet<usize> = (1..65_536).map(padded_len).collect();
        assert!(lengths.len() < 200, "{}", lengths.len());
        for len in PADDED_BYTES_MIN..65_536 {
            assert!(padded_len(len) * 100 <= len * 113, "{len}");
        }
    }

    #[test]
    fn bytes_without_padding_are_refused() {
        assert_eq!(unpad(vec![]), None);
        assert_eq!(unpad(vec![0; 64]), None);
        assert_eq!(unpad(vec![1, 0, 0]), None);
    }

    proptest! {
        #[test]
        fn padding_can_be_removed(content in proptest::collection::vec(any::<u8>(), 0..2_000)) {
            prop_assert_eq!(unpad(pad(content.clone())), Some(content));
        }
    }
}
