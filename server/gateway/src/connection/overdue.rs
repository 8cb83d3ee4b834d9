//! Closes the connections of devices that no longer send anything, or whose login token has
//! expired.

use std::{sync::Arc, time::Duration};

use switchboard_api::device::v1::error::Code;
use tokio::time::sleep;

use super::{close_reason::CloseReason, event::ConnectionEvent, table::ConnectionTable};
use crate::{clock::unix_ms, limits::IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE, tokens::has_expired};

/// Checks all connections ten times in each keepalive interval; never returns.
///
/// One task checks all connections, because an idle connection with its own timer would use 10 %
/// more memory.
pub(crate) async fn close_overdue_connections(table: Arc<ConnectionTable>, keepalive: Duration) {
    let timeout = keepalive * IDLE_TIMEOUT_IN_TENTHS_OF_KEEPALIVE / 10;
    loop {
        sleep(keepalive / 10).await;
        let (now, unix_ms) = (table.coarse_now(), unix_ms());
        table.for_each(|connection| {
            if connection.idle_time(now) >= timeout {
                connection.send_event(ConnectionEvent::Close(CloseReason::DeviceGone));
            } else if has_expired(connection.token_expires_at_s(), unix_ms) {
                let message = "the login token has expired: renew it in time, or log in again";
                let reason = CloseReason::error(Code::ExpiredToken, message, Duration::ZERO);
                connection.send_event(ConnectionEvent::Close(reason));
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::DeviceRef;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_when_its_token_has_expired() {
        let table = Arc::new(ConnectionTable::default());
        let [expired, unlimited] = [1, 0].map(|expires_at_s| {
            let connection = table.register(&DeviceRef::default(), 1);
            connection.set_token_expires_at_s(expires_at_s);
            connection
        });
        tokio::spawn(close_overdue_connections(table, Duration::from_secs(30)));
        expired.changed().await;
        let event = expired.take_events().events.pop_front().unwrap();
        let Err(CloseReason::Error(error)) = event.into_input(0) else { panic!("not closed") };
        assert_eq!(error.code(), Code::ExpiredToken);
        assert!(unlimited.take_events().events.is_empty());
    }
}
