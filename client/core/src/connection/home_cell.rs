//! Follows redirects to the *home cell*, which owns the user's shard.
//!
//! Any cell serves a device that declines redirects. So a device that cannot reach its home cell, or
//! is sent in a circle, declines them for a while. The URLs are not stored.

use std::time::Duration;

use super::shorten;

/// Redirects to another cell that a device follows for one login.
const HOME_REDIRECTS_MAX: u32 = 3;

/// URLs of its user's cell that a device tries before it uses a configured gateway.
const HOME_ATTEMPTS_MAX: usize = 3;

/// A device that has not reached its user's cell tries again after at most this time.
const HOME_RETRY_PAUSE: Duration = Duration::from_secs(300);

/// How often [`HOME_RETRY_PAUSE`] doubles: up to 21 hours.
const HOME_RETRY_DOUBLINGS_MAX: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct HomeCell {
    urls: Vec<String>,
    /// The URL of the next attempt.
    position: usize,
    /// Attempts until a configured gateway has its turn.
    attempts_left: usize,
    /// Whether a configured gateway would only repeat its redirect.
    is_known: bool,
    /// Redirects since the last login.
    redirects: u32,
    /// When a device that has declined redirects accepts them again.
    retry_at: Option<Duration>,
    failed_retries: u32,
}

fn scheme(url: &str) -> &[u8] {
    url.as_bytes().split(|byte| *byte == b':').next().unwrap_or_default()
}

/// Whether a redirect would move the login token from an encrypted connection to a plain one.
pub(super) fn is_downgrade(from: &str, to: &str) -> bool {
    let is_secure = |url| {
        ["tls", "quic", "wss", "https"]
            .iter()
            .any(|it| scheme(url).eq_ignore_ascii_case(it.as_bytes()))
    };
    is_secure(from) && !is_secure(to)
}

impl HomeCell {
    /// Adopts the usable URLs of a redirect by the gateway `from`. Its transport is known to work, so
    /// the first attempt uses a random URL that has it too.
    pub(super) fn redirect(&mut self, from: &str, urls: Vec<String>, random: f64) {
        let alike = || (0..urls.len()).filter(|at| scheme(&urls[*at]) == scheme(from));
        let choose = |count: usize| (random * count as f64) as usize;
        self.position = alike().nth(choose(alike().count())).unwrap_or(choose(urls.len()));
        self.attempts_left = urls.len().min(HOME_ATTEMPTS_MAX);
        self.urls = urls;
        self.is_known = true;
        self.redirects += 1;
    }

    pub(super) fn is_first_redirect(&self) -> bool {
        self.redirects == 1
    }

    /// The URL of the current attempt, or else of the next one. `None`: a configured gateway.
    pub(super) fn url(&self) -> Option<&String> {
        if self.attempts_left > 0 { self.urls.get(self.position) } else { None }
    }

    pub(super) fn accepts_redirect(&self) -> bool {
        self.redirects < HOME_REDIRECTS_MAX && (self.attempts_left > 0 || !self.is_known)
    }

    /// Once all attempts have failed, the home cell and the configured gateways take turns.
    pub(super) fn fail_attempt(&mut self) {
        if self.attempts_left == 0 {
            self.attempts_left = self.urls.len().min(1);
        } else {
            self.attempts_left -= 1;
            self.position = (self.position + 1) % self.urls.len();
        }
    }

    pub(super) fn log_in(&mut self, now: Duration, random: f64) {
        if !self.accepts_redirect() {
            let pause = HOME_RETRY_PAUSE * (1 << self.failed_retries.min(HOME_RETRY_DOUBLINGS_MAX));
            self.retry_at.get_or_insert(now + shorten(pause, random));
        } else if self.attempts_left == 0 {
            *self = Self::default();
        } else {
            self.attempts_left = self.urls.len().min(HOME_ATTEMPTS_MAX);
            self.retry_at = None;
            self.failed_retries = 0;
        }
        self.redirects = 0;
    }

    pub(super) fn retry_at(&self) -> Option<Duration> {
        self.retry_at
    }

    /// Returns whether the device should log in again, to be redirected.
    pub(super) fn take_due_retry(&mut self, now: Duration) -> bool {
        let is_due = self.retry_at.take_if(|at| *at <= now).is_some();
        if is_due {
            self.is_known = false;
            self.failed_retries += 1;
        }
        is_due
    }
}
