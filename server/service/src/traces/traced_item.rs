//! Decides which messages are traced.

use std::sync::atomic::{AtomicU64, Ordering};

/// The bits of a message id that decide whether it is traced: the last group of a UUID.
const SAMPLED_BITS: u128 = (1 << 48) - 1;

/// 2^64 divided by the golden ratio. Multiplying by it spreads ids evenly, also if they are counted
/// up (Knuth, "The Art of Computer Programming", section 6.4).
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The version bits of a UUID. All are set in the id of a copy for the sender's other devices.
const VERSION_BITS: u128 = 0xf << 76;
const VERSION_7: u128 = 0x7 << 76;

/// How the body of a receipt begins: the tag and the length of its field `message_id`.
const RECEIPT_PREFIX: [u8; 2] = [0x0a, 16];

/// A message is traced if the hash of its id is below this value. So a process that traces fewer
/// messages traces a subset of those that the others trace.
static HASH_LIMIT: AtomicU64 = AtomicU64::new(0);

pub fn trace_one_in(messages: u32) {
    HASH_LIMIT.store(hash_limit(messages), Ordering::Relaxed);
}

fn hash_limit(one_in: u32) -> u64 {
    u64::MAX.checked_div(one_in.into()).unwrap_or(0)
}

/// Changes a new message id, so that every process traces the message unless its traces are off.
#[must_use]
pub fn always_traced_id(message_id: [u8; 16]) -> [u8; 16] {
    (u128::from_be_bytes(message_id) & !SAMPLED_BITS).to_be_bytes()
}

/// A message that is traced, or a receipt for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TracedItem {
    pub(super) trace_id: u128,
    pub(super) is_receipt: bool,
}

impl TracedItem {
    /// The item for the message with this id, or `None` if the message is not traced.
    #[inline]
    #[must_use]
    pub fn for_message(message_id: &[u8]) -> Option<Self> {
        let trace_id = trace_id(message_id, HASH_LIMIT.load(Ordering::Relaxed))?;
        Some(Self { trace_id, is_receipt: false })
    }

    /// Returns a receipt for the message with this id, if the message is traced.
    #[inline]
    #[must_use]
    pub fn for_receipt(message_id: &[u8]) -> Option<Self> {
        Self::for_message(message_id).map(|message| Self { is_receipt: true, ..message })
    }

    /// Returns an item for a mailbox, if it is traced. A receipt has an `id` of its own, and names
    /// its message in `body`.
    #[inline]
    #[must_use]
    pub fn in_mailbox(is_receipt: bool, id: &[u8], body: &[u8]) -> Option<Self> {
        if is_receipt { Self::for_receipt(confirmed_id(body)?) } else { Self::for_message(id) }
    }
}

#[inline]
fn trace_id(message_id: &[u8], hash_limit: u64) -> Option<u128> {
    let id = u128::from_be_bytes(message_id.try_into().ok()?);
    let hash = ((id & SAMPLED_BITS) as u64).wrapping_mul(SPREAD);
    // Zero is not a valid trace id.
    if hash >= hash_limit || id == 0 {
        return None;
    }
    let is_copy = id & VERSION_BITS == VERSION_BITS;
    Some(if is_copy { (id & !VERSION_BITS) | VERSION_7 } else { id })
}

/// Returns the id of the message that a receipt confirms. Decoding every receipt would cost more
/// than all the rest of tracing.
#[inline]
fn confirmed_id(receipt: &[u8]) -> Option<&[u8]> {
    receipt.strip_prefix(&RECEIPT_PREFIX)?.get(..16)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use switchboard_api::{device::v1::Receipt, own_copy};

    use super::*;

    const ID: u128 = 0x0198_c5a0_7c1e_7000_8000_0123_4567_89ab;

    fn is_traced(id: u128, one_in: u32) -> bool {
        trace_id(&id.to_be_bytes(), hash_limit(one_in)).is_some()
    }

    #[test]
    fn the_configured_share_of_counted_ids_is_traced() {
        for step in [1, 1_000, 1 << 20] {
            let ids = || (0..100_000).map(|number| ID + number * step);
            let count = |one_in| ids().filter(|id| is_traced(*id, one_in)).count();
            assert_eq!((count(0), count(1)), (0, 100_000));
            assert!((80..=120).contains(&count(1_000)), "{} with step {step}", count(1_000));
            assert!(ids().all(|id| !is_traced(id, 1_000) || is_traced(id, 7)), "a subset");
        }
    }

    #[test]
    fn a_chosen_id_is_traced_unless_traces_are_off() {
        let chosen = u128::from_be_bytes(always_traced_id(ID.to_be_bytes()));
        assert!(is_traced(chosen, u32::MAX) && !is_traced(ID, u32::MAX));
        assert!(!is_traced(chosen, 0));
    }

    #[test]
    fn a_message_and_its_copy_have_the_id_of_the_message_as_trace_id() {
        let copy = own_copy::id(&ID.to_be_bytes()).unwrap();
        assert_eq!(trace_id(&ID.to_be_bytes(), u64::MAX), Some(ID));
        assert_eq!(trace_id(&copy, u64::MAX), Some(ID));
    }

    #[test]
    fn invalid_ids_are_not_traced() {
        for id in [&[][..], &[1; 15], &[1; 17], &[0; 16]] {
            assert_eq!(trace_id(id, u64::MAX), None);
        }
    }

    #[test]
    fn the_body_of_a_receipt_names_its_message() {
        let id = ID.to_be_bytes();
        let receipt =
            Receipt { message_id: id.to_vec().into(), by_user: "bob".into(), ..Receipt::default() };
        let body = receipt.encode_to_vec();
        assert_eq!(confirmed_id(&body), Some(&id[..]));
        assert_eq!(confirmed_id(&body[..17]), None);
        assert_eq!(confirmed_id(&body[1..]), None);
    }
}
