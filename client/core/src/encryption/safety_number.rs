//! The number that two users compare, to check that the server has not replaced their keys.

use std::fmt;

use sha2::{Digest, Sha512};
use vodozemac::Ed25519PublicKey;

/// Repetitions of the hash. They make it expensive to search for a key with a similar number.
const ITERATIONS: u32 = 5_200;
const GROUPS_PER_USER: usize = 6;

/// Sixty digits that depend on the keys of two users. The users compare the digits in person or by
/// phone. The digits differ if the server has given one of the users a wrong key.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SafetyNumber([[u32; GROUPS_PER_USER]; 2]);

impl SafetyNumber {
    /// Calculates the number for two users, in either order.
    #[must_use]
    pub fn new(one: (&[u8], &Ed25519PublicKey), other: (&[u8], &Ed25519PublicKey)) -> Self {
        let one = compute_digit_groups(one);
        let other = compute_digit_groups(other);
        Self(if one <= other { [one, other] } else { [other, one] })
    }
}

/// Twelve groups of five digits.
impl fmt::Display for SafetyNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups = self.0.iter().flatten().map(|group| format!("{group:05}"));
        f.write_str(&groups.collect::<Vec<_>>().join(" "))
    }
}

/// Six groups of five digits for one user.
fn compute_digit_groups((user, key): (&[u8], &Ed25519PublicKey)) -> [u32; GROUPS_PER_USER] {
    let first = [&b"switchboard safety number 1"[..], key.as_bytes(), user].concat();
    let mut digest = Sha512::digest(&first);
    for _ in 1..ITERATIONS {
        digest = Sha512::new().chain_update(digest).chain_update(key.as_bytes()).finalize();
    }
    let mut groups = [0; GROUPS_PER_USER];
    for (group, bytes) in groups.iter_mut().zip(digest.chunks_exact(5)) {
        let number = bytes.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
        *group = (number % 100_000) as u32;
    }
    groups
}
