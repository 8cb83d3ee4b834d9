//! The name of a message's deadline. It is a value of the recipient, and its key is the message's seq in
//! decimal.

use std::io::Write as _;

use super::{ValueKey, key::split};

/// The namespace of the deadlines of messages. It always keeps its expiries. Its notices can be taken
/// and acknowledged, and all other calls for values refuse it.
pub const DEADLINE_NAMESPACE: &str = "switchboard.unacknowledged";

/// The digits of the highest seq.
const SEQ_DIGITS_MAX: usize = 20;

impl ValueKey {
    pub(crate) fn of_deadline(recipient: &[u8], seq: u64) -> Self {
        let mut digits = [0; SEQ_DIGITS_MAX];
        let mut unused = &mut digits[..];
        write!(unused, "{seq}").expect("every seq fits");
        let len = SEQ_DIGITS_MAX - unused.len();
        let namespace = DEADLINE_NAMESPACE.as_bytes();
        let user_len = [recipient.len() as u8];
        Self::join(&[&user_len, recipient, &[namespace.len() as u8], namespace, &digits[..len]])
    }

    #[inline]
    pub(crate) fn is_deadline(name: &[u8]) -> bool {
        let (_, namespace, _) = split(name);
        namespace == DEADLINE_NAMESPACE.as_bytes() && !Self::is_reserved(name)
    }
}
