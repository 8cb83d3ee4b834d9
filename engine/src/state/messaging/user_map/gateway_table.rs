//! Interns gateway incarnations as short, reference-counted *gateway numbers*.
//!
//! A slot stores a number of 20 bits instead of a gateway id and an incarnation, which take 12
//! bytes. A number without sessions is reused for another incarnation. A reader that has just read
//! this number from a slot may then find the wrong incarnation. But the version of the slot's table
//! has changed as well (see `seqlock`), so the reader tries again.

use std::{
    collections::HashMap,
    io,
    sync::atomic::{AtomicU64, Ordering, Ordering::Relaxed, fence},
};

use foldhash::fast::FixedState;
use parking_lot::Mutex;

use super::{mapped_words::MappedWords, slot::GATEWAY_BITS};
use crate::limits::SESSION_GATEWAYS_MAX;

const _: () = assert!(SESSION_GATEWAYS_MAX <= 1 << GATEWAY_BITS);

/// A gateway id and an incarnation.
pub(super) type GatewayIncarnation = (u32, u64);

/// The gateway incarnations of all sessions in a map.
#[derive(Debug)]
pub(super) struct GatewayTable {
    /// Gateway id and incarnation for each number. Readers access it without a lock.
    words: MappedWords,
    /// Locked by writers when a session begins or ends.
    numbers: Mutex<GatewayNumbers>,
}

#[derive(Debug, Default)]
struct GatewayNumbers {
    by_incarnation: HashMap<GatewayIncarnation, u32, FixedState>,
    /// Number of sessions by gateway number.
    sessions: Vec<u32>,
    /// Gateway numbers without a session.
    free: Vec<u32>,
}

impl GatewayTable {
    pub(super) fn new() -> io::Result<Self> {
        let words = MappedWords::new(2 * SESSION_GATEWAYS_MAX)?;
        Ok(Self { words, numbers: Mutex::default() })
    }

    /// The incarnation with this number. A reader without a lock may use the result only if the
    /// version of the slot's table has not changed.
    #[inline]
    pub(super) fn get(&self, number: u32) -> Option<GatewayIncarnation> {
        let at = 2 * number as usize;
        let [gateway, incarnation] = self.words.words().get(at..)?.first_chunk::<2>()?;
        Some((gateway.load(Relaxed) as u32, incarnation.load(Relaxed)))
    }

    /// Returns the gateway number for `incarnation`, and increments its session count. Returns
    /// `None` if the table is full.
    pub(super) fn acquire(&self, incarnation: GatewayIncarnation) -> Option<u32> {
        let numbers = &mut *self.numbers.lock();
        if let Some(number) = numbers.by_incarnation.get(&incarnation) {
            numbers.sessions[*number as usize] += 1;
            return Some(*number);
        }
        let number = match numbers.free.pop() {
            Some(number) => number,
            None if numbers.sessions.len() < SESSION_GATEWAYS_MAX => {
                numbers.sessions.push(0);
                u32::try_from(numbers.sessions.len() - 1).ok()?
            }
            None => return None,
        };
        numbers.sessions[number as usize] = 1;
        numbers.by_incarnation.insert(incarnation, number);
        // The number may have been used before, which requires this fence: see "Reusing memory" in
        // `seqlock`.
        fence(Ordering::Release);
        let words: &[AtomicU64] = &self.words.words()[2 * number as usize..];
        words[0].store(u64::from(incarnation.0), Relaxed);
        words[1].store(incarnation.1, Relaxed);
        Some(number)
    }

    /// Adds `sessions` to the session count of `number`, which must already be in use.
    pub(super) fn add_sessions(&self, number: u32, sessions: u32) {
        if let Some(count) = self.numbers.lock().sessions.get_mut(number as usize) {
            *count += sessions;
        }
    }

    /// Decrements the session count of `number`, and frees the number when the count reaches 0.
    pub(super) fn release(&self, number: u32) {
        let Some(incarnation) = self.get(number) else { return };
        let numbers = &mut *self.numbers.lock();
        let sessions = &mut numbers.sessions[number as usize];
        *sessions -= 1;
        if *sessions == 0 {
            numbers.by_incarnation.remove(&incarnation);
            numbers.free.push(number);
        }
    }

    /// The incarnations that have sessions, in no defined order.
    pub(super) fn list(&self) -> Vec<GatewayIncarnation> {
        self.numbers.lock().by_incarnation.keys().copied().collect()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.numbers.lock().by_incarnation.is_empty()
    }

    pub(super) fn discard(&self) {
        self.words.discard();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incarnation_keeps_its_number_while_a_session_has_it() {
        let gateways = GatewayTable::new().expect("memory");
        let (first, second) = (gateways.acquire((1, 5)), gateways.acquire((1, 6)));
        assert_ne!(first, second);
        let first = first.expect("a number");
        assert_eq!((gateways.acquire((1, 5)), gateways.get(first)), (Some(first), Some((1, 5))));
        gateways.release(first);
        assert_eq!(gateways.acquire((9, 9)), Some(2), "number 0 is still in use");
        gateways.release(first);
        assert_eq!(gateways.acquire((7, 7)), Some(first));
        assert_eq!(gateways.get(first), Some((7, 7)));
    }
}
