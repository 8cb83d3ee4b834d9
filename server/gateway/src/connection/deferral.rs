//! Lets the events of a frequent sender share one turn while the store is congested.
//!
//! Each turn costs a read and a write of the socket. Under overload, sends wait for the store
//! anyway. If their results wait too, fewer turns carry more frames, and the queues get shorter.

use std::time::{Duration, Instant};

use crate::limits::{
    CONGESTED_DELAY_MIN, DEFERRAL_FACTOR, DEFERRAL_MAX, DEFERRED_PUSHES_DELAY_MIN,
};

/// Which events do not wake a connection. Each level includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum DeferredEvents {
    #[default]
    None,
    /// The results of sends and acknowledgements, direct receipts, and their answers.
    Confirmations,
    /// Also pushes. The frames of the device wait too.
    Pushes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deferral {
    pub(crate) events: DeferredEvents,
    /// The connection takes its next turn after this time at the latest.
    pub(crate) duration: Duration,
}

impl Deferral {
    pub(crate) fn ends_at(self, now: Instant) -> Option<Instant> {
        (self.events != DeferredEvents::None).then(|| now + self.duration)
    }

    /// Chooses the deferral for a Route stream whose sends take `delay` at the moment.
    pub(crate) fn for_route_delay(delay: Duration) -> Self {
        let excess = delay.saturating_sub(CONGESTED_DELAY_MIN);
        if excess.is_zero() {
            Self::default()
        } else if delay < DEFERRED_PUSHES_DELAY_MIN {
            let duration = DEFERRED_PUSHES_DELAY_MIN.min(excess * DEFERRAL_FACTOR);
            Self { events: DeferredEvents::Confirmations, duration }
        } else {
            let duration = DEFERRAL_MAX.min(delay * 3 / 4);
            Self { events: DeferredEvents::Pushes, duration }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_deferred_while_the_store_keeps_up() {
        assert_eq!(Deferral::for_route_delay(CONGESTED_DELAY_MIN), Deferral::default());
    }

    #[test]
    fn a_push_waits_for_less_than_its_send_has() {
        for delay in (0..2_000).map(Duration::from_millis) {
            let deferral = Deferral::for_route_delay(delay);
            assert!(deferral.events != DeferredEvents::Pushes || deferral.duration < delay);
        }
    }
}
