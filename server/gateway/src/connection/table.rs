//! The connections of a gateway, by id.
//!
//! A connection is added before its claim, so that the first push after the claim finds it. It is
//! removed when its task ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use foldhash::HashMap;
use parking_lot::Mutex;
use switchboard_api::{
    device::v1::{error::Code, redirect::Reason},
    v1::DeviceRef,
};
use tokio::time::sleep;

use super::{
    close_reason::CloseReason,
    handle::{CoarseInstant, ConnectionHandle},
    pending_events::ConnectionEvent,
};
use crate::{
    clock::{now, unix_ms},
    limits::IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE,
    tokens::has_expired,
};

/// The shortest period over which the reconnects of redirected devices are spread.
const RECONNECT_SPREAD_MIN: Duration = Duration::from_millis(500);

/// The assumed login capacity of the other gateways, per second. Used when many devices are
/// redirected.
const RECONNECTS_PER_SECOND: u64 = 2_000;

/// The table is divided into stripes with a lock each, so that connections rarely wait for each
/// other.
const TABLE_STRIPES: usize = 64;

#[derive(Debug)]
pub(crate) struct ConnectionTable {
    stripes: Vec<Mutex<HashMap<u64, Arc<ConnectionHandle>>>>,
    next_id: AtomicU64,
    created_at: Instant,
}

impl Default for ConnectionTable {
    fn default() -> Self {
        let stripes = (0..TABLE_STRIPES).map(|_| Mutex::default()).collect();
        Self { stripes, next_id: AtomicU64::new(1), created_at: now() }
    }
}

impl ConnectionTable {
    /// Returns an unused connection id. Later calls return higher ids.
    pub(crate) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds a connection under a new id.
    #[cfg(test)]
    pub(crate) fn register(&self, device: &DeviceRef, incarnation: u64) -> Arc<ConnectionHandle> {
        self.insert(self.new_id(), device, incarnation)
    }

    /// Adds a connection under an `id` from [`Self::new_id`].
    pub(crate) fn insert(
        &self,
        id: u64,
        device: &DeviceRef,
        incarnation: u64,
    ) -> Arc<ConnectionHandle> {
        let now = self.coarse_now();
        let connection = Arc::new(ConnectionHandle::new(id, device, incarnation, now));
        self.stripe(id).lock().insert(id, connection.clone());
        connection
    }

    pub(crate) fn remove(&self, connection_id: u64) {
        let mut stripe = self.stripe(connection_id).lock();
        if let Some(connection) = stripe.remove(&connection_id) {
            connection.mark_ended();
        }
        if stripe.capacity() > 1_024 && stripe.len() < stripe.capacity() / 4 {
            stripe.shrink_to_fit();
        }
    }

    pub(crate) fn get(&self, connection_id: u64) -> Option<Arc<ConnectionHandle>> {
        self.stripe(connection_id).lock().get(&connection_id).cloned()
    }

