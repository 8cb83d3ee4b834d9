//! What subscribers have received from steps that publish their ids.
//!
//! A node learns late that it has missed a publication, and only then closes its subscribers. Until
//! then, they may get the publications of two leaders. So only a connection that stays open must have
//! all publications in order.

use std::collections::BTreeSet;

/// The publications that one connection has received.
#[derive(Debug, Default)]
pub struct SubscriberHistory {
    /// The ids of the steps, in the order of arrival.
    pub received: Vec<u64>,
    /// Steps with higher ids began after the connection's first publication had arrived. Only they
    /// are due: until a step has published, a lost leader closes no connection.
    pub due_after: Option<u64>,
    /// False if the connection has ended, or has not answered a `PING`.
    pub is_open: bool,
}

impl SubscriberHistory {
    /// `committed` has the ids of the publishing steps, in the order in which they took effect.
    ///
    /// # Errors
    /// Names a publication that is uncommitted, repeated, missing or out of order.
    pub fn check(&self, committed: &[u64]) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        for id in &self.received {
            if !committed.contains(id) {
                return Err(format!("publishes step {id}, which is not committed"));
            }
            if !seen.insert(*id) {
                return Err(format!("publishes step {id} twice"));
            }
        }
        let received = self.select_due(&self.received);
        for (index, id) in self.select_due(committed).iter().enumerate() {
            if !seen.contains(id) {
                return Err(format!("does not publish step {id} to {self:?}"));
            }
            if received.get(index) != Some(id) {
                return Err(format!("publishes step {id} after a later one to {self:?}"));
            }
        }
        Ok(())
    }

    /// The number of received publications that are checked for order and gaps.
    #[must_use]
    pub fn count_due(&self) -> usize {
        self.select_due(&self.received).len()
    }

    fn select_due(&self, ids: &[u64]) -> Vec<u64> {
        match self.due_after {
            Some(after) if self.is_open => ids.iter().copied().filter(|id| *id > after).collect(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps 1 and 2 are not due, and step 5 took effect before step 4.
    fn check(received: &[u64], is_open: bool) -> Result<(), String> {
        let history =
            SubscriberHistory { received: received.to_vec(), due_after: Some(3), is_open };
        history.check(&[1, 5, 2, 4, 6])
    }

    #[test]
    fn a_subscriber_may_miss_the_steps_that_began_before_it() {
        assert_eq!(check(&[1, 5, 2, 4, 6], true), Ok(()));
        assert_eq!(check(&[1, 5, 4, 6], true), Ok(()));
    }

    #[test]
    fn no_connection_may_get_an_uncommitted_or_repeated_publication() {
        for is_open in [true, false] {
            assert!(check(&[1, 5, 4, 6, 7], is_open).unwrap_err().contains("not committed"));
            assert!(check(&[1, 1, 5, 4, 6], is_open).unwrap_err().contains("twice"));
        }
    }

    #[test]
    fn a_gap_must_close_the_connection() {
        for received in [[1, 4, 6], [1, 5, 6], [1, 5, 4]] {
            assert!(check(&received, true).unwrap_err().contains("does not publish"));
            assert_eq!(check(&received, false), Ok(()));
        }
    }

    #[test]
    fn an_overtaken_publication_must_close_the_connection() {
        assert!(check(&[1, 4, 5, 6], true).unwrap_err().contains("step 5 after a later one"));
        assert_eq!(check(&[1, 4, 5, 6], false), Ok(()));
    }
}
