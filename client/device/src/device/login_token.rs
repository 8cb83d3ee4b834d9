//! The login tokens of a device: where they come from, and when the next one is due.

use std::{
    fmt,
    future::pending,
    pin::Pin,
    sync::Arc,
    time::{Duration, Instant},
};

use rand::RngExt as _;
use switchboard_api::device::v1::{Renewed, Welcome};
use tokio::time::sleep_until;

use crate::limits::TOKEN_RETRY_MIN;

type TokenFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// Where the login tokens of a device come from.
#[derive(Clone)]
pub(super) enum TokenSource {
    Fixed(String),
    Callback(Arc<dyn Fn() -> TokenFuture + Send + Sync>),
}

impl TokenSource {
    pub(super) fn callback<F, T, E>(token: F) -> Self
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        Self::Callback(Arc::new(move || {
            let token = token();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        }))
    }

    /// Returns a token for a login.
    pub(super) async fn token(&self) -> Result<String, String> {
        match self {
            Self::Fixed(token) => Ok(token.clone()),
            Self::Callback(token) => token().await,
        }
    }

    /// Whether the application can provide another token.
    pub(super) fn is_renewable(&self) -> bool {
        matches!(self, Self::Callback(_))
    }
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

enum RenewalState {
    /// No new token is needed, or the gateway has not yet answered the last token.
    Waiting,
    DueAt(Instant),
    Requested(TokenFuture),
}

/// Renews the login token of one connection before it expires.
pub(super) struct TokenRenewal {
    source: TokenSource,
    /// The gateway's clock according to `Welcome`, in Unix milliseconds, and the local time when
    /// that frame arrived.
    server_clock: (u64, Instant),
    expires_at_ms: u64,
    state: RenewalState,
}

impl TokenRenewal {
    pub(super) fn new(source: TokenSource, welcome: &Welcome) -> Self {
        let server_clock = (welcome.server_time_ms, Instant::now());
        let state = RenewalState::Waiting;
        let mut renewal = Self { source, server_clock, expires_at_ms: 0, state };
        renewal.schedule(welcome.token_expires_at_ms, Duration::ZERO);
        renewal
    }

    /// Waits until a renewal is due, and returns the token for it. The future can be dropped
    /// without losing a token.
    pub(super) async fn next_token(&mut self) -> String {
        loop {
            self.state = match &mut self.state {
                RenewalState::Waiting => pending().await,
                RenewalState::DueAt(at) => {
                    sleep_until((*at).into()).await;
                    match &self.source {
                        TokenSource::Callback(token) => RenewalState::Requested(token()),
                        TokenSource::Fixed(_) => RenewalState::Waiting,
                    }
                }
                RenewalState::Requested(token) => match token.await {
                    Ok(token) => {
                        self.state = RenewalState::Waiting;
                        return token;
                    }
                    Err(error) => {
                        tracing::warn!(
                            error,
                            "cannot get a new login token: trying again before the old one expires"
                        );
                        self.schedule(self.expires_at_ms, TOKEN_RETRY_MIN);
                        continue;
                    }
                },
            };
        }
    }

    /// Handles the answer of the gateway to a new token. If the token was refused, the application
    /// is asked for another one later. If no token is accepted in time, the device has to log in
    /// again.
    pub(super) fn handle_answer(&mut self, renewed: &Renewed) {
        if let Some(error) = &renewed.error {
            tracing::warn!(error = error.message, "the gateway refused the new login token");
        }
        self.schedule(renewed.token_expires_at_ms, TOKEN_RETRY_MIN);
    }

    /// Schedules the next renewal after half to three quarters of the remaining time. The time is
    /// random, so that devices that logged in at the same time renew at different times.
    fn schedule(&mut self, expires_at_ms: u64, pause_min: Duration) {
        self.expires_at_ms = expires_at_ms;
        self.state = RenewalState::Waiting;
        if expires_at_ms != 0 && self.source.is_renewable() {
            let (server_ms, received_at) = self.server_clock;
            let elapsed = received_at.elapsed();
            let life = Duration::from_millis(expires_at_ms.saturating_sub(server_ms));
            let remaining = life.saturating_sub(elapsed);
            let pause = remaining.mul_f64(rand::rng().random_range(0.5..0.75)).max(pause_min);
            self.state = RenewalState::DueAt(Instant::now() + pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use switchboard_api::device::v1::Error;

    use super::*;

    fn welcome(life_ms: u64) -> Welcome {
        let token_expires_at_ms = if life_ms == 0 { 0 } else { 1_000_000 + life_ms };
        Welcome { server_time_ms: 1_000_000, token_expires_at_ms, ..Welcome::default() }
    }

    fn due_after(renewal: &TokenRenewal) -> Option<Duration> {
        match &renewal.state {
            RenewalState::DueAt(at) => Some(at.saturating_duration_since(Instant::now())),
            _ => None,
        }
    }

    #[test]
    fn a_renewal_is_due_well_before_the_token_expires() {
        let source = TokenSource::callback(|| async { Ok::<_, String>("next".to_owned()) });
        let mut renewal = TokenRenewal::new(source, &welcome(3_600_000));
        let due = due_after(&renewal).unwrap();
        assert!(
            (Duration::from_secs(1_790)..=Duration::from_secs(2_700)).contains(&due),
            "{due:?}"
        );
        // The gateway has refused the new token. The previous one remains valid.
        let token_expires_at_ms = 1_000_000 + 3_600_000;
        renewal.handle_answer(&Renewed { token_expires_at_ms, error: Some(Error::default()) });
        assert!(due_after(&renewal).is_some());
        renewal.handle_answer(&Renewed { token_expires_at_ms: 0, error: None });
        assert_eq!(due_after(&renewal), None, "the token never expires");
    }

    #[test]
    fn a_fixed_token_is_not_renewed() {
        let renewal = TokenRenewal::new(TokenSource::Fixed("t".to_owned()), &welcome(3_600_000));
        assert_eq!(due_after(&renewal), None);
    }

    #[tokio::test]
    async fn a_token_survives_a_dropped_wait() {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = calls.clone();
        let source = TokenSource::callback(move || {
            let number = counted.fetch_add(1, Ordering::Relaxed);
            async move {
                tokio::task::yield_now().await;
                Ok::<_, String>(number.to_string())
            }
        });
        let mut renewal = TokenRenewal::new(source, &welcome(1));
        while calls.load(Ordering::Relaxed) == 0 {
            tokio::select! {
                biased;
                _ = renewal.next_token() => panic!("the callback waits once"),
                () = std::future::ready(()) => {}
            }
            tokio::task::yield_now().await;
        }
        assert_eq!(renewal.next_token().await, "0");
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }
}
