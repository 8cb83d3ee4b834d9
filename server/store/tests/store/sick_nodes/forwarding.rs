//! The connections on which a follower forwards the calls of its clients.

use std::net::SocketAddr;

use switchboard_api::v1::{ValueRef, ValueWrite};

use super::SickCluster;
use crate::{client_memory::read, retries::wait_until, values::write_at};

const PAGE_BYTES: usize = 100_000;

impl SickCluster {
    /// Returns the connection to the leader on which `call` has sent `key`.
    async fn find_connection(&self, key: &str, call: impl Future) -> Option<SocketAddr> {
        let mut frames = self.relays[0].frames.subscribe();
        call.await;
        let has_key = |frame: &[u8]| frame.windows(key.len()).any(|it| it == key.as_bytes());
        let mut sent = std::iter::from_fn(|| frames.try_recv().ok());
        sent.find(|(_, frame)| has_key(frame)).map(|(connection, _)| connection)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn small_calls_at_a_follower_do_not_queue_behind_large_values() {
    let cluster = SickCluster::start().await;
    let follower = cluster.store(1);
    let find_connections = async |key: &str, len| {
        let put = ValueWrite::put(ValueRef::new(key.to_owned()), vec![b'x'; len]);
        let of_write = cluster.find_connection(key, write_at(follower, put)).await?;
        let of_read = cluster.find_connection(key, read(&follower.channel, key)).await?;
        (of_write == of_read).then_some(of_read)
    };
    // The follower may still connect, or lack the page.
    wait_until("large values have a connection of their own", async || {
        let of_large = find_connections("large-page", PAGE_BYTES).await;
        let of_small = find_connections("small-session", 10).await;
        of_large.zip(of_small).is_some_and(|(of_large, of_small)| of_large != of_small)
    })
    .await;
    cluster.nodes.shutdown().await;
}
