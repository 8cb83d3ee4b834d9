//! Repeating a request: exponential backoff with jitter, ids that make the repetition safe, and the
//! failures after which even a write without an id can be repeated.

use std::{error::Error, iter::successors, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tonic::{ConnectError, Status};

/// The waits between attempts. Each wait is twice as long as the previous one, up to a maximum. A
/// random part of up to half is then subtracted, so that clients that failed at the same time do
/// not all retry at the same time.
///
/// ```
/// use std::time::Duration;
/// use switchboard_transport::Backoff;
///
/// let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
/// let wait = backoff.next();
/// assert!(wait >= Duration::from_millis(10) && wait <= Duration::from_millis(20));
/// ```
#[derive(Debug, Clone)]
pub struct Backoff {
    base: Duration,
    max: Duration,
    attempt: u32,
}

impl Backoff {
    /// `base` is the first wait before jitter, and `max` is the longest wait.
    #[must_use]
    pub const fn new(base: Duration, max: Duration) -> Self {
        Self { base, max, attempt: 0 }
    }

    /// Returns the delay before the next attempt, and advances the backoff.
    #[allow(clippy::should_implement_trait, reason = "an endless series, not an iterator")]
    pub fn next(&mut self) -> Duration {
        self.next_with_jitter(rand::random_range(0.5..=1.0))
    }

    /// Like `next`, but returns at least `minimum`, the retry delay that a server asked for.
    pub fn next_at_least(&mut self, minimum: Duration) -> Duration {
        self.next().max(minimum)
    }

    /// Like `next`, but the caller supplies the random factor `jitter`, from 0.5 to 1.
    pub fn next_with_jitter(&mut self, jitter: f64) -> Duration {
        let whole = self.base.saturating_mul(1 << self.attempt.min(20)).min(self.max);
        self.attempt = self.attempt.saturating_add(1);
        whole.mul_f64(jitter)
    }

    /// Resets the delay to `base`. Call this after a success.
    pub fn reset(&mut self) {
        self.attempt = 0;
    }
}

/// A random `request_id`, which all attempts of one changing call share.
#[must_use]
pub fn new_request_id() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 16]>())
}

/// Like [`new_request_id`], for the calls of operators. Their ids are numbers above 0.
#[must_use]
pub fn new_request_number() -> u64 {
    rand::random_range(1..=u64::MAX)
}

/// Lends an id to each request in flight. A returned id is lent again with a higher sequence number,
/// so a server has to remember only as many ids as there were concurrent requests.
#[derive(Debug, Default)]
pub struct RequestIdPool(Mutex<Vec<(u128, u64)>>);

/// The id of a request in flight. The id goes back to its pool when this is dropped.
#[derive(Debug)]
pub struct PooledRequestId<'a> {
    /// Random, so the items of a request can use the numbers that follow it.
    pub id: u128,
    /// Higher than at each earlier use of `id`.
    pub sequence: u64,
    pool: &'a RequestIdPool,
}

impl RequestIdPool {
    /// Returns an id that no other request has.
    pub fn take(&self) -> PooledRequestId<'_> {
        let (id, sequence) = self.0.lock().pop().unwrap_or_else(|| (rand::random(), 0));
        PooledRequestId { id, sequence, pool: self }
    }
}

impl Drop for PooledRequestId<'_> {
    fn drop(&mut self) {
        self.pool.0.lock().push((self.id, self.sequence + 1));
    }
}

/// True if there was no connection, or if the server closed it before it took the call.
///
/// A server that stops or is out of service sends HTTP/2's GOAWAY. Most gRPC libraries then repeat the
/// calls that it has not taken, but tonic reports them as `CANCELLED` or `INTERNAL`.
#[must_use]
pub fn was_never_sent(status: &Status) -> bool {
    successors(status.source(), |&error| error.source()).any(precedes_the_call)
}

