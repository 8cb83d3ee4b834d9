//! Orders the failures and retries of a message.
//!
//! A device hears of them in copies, repeats, withdrawals, heads and the history. These arrive in any
//! order, also from devices that are out of date. So each names its attempt, and the latest wins:
//!
//! ```text
//!  sent, 0 retries  <  failed, 0 retries  <  sent, 1 retry  <  failed, 1 retry  <  …  <  delivered
//! ```

use super::{LocalMessage, MessageState};
use crate::encryption::Stamp;

/// See the module documentation. The default is a first attempt that has not failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SendAttempt {
    pub(crate) retries: u32,
    /// Why the attempt has failed, if it has.
    pub(crate) refusal: Option<String>,
}

impl SendAttempt {
    pub(crate) fn new(stamp: Option<&Stamp>, refusal: Option<String>) -> Self {
        Self { retries: stamp.map_or(0, |stamp| stamp.retries), refusal }
    }

    /// A retry that still waits does not count, because it may never leave its device.
    pub(crate) fn last_of(message: &LocalMessage, stamp: Option<&Stamp>) -> Self {
        let attempt = Self::new(stamp, message.refusal.clone());
        match attempt.retries.checked_sub(1).filter(|_| message.state == MessageState::Waiting) {
            Some(retries) => Self { retries, refusal: Some("it waits to be sent again".into()) },
            None => attempt,
        }
    }

    pub(crate) fn is_failure_or_retry(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn is_later_than(&self, other: &Self) -> bool {
        (self.retries, self.refusal.is_some()) > (other.retries, other.refusal.is_some())
    }
}
