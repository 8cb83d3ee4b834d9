//! The seqs of direct receipts.
//!
//! A direct receipt goes from the connection of a message's recipient to the connection of its
//! sender, without being stored. Its seq is no position in a mailbox: positions have 63 bits, and
//! this seq has the 64th bit set.

/// The lowest seq of a direct receipt.
pub const DIRECT_SEQ_MIN: u64 = 1 << 63;

/// Whether `seq` belongs to a direct receipt. Such a seq is acknowledged only in `Ack.seqs`.
#[must_use]
pub const fn is_direct(seq: u64) -> bool {
    seq >= DIRECT_SEQ_MIN
}