    pub(crate) fn finder(&self) -> ConnectionFinder<'_> {
        ConnectionFinder { table: self, last: None }
    }

    pub(crate) fn coarse_now(&self) -> CoarseInstant {
        self.to_coarse(now())
    }

    pub(crate) fn to_coarse(&self, at: Instant) -> CoarseInstant {
        CoarseInstant::from_elapsed(at.saturating_duration_since(self.created_at))
    }

    pub(crate) fn len(&self) -> usize {
        self.stripes.iter().map(|stripe| stripe.lock().len()).sum()
    }

    /// Calls `each` for every connection. No lock is held during the calls.
    pub(crate) fn for_each(&self, mut each: impl FnMut(&Arc<ConnectionHandle>)) {
        for stripe in &self.stripes {
            let connections: Vec<Arc<ConnectionHandle>> = stripe.lock().values().cloned().collect();
            connections.iter().for_each(&mut each);
        }
    }

    /// Tells devices to reconnect if `is_selected` returns true for the incarnation that claimed
    /// their session. Each device gets a random delay of up to
    /// [`ConnectionTable::reconnect_spread_ms`].
    pub(crate) fn redirect_all(&self, reason: Reason, is_selected: impl Fn(u64) -> bool) {
        let spread_ms = self.reconnect_spread_ms();
        self.for_each(|connection| {
            if is_selected(connection.incarnation) {
                let retry_after_ms = rand::random_range(0..=spread_ms);
                connection.send_event(ConnectionEvent::redirect(reason, retry_after_ms));
            }
        });
    }

    /// Returns a random reconnect delay of up to [`ConnectionTable::reconnect_spread_ms`].
    pub(crate) fn random_retry_after_ms(&self) -> u64 {
        rand::random_range(0..=self.reconnect_spread_ms())
    }

    /// Returns the period over which the reconnects of all devices are spread, so that they do not
    /// overload the other gateways.
    fn reconnect_spread_ms(&self) -> u64 {
        let min = u64::try_from(RECONNECT_SPREAD_MIN.as_millis()).unwrap_or(0);
        (self.len() as u64).saturating_mul(1_000) / RECONNECTS_PER_SECOND + min
    }

    fn stripe(&self, connection_id: u64) -> &Mutex<HashMap<u64, Arc<ConnectionHandle>>> {
        let index = usize::try_from(connection_id % TABLE_STRIPES as u64).unwrap_or(0);
        &self.stripes[index]
    }
}

/// Finds the connections of a batch. Consecutive items for one connection share a look-up.
pub(crate) struct ConnectionFinder<'a> {
    table: &'a ConnectionTable,
    last: Option<Arc<ConnectionHandle>>,
}

impl ConnectionFinder<'_> {
    pub(crate) fn find(&mut self, connection_id: u64) -> Option<&ConnectionHandle> {
        if self.last.as_ref().is_none_or(|last| last.connection_id != connection_id) {
            self.last = self.table.get(connection_id);
        }
        self.last.as_deref()
    }
}

/// Closes the connections of devices that no longer send anything, or whose login token has
/// expired. Checks ten times in each keepalive interval, and never returns.
///
/// One task checks all connections, because an idle connection with its own timer would use 10 %
/// more memory.
pub(crate) async fn close_overdue_connections(table: Arc<ConnectionTable>, keepalive: Duration) {
    let timeout = keepalive * IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE / 10;
    loop {
        sleep(keepalive / 10).await;
        let now = table.coarse_now();
        let unix_ms = unix_ms();
        table.for_each(|connection| {
            if connection.idle_time(now) >= timeout {
                connection.send_event(ConnectionEvent::close(CloseReason::DeviceGone));
            } else if has_expired(connection.token_expires_at_s(), unix_ms) {
                let message = "the login token has expired: renew it in time, or log in again";
                let reason = CloseReason::error(Code::ExpiredToken, message, Duration::ZERO);
                connection.send_event(ConnectionEvent::close(reason));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_found_until_it_is_removed() {
        let table = ConnectionTable::default();
        let connection = table.register(&DeviceRef::default(), 1);
        assert!(table.get(connection.connection_id).is_some());
        table.remove(connection.connection_id);
        assert_eq!(table.len(), 0);
    }
    use switchboard_api::v1::DeviceRef;

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_when_its_token_has_expired() {
        let table = Arc::new(ConnectionTable::default());
        let [expired, unlimited] = [1, 0].map(|expires_at_s| {
            let connection = table.register(&DeviceRef::default(), 1);
            connection.set_token_expires_at_s(expires_at_s);
            connection
        });
        tokio::spawn(close_overdue_connections(table, Duration::from_secs(30)));
        sleep(Duration::from_secs(4)).await;
        let event = expired.take_events().events.remove(0);
        let Err(CloseReason::Error(error)) = event.into_input(0) else { panic!("not closed") };
        assert_eq!(error.code(), Code::ExpiredToken);
        assert!(unlimited.take_events().events.is_empty());
    }
}
