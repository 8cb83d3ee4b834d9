//! A connection for many concurrent calls.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::runtime::Handle;
use tonic::transport::Channel;

use crate::{Endpoint, connector::ConnectFailure};

/// Connects at its first use, and again after a failure. A failed connect fails all calls that wait
/// for it, and [`was_never_sent`](crate::was_never_sent) is true for each.
///
/// A lazy [`Channel`] fails only the first of these calls, and connects again for the next. If packets
/// are dropped, the tenth call then waits for ten timeouts.
#[derive(Debug)]
pub struct SharedConnection {
    endpoint: Endpoint,
    /// The runtime of a caller may end before the other calls.
    runtime: Handle,
    current: ArcSwap<FallibleChannel>,
}

/// A channel that fails all calls after its first failed connect.
#[derive(Debug)]
struct FallibleChannel {
    channel: Channel,
    failure: ConnectFailure,
}

impl FallibleChannel {
    fn new(endpoint: &Endpoint) -> Self {
        let failure = ConnectFailure::default();
        Self { channel: endpoint.build_lazy_channel(Some(failure.clone())), failure }
    }
}

impl SharedConnection {
    /// The connection runs on the current runtime.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    #[must_use]
    pub fn new(endpoint: Endpoint) -> Self {
        let current = ArcSwap::from_pointee(FallibleChannel::new(&endpoint));
        Self { endpoint, runtime: Handle::current(), current }
    }

    /// The channel for one call. Do not keep it for later calls: it does not recover from a failed
    /// connect.
    #[must_use]
    pub fn channel(&self) -> Channel {
        let current = self.current.load();
        if current.failure.get().is_none() {
            return current.channel.clone();
        }
        let _entered = self.runtime.enter();
        // If another caller has replaced the channel meanwhile, both use that one.
        self.current.compare_and_swap(&current, Arc::new(FallibleChannel::new(&self.endpoint)));
        self.current.load().channel.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::{join_all, poll_fn};
    use tokio::time::Instant;
    use tonic::{
        Status,
        body::Body,
        codegen::{Service as _, http::Request},
    };

    use super::*;
    use crate::{Credentials, KeepAlive, PipeConnector, endpoint, was_never_sent};

    const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

    async fn call(mut channel: Channel) -> Status {
        poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let error = channel.call(Request::new(Body::empty())).await.unwrap_err();
        Status::from_error(error.into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_connect_fails_all_waiting_calls_as_not_sent_and_a_later_call_connects_again()
    {
        let (mut pipe, mut listener) = PipeConnector::with_listener();
        // A connect hangs while the listener's backlog is full.
        while listener.capacity() > 0 {
            pipe.call(Default::default()).await.unwrap();
        }
        let keep_alive = KeepAlive { interval: CONNECT_TIMEOUT, timeout: CONNECT_TIMEOUT };
        let endpoint = endpoint("node:1", CONNECT_TIMEOUT, keep_alive, &Credentials::default());
        let connection = SharedConnection::new(endpoint.unwrap().through_pipe(Some(pipe)));

        let started = Instant::now();
        let statuses = join_all((0..2_000).map(|_| call(connection.channel()))).await;
        assert!(statuses.iter().all(was_never_sent));
        assert_eq!(started.elapsed(), CONNECT_TIMEOUT);

        while listener.try_recv().is_ok() {}
        tokio::spawn(call(connection.channel()));
        assert!(listener.recv().await.is_some());
    }
}
