//! Loads the keys that verify login tokens from files and URLs. Loads them again when they change.

#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use http_body_util::Full;
use hyper::{Request, Uri, header};
use parking_lot::RwLock;
use switchboard_api::device::v1::Hello;
use switchboard_process::{FileChanges, http_client::HttpClient};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{
    claims::{ExpectedClaims, TokenGrant, may_be_issued_after},
    key_ring::{KeyRing, LoginKeyFault, VerificationKey},
    refusal::TokenRefusal,
    signature_threads::SignatureThreads,
};
use crate::{
    clock::unix_ms,
    limits::{
        AUTH_KEYS_BYTES_MAX, AUTH_KEYS_MISSING_INTERVAL, AUTH_KEYS_REFETCH_INTERVAL,
        AUTH_KEYS_REFRESH_INTERVAL, AUTH_REQUEST_TIMEOUT,
    },
    metrics::GatewayMetrics,
};

/// Why the keys of login tokens cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoginKeyError {
    /// A file cannot be read.
    #[error("cannot read {path} (`{key}`): {source}")]
    Read {
        /// The configuration key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// A file has no usable keys.
    #[error("{path} (`{key}`) {source}")]
    Keys {
        /// The configuration key.
        key: &'static str,
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        source: LoginKeyFault,
    },
    /// The system has refused to start a thread.
    #[error("cannot start the threads that verify login tokens: {0}")]
    Threads(#[source] io::Error),
}

/// Where keys come from.
#[derive(Debug)]
pub(super) enum KeySource {
    /// A file with public keys.
    File(PathBuf),
    /// A file with the shared secret of HS256.
    Secret(PathBuf),
    /// A URL that serves public keys.
    Url(Uri),
}

impl KeySource {
    /// Reads the keys of a file source. Returns no keys for a URL, which is fetched later.
    fn read(&self) -> Result<Vec<VerificationKey>, LoginKeyError> {
        let (key, path) = match self {
            Self::File(path) => ("auth_keys", path),
            Self::Secret(path) => ("auth_secret_file", path),
            Self::Url(_) => return Ok(Vec::new()),
        };
        let bytes = fs::read(path).map_err(|source| LoginKeyError::Read {
            key,
            path: path.clone(),
            source,
        })?;
        let keys = match self {
            Self::Secret(_) => VerificationKey::read_secret(&bytes),
            _ => VerificationKey::read_public(&bytes),
        };
        keys.map_err(|source| LoginKeyError::Keys { key, path: path.clone(), source })
    }

    fn path(&self) -> Option<&PathBuf> {
        match self {
            Self::File(path) | Self::Secret(path) => Some(path),
            Self::Url(_) => None,
        }
    }
}

/// The keys of login tokens, from all sources.
#[derive(Debug)]
pub(super) struct LoginKeys {
    sources: Vec<KeySource>,
    /// Read by each login, replaced when keys change.
    ring: RwLock<Arc<KeyRing>>,
    http: Arc<HttpClient>,
    signature_threads: SignatureThreads,
    /// The time at which a token with an unknown key last triggered a fetch of the key URLs. The
    /// lock is held during the fetch, so that other logins wait for its result.
    requested_at: tokio::sync::Mutex<Option<Instant>>,
    /// Start time of the last refresh in which every URL answered, in Unix milliseconds; 0 if there
    /// was none. `ring` has all keys that the URLs served at that time.
    refreshed_at_ms: AtomicU64,
}

impl LoginKeys {
    pub(super) fn load(
        sources: Vec<KeySource>,
        http: Arc<HttpClient>,
    ) -> Result<Self, LoginKeyError> {
        let keys = sources.iter().map(|source| source.read().map(Arc::new));
        let ring = RwLock::new(Arc::new(KeyRing::new(keys.collect::<Result<_, _>>()?)));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        // One core remains for everything else, even when thousands of devices log in.
        let threads = cores.saturating_sub(1).max(1);
        let signature_threads = SignatureThreads::start(threads).map_err(LoginKeyError::Threads)?;
        Ok(Self {
            sources,
            ring,
            http,
            signature_threads,
            requested_at: tokio::sync::Mutex::default(),
            refreshed_at_ms: AtomicU64::new(0),
        })
    }

    /// Checks the token of `hello`. If no current key has signed it, refreshes the keys from the
    /// URLs and checks again. Such a refresh happens at most once per
    /// [`AUTH_KEYS_REFETCH_INTERVAL`]. If the refresh is skipped or fails, the result depends on
    /// the token's age. A token issued after `refreshed_at_ms` may be signed by a new key, so it
    /// gets `KeyNotLoaded` and the device retries. An older token is refused, because its key is
    /// unknown or was removed.
    pub(super) async fn check(
        &self,
        hello: &Hello,
        expected: &ExpectedClaims,
    ) -> Result<TokenGrant, TokenRefusal> {
        let has_urls = self.sources.iter().any(|source| matches!(source, KeySource::Url(_)));
        let ring = self.ring.read().clone();
        let refusal = match self.check_with(&ring, hello, expected).await {
            Err(refusal) if has_urls && refusal.may_have_unknown_key() => refusal,
            result => return result,
        };
        let are_keys_current = self.refetch_keys().await;
        // Load the timestamp first, so that `new_ring` is at least as recent as `refreshed_at_ms`.
        let refreshed_at_ms = self.refreshed_at_ms.load(Ordering::Acquire);
        let new_ring = self.ring.read().clone();
        let result = match Arc::ptr_eq(&ring, &new_ring) {
            true => Err(refusal),
            false => self.check_with(&new_ring, hello, expected).await,
        };
        match result {
            Err(refusal)
                if !are_keys_current
                    && refusal.may_have_unknown_key()
                    && may_be_issued_after(&hello.token, refreshed_at_ms) =>
            {
                Err(TokenRefusal::KeyNotLoaded)
            }
            result => result,
        }
    }

    /// Checks the token with the keys of `ring`.
    async fn check_with(
        &self,
        ring: &Arc<KeyRing>,
        hello: &Hello,
        expected: &ExpectedClaims,
    ) -> Result<TokenGrant, TokenRefusal> {
        if let Some(checked) = ring.check_cached(hello, unix_ms()) {
            return checked;
        }
        let (ring, hello, expected) = (ring.clone(), hello.clone(), expected.clone());
        self.signature_threads.run(move || ring.check_uncached(&hello, &expected, unix_ms())).await
    }

    /// Refreshes the keys from the URLs, unless another token has triggered a refresh within
    /// `AUTH_KEYS_REFETCH_INTERVAL`. Returns `true` only if the refresh ran and every URL
    /// answered.
    async fn refetch_keys(&self) -> bool {
        let mut requested_at = self.requested_at.lock().await;
        let now = Instant::now();
        if requested_at.is_some_and(|then| now < then + AUTH_KEYS_REFETCH_INTERVAL) {
            return false;
        }
        *requested_at = Some(now);
        self.refresh_keys_from_urls().await
    }

    /// Whether any URL has not been fetched successfully yet.
    fn lacks_keys(&self) -> bool {
        self.ring.read().sources.iter().any(|keys| keys.is_empty())
    }

    /// Loads the keys again when they change. Does not return. Files are checked for changes every
    /// `interval`. URLs are fetched periodically. A key that its URL no longer serves is removed.
    /// SIGHUP reloads files and URLs at once.
    pub(super) async fn keep_current(self: Arc<Self>, interval: Duration) {
        let paths = self.sources.iter().filter_map(|source| source.path().cloned()).collect();
        let mut changes = FileChanges::watch(paths, interval);
        loop {
            self.refresh_keys_from_urls().await;
            let interval = match self.lacks_keys() {
                true => AUTH_KEYS_MISSING_INTERVAL,
                false => AUTH_KEYS_REFRESH_INTERVAL,
            };
            if timeout(interval, changes.next()).await.is_ok() {
                self.reload_files();
            }
        }
    }

    fn reload_files(&self) {
        for (index, source) in self.sources.iter().enumerate() {
            let Some(path) = source.path() else { continue };
            match source.read() {
                Ok(keys) => {
                    info!(path = %path.display(), "login keys reloaded");
                    self.replace_keys(index, keys);
                }
                Err(error) => {
                    warn!(%error, "login keys not reloaded: the current ones stay in use");
                }
            }
        }
    }

    /// Asks all URLs for their keys, and returns whether all have answered. The current keys of a
    /// URL that does not answer stay valid.
    async fn refresh_keys_from_urls(&self) -> bool {
        let began_at_ms = unix_ms();
        let urls = self.sources.iter().enumerate().filter_map(|(index, source)| match source {
            KeySource::Url(url) => Some((index, url)),
            _ => None,
        });
        let refreshed = join_all(urls.map(|(index, url)| self.refresh_keys_from(index, url))).await;
        let have_all_answered = refreshed.into_iter().all(|has_answered| has_answered);
        if have_all_answered {
            self.refreshed_at_ms.store(began_at_ms, Ordering::Release);
        }
        have_all_answered
    }

    async fn refresh_keys_from(&self, index: usize, url: &Uri) -> bool {
        match self.fetch_keys(url).await {
            Ok(keys) => {
                self.replace_keys(index, keys);
                true
            }
            Err(error) => {
                GatewayMetrics::count_auth_failure("keys");
                let host = url.host().unwrap_or_default();
                warn!(host, error, "cannot get login keys: the current ones stay in use");
                false
            }
        }
    }

    async fn fetch_keys(&self, url: &Uri) -> Result<Vec<VerificationKey>, String> {
        let request = Request::get(url.clone()).header(header::ACCEPT, "application/json");
        let request = request.body(Full::new(Bytes::new())).map_err(|error| error.to_string())?;
        let response = self.http.send(request, AUTH_REQUEST_TIMEOUT, AUTH_KEYS_BYTES_MAX).await;
        let response = response.map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("status {}", response.status()));
        }
        let body = response.into_body();
        let body = body.ok_or_else(|| format!("longer than {AUTH_KEYS_BYTES_MAX} bytes"))?;
        let keys = VerificationKey::read_public(&body);
        keys.map_err(|fault| format!("the response {fault}"))
    }

    /// Replaces the keys of a source.
    fn replace_keys(&self, index: usize, keys: Vec<VerificationKey>) {
        let mut ring = self.ring.write();
        let mut sources = ring.sources.clone();
        sources[index] = Arc::new(keys);
        *ring = Arc::new(KeyRing::new(sources));
    }
}