fn precedes_the_call(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        // The request was still in hyper's queue.
        return error.is_canceled();
    }
    if let Some(error) = error.downcast_ref::<h2::Error>() {
        // h2 gives this error only to streams above the last one that the GOAWAY names.
        let is_graceful = error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
        return is_graceful && error.is_remote();
    }
    error.is::<ConnectError>()
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2::handshake;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tonic::{body::Body, codegen::http::Request};

    use super::*;

    #[test]
    fn waits_double_up_to_the_maximum_and_start_over_after_a_success() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(10), ms(50));
        let waits: Vec<_> = (0..5).map(|_| backoff.next_with_jitter(1.0)).collect();
        assert_eq!(waits, [ms(10), ms(20), ms(40), ms(50), ms(50)]);
        backoff.reset();
        assert_eq!(backoff.next_with_jitter(0.5), ms(5));
        backoff.attempt = u32::MAX;
        assert_eq!(backoff.next_with_jitter(1.0), ms(50));
    }

    #[test]
    fn jitter_stays_within_the_upper_half() {
        let mut backoff = Backoff::new(Duration::from_millis(8), Duration::from_millis(8));
        for _ in 0..1000 {
            let wait = backoff.next();
            assert!(wait >= Duration::from_millis(4) && wait <= Duration::from_millis(8));
        }
    }

    #[test]
    fn waits_grow_within_bounds_and_respect_the_minimum() {
        let base = Duration::from_millis(10);
        let max = Duration::from_secs(1);
        let mut backoff = Backoff::new(base, max);
        for attempt in 0..40 {
            let wait = backoff.next_at_least(Duration::ZERO);
            let whole = base.saturating_mul(1 << attempt.min(16)).min(max);
            assert!(wait <= whole && wait >= whole / 2);
        }
        assert_eq!(backoff.next_at_least(Duration::from_secs(7)), Duration::from_secs(7));
        backoff.reset();
        assert!(backoff.next_at_least(Duration::ZERO) <= base);
    }

    #[test]
    fn clients_that_fail_together_spread_out() {
        const CLIENTS: usize = 20_000;
        let mut random = StdRng::seed_from_u64(24);
        // For each client, its backoff and the time of its last attempt.
        let mut clients: Vec<(Backoff, Duration)> = (0..CLIENTS)
            .map(|_| {
                let backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(10));
                (backoff, Duration::ZERO)
            })
            .collect();
        // For each attempt, the highest number of clients that retry within the same 50 ms.
        let mut busiest = Vec::new();
        for _ in 0..8 {
            let mut arrivals = std::collections::BTreeMap::<u128, usize>::new();
            for (backoff, at) in &mut clients {
                *at += backoff.next_with_jitter(random.random_range(0.5..=1.0));
                *arrivals.entry(at.as_millis() / 50).or_default() += 1;
            }
            busiest.push(arrivals.values().max().copied().unwrap_or(0));
        }
        // Each wait is twice as long as the previous one, so the retries spread over more and more
        // time.
        assert!(busiest[7] < CLIENTS / 40, "{busiest:?}");
        assert!(busiest[1..].windows(2).all(|pair| pair[1] < pair[0]), "{busiest:?}");
    }

    const PREFACE_BYTES: usize = 24;
    const HEADERS: u8 = 1;
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    fn build_request() -> Request<Body> {
        Request::post("http://store/call").body(Body::empty()).unwrap()
    }

    async fn read_until_headers(socket: &mut DuplexStream) {
        socket.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let mut head = [0; 9];
        while head[3] != HEADERS {
            socket.read_exact(&mut head).await.unwrap();
            let length = usize::from(u16::from_be_bytes([head[1], head[2]]));
            socket.read_exact(&mut vec![0; length]).await.unwrap();
        }
    }

    /// The status of a call on stream 1, whose server sends a GOAWAY and no response.
    async fn call_until_go_away(last_stream: u8) -> Status {
        let (client, mut server) = duplex(1 << 16);
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        tokio::spawn(connection);
        let response = sender.send_request(build_request());
        read_until_headers(&mut server).await;
        let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
        server.write_all(&EMPTY_SETTINGS).await.unwrap();
        server.write_all(&go_away).await.unwrap();
        server.shutdown().await.unwrap();
        Status::from_error(response.await.unwrap_err().into())
    }

    #[tokio::test]
    async fn a_call_that_meets_a_go_away_was_sent_only_if_the_server_has_taken_it() {
        assert!(was_never_sent(&call_until_go_away(0).await));
        assert!(!was_never_sent(&call_until_go_away(1).await));
    }

    #[tokio::test]
    async fn a_call_that_is_queued_when_its_connection_ends_was_never_sent() {
        let (client, _server) = duplex(1 << 16);
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        let response = sender.send_request(build_request());
        drop(connection);
        assert!(was_never_sent(&Status::from_error(response.await.unwrap_err().into())));
    }

    #[test]
    fn a_status_from_the_server_may_follow_an_effect() {
        assert!(!was_never_sent(&Status::cancelled("operation was canceled")));
    }
}
