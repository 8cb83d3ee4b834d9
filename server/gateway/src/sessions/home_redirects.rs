//! Redirects devices to the cell that owns their user's shard. A device that does not accept
//! redirects stays here, and the store forwards its requests.

use std::{sync::Arc, time::Duration};

use switchboard_sdk::Client;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::{
    connection::{CloseReason, ConnectionEvent, ConnectionHandle, ConnectionTable},
    limits::{DRAIN_INTERVAL, HOME_REDIRECTS_PER_INTERVAL},
};

/// The delay before devices are redirected after a move, so that the gateways of the other cell
/// learn of the move first.
const HOME_REDIRECT_DELAY: Duration = Duration::from_secs(2);

/// `None` if the user belongs to this cell, or to one without URLs for devices.
pub(crate) fn find_redirect(client: &Client, user: &[u8]) -> Option<CloseReason> {
    client.other_cell_of(user).filter(|cell| !cell.device_urls.is_empty()).map(CloseReason::Home)
}

/// Redirects connected devices after each change of the other cells.
pub(crate) async fn run(client: Client, connections: Arc<ConnectionTable>) {
    let mut maps = client.watch_shard_map();
    let mut cells = Vec::new();
    loop {
        match maps.wait_for(|map| map.as_ref().is_some_and(|it| it.other_cells != cells)).await {
            Ok(map) => cells = map.iter().flat_map(|it| it.other_cells.clone()).collect(),
            Err(_) => return,
        }
        sleep(HOME_REDIRECT_DELAY).await;
        redirect_gradually(&connections, |user| find_redirect(&client, user)).await;
    }
}

async fn redirect_gradually(table: &ConnectionTable, find: impl Fn(&[u8]) -> Option<CloseReason>) {
    let redirect_for = |it: &ConnectionHandle| {
        let reason = find(it.user())?;
        if it.accepts_home_redirect() && !it.is_redirected() { Some(reason) } else { None }
    };
    let mut away = Vec::new();
    table.for_each(|it| away.extend(redirect_for(it).map(|_| it.connection_id)));
    let mut ticks = interval(DRAIN_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for batch in away.chunks(HOME_REDIRECTS_PER_INTERVAL) {
        ticks.tick().await;
        for connection in batch.iter().filter_map(|id| table.get(*id)) {
            // The shard may have moved again.
            if let Some(redirect) = redirect_for(&connection) {
                connection.send_event(ConnectionEvent::close(redirect));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::DeviceRef;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_devices_that_are_away_and_accept_it_are_redirected_and_not_all_at_once() {
        let table = ConnectionTable::default();
        for (user, accepts) in [("away", true), ("away", false), ("here", true)].repeat(220) {
            table
                .register(&DeviceRef { user: user.into(), device: 1 }, 1)
                .set_accepts_home_redirect(accepts);
        }
        let start = Instant::now();
        redirect_gradually(&table, |user| {
            (user == b"away").then(|| CloseReason::Home(Arc::default()))
        })
        .await;
        assert_eq!(start.elapsed().as_secs(), 1);
        table.for_each(|it| {
            assert_eq!(it.is_redirected(), it.user() == b"away" && it.accepts_home_redirect())
        });
    }
}
