//! Admits a new connection, or gives it a spare slot while its port is full.

use std::{
    collections::{HashMap, VecDeque},
    future::pending,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::reasons;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::counts::{ConnectionSlot, PortCounts, PortRule, count_spare_slots};
use crate::{CertificateRole, limits::SPARE_SLOT_TIME_MAX};

/// After this time, a connection in a spare slot gives way to a newer one.
const SPARE_SLOT_TIME_MIN: Duration = Duration::from_millis(100);
/// How often a new connection looks for a free spare slot.
const SPARE_SLOT_CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The retry delay that a full port suggests.
const FULL_PORT_RETRY_AFTER: Duration = Duration::from_millis(100);

/// The limit of one port.
#[derive(Debug)]
pub struct PortLimit {
    counts: Arc<PortCounts>,
    /// The oldest first. The lock is held to take one.
    spare_slots: Mutex<VecDeque<Weak<SpareSlot>>>,
}

impl PortLimit {
    pub(super) fn new(rule: PortRule) -> Self {
        Self { counts: Arc::new(PortCounts::new(rule)), spare_slots: Mutex::default() }
    }

    pub(super) fn name(&self) -> &'static str {
        self.counts.rule.name
    }

    /// How many clients the port takes if the other ports leave it enough open files.
    #[must_use]
    pub fn connections_max(&self) -> usize {
        self.counts.clients_max()
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        self.counts.take_slot().is_none()
    }

    /// Raises the alarm, for a client that is refused or has lost an idle connection.
    pub fn note_full(&self) {
        self.counts.note_full();
    }

    pub(super) fn explain_alarm(&self) -> Option<String> {
        self.counts.explain_alarm()
    }

    /// Counts a new connection. If all spare slots are in use too, this waits until one is free or
    /// has lasted for `SPARE_SLOT_TIME_MIN`. So silent clients cannot keep a probe out.
    pub async fn admit(&self) -> Admission {
        loop {
            if let Some(slot) = self.counts.take_slot() {
                return Admission::Admitted(slot);
            }
            if let Some(spare) = self.take_spare_slot() {
                return Admission::Spare(spare);
            }
            sleep(SPARE_SLOT_CHECK_INTERVAL).await;
        }
    }

    fn take_spare_slot(&self) -> Option<Arc<SpareSlot>> {
        let mut slots = self.spare_slots.lock();
        slots.retain(|slot| slot.upgrade().is_some_and(|it| !it.is_admitted()));
        if slots.len() >= count_spare_slots() {
            if let Some(oldest) = slots.front().and_then(Weak::upgrade) {
                if oldest.taken_at.elapsed() < SPARE_SLOT_TIME_MIN {
                    return None;
                }
                oldest.displaced.cancel();
            }
            slots.pop_front();
        }
        let spare = Arc::new(SpareSlot::new(self.counts.clone()));
        slots.push_back(Arc::downgrade(&spare));
        Some(spare)
    }
}

/// How a port has taken a new connection.
#[derive(Debug)]
pub enum Admission {
    Admitted(ConnectionSlot),
    /// The port is full.
    Spare(Arc<SpareSlot>),
}

impl Admission {
    #[must_use]
    pub fn spare_slot(&self) -> Option<&Arc<SpareSlot>> {
        match self {
            Self::Admitted(_) => None,
            Self::Spare(spare) => Some(spare),
        }
    }

    /// Resolves when the connection has to be cut. It never resolves for an admitted one.
    pub async fn wait_for_dismissal(&self) {
        match self {
            Self::Admitted(_) => pending().await,
            Self::Spare(spare) => spare.wait_for_dismissal().await,
        }
    }
}

/// Keeps a connection to a full port open for long enough to answer it, or to admit it after all.
#[derive(Debug)]
pub struct SpareSlot {
    port: Arc<PortCounts>,
    taken_at: Instant,
    /// Cancelled if a newer connection needs this slot.
    displaced: CancellationToken,
    admitted: OnceLock<ConnectionSlot>,
}

