//! Slows down the guessing of passwords, for each address of clients.
//!
//! Each wrong guess takes up some of its address's time. A later login from there gets its answer when
//! that time has passed, whether it is right or wrong. Otherwise a missing answer would be an answer.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    time::Duration,
};

use tokio::time::Instant;

use crate::limits::{
    GUESS_INTERVAL, GUESS_WAIT_MAX, GUESSES_WITHOUT_WAIT, GUESSING_ADDRESSES_MAX,
    REMEMBERED_GUESSES,
};

/// The SHA-256 hash of a password.
pub(super) type PasswordHash = [u8; 32];

struct AddressGuesses {
    /// The time up to which wrong guesses have taken up.
    busy_until: Instant,
    /// An application with an old password repeats one of these. That is no guessing, and must not hold
    /// up the others behind the same load balancer.
    last_wrong: Vec<PasswordHash>,
}

/// By address. The addresses for which there is no room share the entry `None`.
#[derive(Default)]
pub(super) struct GuessHistory(HashMap<Option<IpAddr>, AddressGuesses>);

impl GuessHistory {
    /// Returns how long the answer has to wait. `None` if there must be no answer.
    pub(super) fn admit(
        &mut self,
        address: IpAddr,
        guess: PasswordHash,
        is_right: bool,
        now: Instant,
    ) -> Option<Duration> {
        let key = self.choose_key(address, now);
        if is_right && !self.0.contains_key(&key) {
            return Some(Duration::ZERO);
        }
        let new = AddressGuesses { busy_until: now, last_wrong: Vec::new() };
        let guesses = self.0.entry(key).or_insert(new);
        if guesses.last_wrong.contains(&guess) {
            return Some(Duration::ZERO);
        }
        let taken_up = guesses.busy_until.saturating_duration_since(now);
        let wait = taken_up.saturating_sub(GUESS_INTERVAL * (GUESSES_WITHOUT_WAIT - 1));
        if wait > GUESS_WAIT_MAX {
            return None;
        }
        if !is_right {
            guesses.busy_until = now + taken_up + GUESS_INTERVAL;
            guesses.last_wrong.truncate(REMEMBERED_GUESSES - 1);
            guesses.last_wrong.insert(0, guess);
        }
        Some(wait)
    }

    fn choose_key(&mut self, address: IpAddr, now: Instant) -> Option<IpAddr> {
        let key = Some(match address.to_canonical() {
            // One machine may have all addresses of a /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        });
        if self.0.contains_key(&key) {
            return key;
        }
        if self.0.len() >= GUESSING_ADDRESSES_MAX {
            self.0.retain(|_, guesses| guesses.busy_until > now);
        }
        if self.0.len() < GUESSING_ADDRESSES_MAX { key } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    const RIGHT: PasswordHash = [255; 32];

    #[test]
    fn after_some_wrong_guesses_each_answer_waits_longer_and_then_there_is_none() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        let waits = Vec::from_iter((0..40).map(|n| history.admit(ADDRESS, [n; 32], false, now)));
        assert_eq!(waits[..10], [Some(Duration::ZERO); 10]);
        assert_eq!((waits[10], waits[29]), (Some(GUESS_INTERVAL), Some(GUESS_WAIT_MAX)));
        assert_eq!(waits[30..], [None; 10]);

        let neighbour = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 9, 9, 9, 9).into();
        assert_eq!(history.admit(neighbour, RIGHT, true, now), None);
        assert_eq!(history.admit([192, 0, 2, 1].into(), RIGHT, true, now), Some(Duration::ZERO));
        assert_eq!(history.admit(ADDRESS, RIGHT, true, now + GUESS_INTERVAL), Some(GUESS_WAIT_MAX));
        assert_eq!(
            history.admit(ADDRESS, RIGHT, true, now + 3 * GUESS_WAIT_MAX),
            Some(Duration::ZERO)
        );
    }

    #[test]
    fn an_application_that_repeats_an_old_password_holds_up_nobody() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        for _ in 0..1_000 {
            assert_eq!(history.admit(ADDRESS, [1; 32], false, now), Some(Duration::ZERO));
        }
        assert_eq!(history.admit(ADDRESS, RIGHT, true, now), Some(Duration::ZERO));
    }

    #[test]
    fn addresses_beyond_the_table_share_one_allowance() {
        let mut history = GuessHistory::default();
        let now = Instant::now();
        let guess = |n: u32| history.admit(n.to_be_bytes().into(), [n as u8; 32], false, now);
        let answered = (0..GUESSING_ADDRESSES_MAX as u32 + 100).filter_map(guess).count();
        assert_eq!(answered, GUESSING_ADDRESSES_MAX + 30);
        assert_eq!(history.0.len(), GUESSING_ADDRESSES_MAX + 1);
    }
}
