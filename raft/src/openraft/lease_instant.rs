//! The clock of openraft, and of every promise that a replica is recent.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use switchboard_engine::internal::suspended_time;
use tokio::time::Instant;

/// Tokio's clock, plus the time for which the machine has been suspended. So a leader that wakes up
/// knows that its lease has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseInstant(Instant);

impl LeaseInstant {
    pub(crate) fn now() -> Self {
        let now = Instant::now();
        Self(now + suspended_time(now.into_std()))
    }

    pub(crate) fn elapsed(&self) -> Duration {
        Self::now() - *self
    }

    /// The time until this instant, or zero if it has passed.
    pub(super) fn remaining(self) -> Duration {
        self - Self::now()
    }
}

impl openraft::Instant for LeaseInstant {
    fn now() -> Self {
        Self::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for LeaseInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for LeaseInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for LeaseInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for LeaseInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for LeaseInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}