impl SpareSlot {
    fn new(port: Arc<PortCounts>) -> Self {
        let displaced = CancellationToken::new();
        Self { port, taken_at: Instant::now(), displaced, admitted: OnceLock::new() }
    }

    fn is_admitted(&self) -> bool {
        self.admitted.get().is_some()
    }

    /// Admits the connection if the port has room again, or if the reserve of `role` has.
    pub fn try_admit_as(&self, role: CertificateRole) -> bool {
        if !self.is_admitted()
            && let Some(slot) = self.port.take_slot_for(role)
        {
            // Of two calls that get here together, one gives its slot back.
            drop(self.admitted.set(slot));
        }
        self.is_admitted()
    }

    /// Raises the alarm, and returns what the client is told.
    pub fn refuse(&self) -> Status {
        self.port.note_full();
        let name = self.port.rule.name;
        let message = format!(
            "the {name} port of this server has too many connections: use a connection for many \
             calls, or try another server"
        );
        let mut details = ErrorDetails::with_error_info(
            reasons::TOO_MANY_CONNECTIONS,
            "switchboard",
            HashMap::new(),
        );
        details.set_retry_info(Some(FULL_PORT_RETRY_AFTER));
        Status::with_error_details(Code::Unavailable, message, details)
    }

    /// Resolves when the connection has to be cut, unless it has been admitted by then.
    pub async fn wait_for_dismissal(&self) {
        let _ = timeout_at(self.taken_at + SPARE_SLOT_TIME_MAX, self.displaced.cancelled()).await;
        if self.is_admitted() {
            pending().await
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::limits::{CONNECTIONS_ALARM_TIME, ROLE_RESERVE_MIN};

    fn port_for_one_client() -> PortLimit {
        PortLimit::new(PortRule { connections_max: 1, ..PortRule::GRPC })
    }

    async fn take_spare(port: &PortLimit) -> Arc<SpareSlot> {
        port.admit().await.spare_slot().expect("the port is full").clone()
    }

    #[tokio::test(start_paused = true)]
    async fn a_leak_of_one_role_leaves_room_for_the_others() {
        let port = port_for_one_client();
        let client = port.admit().await;
        let mut open = Vec::new();
        for (role, expected) in [
            (CertificateRole::Application, 0),
            (CertificateRole::Gateway, ROLE_RESERVE_MIN),
            (CertificateRole::Chat, ROLE_RESERVE_MIN),
            (CertificateRole::Operator, ROLE_RESERVE_MIN),
            (CertificateRole::Node, 2 * ROLE_RESERVE_MIN),
        ] {
            let before = open.len();
            for _ in 0..2 * ROLE_RESERVE_MIN {
                let spare = take_spare(&port).await;
                if spare.try_admit_as(role) {
                    open.push(spare);
                }
            }
            assert_eq!(open.len() - before, expected, "{role}");
        }
        let waiting = take_spare(&port).await;
        drop(client);
        assert!(waiting.try_admit_as(CertificateRole::Application));
        sleep(2 * SPARE_SLOT_TIME_MAX).await;
        assert!(waiting.wait_for_dismissal().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_silent_connection_gives_way_and_none_stays() {
        let port = port_for_one_client();
        let _client = port.admit().await;
        let mut silent = Vec::new();
        for _ in 0..count_spare_slots() {
            silent.push(take_spare(&port).await);
        }
        assert!(port.admit().now_or_never().is_none(), "each gets time for its request");
        let probe = take_spare(&port).await;
        assert!(silent[0].wait_for_dismissal().now_or_never().is_some());
        assert!(silent[1].wait_for_dismissal().now_or_never().is_none());
        probe.wait_for_dismissal().await;
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_refusal_raises_the_alarm_and_it_ends_by_itself() {
        let port = port_for_one_client();
        let _client = port.admit().await;
        let spare = take_spare(&port).await;
        assert_eq!(port.explain_alarm(), None);
        assert_eq!(spare.refuse().code(), Code::Unavailable);
        assert!(port.explain_alarm().unwrap().starts_with("the gRPC port has reached its 1 "));
        sleep(CONNECTIONS_ALARM_TIME).await;
        assert_eq!(port.explain_alarm(), None);
    }
}
