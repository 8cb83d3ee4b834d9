//! Loads the keys that verify login tokens from files and URLs. Loads them again when they change.
//!
//! Public keys at a URL are fetched directly or through OpenID Connect Discovery.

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
use hyper::{Request, StatusCode, Uri, header};
use parking_lot::{Mutex, RwLock};
use serde::Deserialize;
use switchboard_api::device::v1::Hello;
use switchboard_process::{
    FileChanges,
    http_client::{HttpClient, describe_status},
    url::{hide_secrets, resolve_link},
};
use switchboard_transport::decode_text;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

use super::{
    claims::{ExpectedClaims, TokenGrant, is_same_issuer, may_be_issued_after},
    key_formats::{LoginKeyFault, read_public_keys, read_secret_keys},
    key_ring::KeyRing,
    refusal::TokenRefusal,
    signature_threads::SignatureThreads,
    verification_key::VerificationKey,
};
use crate::{
    clock::unix_ms,
    limits::{AUTH_KEYS_REFETCH_INTERVAL, AUTH_KEYS_REFRESH_INTERVAL, AUTH_REQUEST_TIMEOUT},
    metrics::GatewayMetrics,
};

/// Maximum size of a response from a URL in `auth_keys`.
const AUTH_KEYS_BYTES_MAX: usize = 256 * 1024;

/// Interval at which keys are fetched while a URL has a problem.
const AUTH_KEYS_MISSING_INTERVAL: Duration = Duration::from_secs(10);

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
    /// A file with the shared secret of HMAC.
    Secret(PathBuf),
    /// A URL that serves public keys, or a discovery document that names them.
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
            Self::Secret(_) => read_secret_keys(&bytes),
            _ => read_public_keys(&bytes),
        };
        keys.map_err(|source| LoginKeyError::Keys { key, path: path.clone(), source })
    }

    /// Like [`Self::read`], but a file must have a key.
    fn read_at_start(&self) -> Result<Vec<VerificationKey>, LoginKeyError> {
        match (self, self.read()?) {
            (Self::File(path), keys) if keys.is_empty() => {
                let path = path.clone();
                let source = LoginKeyFault::Unsupported;
                Err(LoginKeyError::Keys { key: "auth_keys", path, source })
            }
            (_, keys) => Ok(keys),
        }
    }

    fn name(&self) -> String {
        match self {
            Self::File(path) | Self::Secret(path) => path.display().to_string(),
            Self::Url(url) => hide_secrets(&url.to_string()),
        }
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
    expected: Arc<ExpectedClaims>,
    /// The result of the last attempt to load each source.
    problems: Mutex<Vec<Option<KeyProblem>>>,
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
        expected: ExpectedClaims,
        http: Arc<HttpClient>,
    ) -> Result<Self, LoginKeyError> {
        let keys = sources.iter().map(|source| source.read_at_start().map(Arc::new));
        let ring = RwLock::new(Arc::new(KeyRing::new(keys.collect::<Result<_, _>>()?)));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        // One core remains for everything else, even when thousands of devices log in.
        let threads = cores.saturating_sub(1).max(1);
        let signature_threads = SignatureThreads::start(threads).map_err(LoginKeyError::Threads)?;
        Ok(Self {
            problems: Mutex::new(vec![None; sources.len()]),
            expected: Arc::new(expected),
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
    /// unknown or was removed. No device retries while every URL has a permanent problem.
    pub(super) async fn check(&self, hello: &Hello) -> Result<TokenGrant, TokenRefusal> {
        let has_urls = self.sources.iter().any(|source| matches!(source, KeySource::Url(_)));
        let ring = self.ring.read().clone();
        let refusal = match self.check_with(&ring, hello).await {
            Err(refusal) if has_urls && refusal.may_have_unknown_key() => refusal,
            result => return result,
        };
        let are_keys_current = self.refetch_keys().await;
        // Load the timestamp first, so that `new_ring` is at least as recent as `refreshed_at_ms`.
        let refreshed_at_ms = self.refreshed_at_ms.load(Ordering::Acquire);
        let new_ring = self.ring.read().clone();
        let result = if Arc::ptr_eq(&ring, &new_ring) {
            Err(refusal)
        } else {
            self.check_with(&new_ring, hello).await
        };
        match result {
            Err(TokenRefusal::Signature) if self.are_all_urls_unusable() => result,
            Err(refusal) if refusal.may_have_unknown_key() && self.are_all_urls_unusable() => {
                Err(TokenRefusal::NoKeys)
            }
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
    ) -> Result<TokenGrant, TokenRefusal> {
        if let Some(checked) = ring.check_cached(hello, unix_ms()) {
            return checked;
        }
        let ring = ring.clone();
        let hello = hello.clone();
        let expected = self.expected.clone();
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

    fn are_all_urls_unusable(&self) -> bool {
        let problems = self.problems.lock();
        let mut of_urls =
            self.sources.iter().zip(&*problems).filter(|(source, _)| source.path().is_none());
        of_urls.all(|(_, problem)| problem.as_ref().is_some_and(|it| it.is_permanent))
    }

    pub(super) fn has_key(&self) -> bool {
        self.ring.read().sources.iter().any(|keys| !keys.is_empty())
    }

    /// True if some source has given no key, so that all tokens of its issuer are refused.
    pub(super) fn has_empty_source(&self) -> bool {
        self.ring.read().sources.iter().any(|keys| keys.is_empty())
    }

    /// Describes the problems that prevent logins. A URL that is down is not such a problem while
    /// its last keys are still loaded.
    pub(super) fn alarm(&self) -> Option<String> {
        let ring = self.ring.read().clone();
        let problems = self.problems.lock();
        let causes = problems.iter().zip(&ring.sources).filter_map(|(problem, keys)| {
            let problem = problem.as_ref().filter(|it| it.is_permanent || keys.is_empty())?;
            Some(problem.cause.as_str())
        });
        let causes = causes.collect::<Vec<_>>().join("; ");
        (!causes.is_empty()).then(|| {
            format!(
                "cannot get the keys of login tokens: {causes}. Check `auth_keys` or `auth_issuer`"
            )
        })
    }

    /// Loads the keys again when they change. Does not return. Files are checked for changes every
    /// `interval`. URLs are fetched periodically. A key that its URL no longer serves is removed.
    /// SIGHUP reloads files and URLs at once.
    pub(super) async fn keep_current(self: Arc<Self>, interval: Duration) {
        let paths = self.sources.iter().filter_map(|source| source.path().cloned()).collect();
        let mut changes = FileChanges::watch(paths, interval);
        loop {
            self.refresh_keys_from_urls().await;
            let has_problem = self.problems.lock().iter().any(Option::is_some);
            let interval =
                if has_problem { AUTH_KEYS_MISSING_INTERVAL } else { AUTH_KEYS_REFRESH_INTERVAL };
            if timeout(interval, changes.next()).await.is_ok() {
                self.reload_files();
            }
        }
    }

    fn reload_files(&self) {
        for (index, source) in self.sources.iter().enumerate() {
            if source.path().is_some() {
                let problem = |error: LoginKeyError| KeyProblem {
                    cause: error.to_string(),
                    is_permanent: true,
                };
                self.update(index, source.read().map_err(problem));
            }
        }
    }

    /// Asks all URLs for their keys, and returns whether all have answered. A permanent problem
    /// counts as an answer, because a retry would not help the device.
    async fn refresh_keys_from_urls(&self) -> bool {
        let began_at_ms = unix_ms();
        let refreshes = (0..self.sources.len()).map(|index| self.refresh_keys_from(index));
        let have_all_answered = join_all(refreshes).await.into_iter().all(|has| has);
        if have_all_answered {
            self.refreshed_at_ms.store(began_at_ms, Ordering::Release);
        }
        have_all_answered
    }

    async fn refresh_keys_from(&self, index: usize) -> bool {
        let KeySource::Url(url) = &self.sources[index] else { return true };
        let fetched = fetch_keys(&self.http, url, &self.expected.issuers).await;
        let fetched = fetched.inspect_err(|_| GatewayMetrics::count_auth_failure("keys"));
        let has_answered = fetched.as_ref().err().is_none_or(|problem| problem.is_permanent);
        self.update(index, fetched);
        has_answered
    }

    /// Replaces the keys of a source, even with an empty list. If loading has failed, the current
    /// keys stay valid.
    fn update(&self, index: usize, loaded: Result<Vec<VerificationKey>, KeyProblem>) {
        let source = self.sources[index].name();
        let problem = match loaded {
            Ok(keys) => {
                let cause = format!("{source} {}", LoginKeyFault::Unsupported);
                let problem = keys.is_empty().then_some(KeyProblem { cause, is_permanent: true });
                let mut ring = self.ring.write();
                if *ring.sources[index] != keys {
                    info!(source, keys = keys.len(), "login keys loaded");
                    let mut sources = ring.sources.clone();
                    sources[index] = Arc::new(keys);
                    *ring = Arc::new(KeyRing::new(sources));
                }
                problem
            }
            Err(problem) => {
                warn!(error = problem.cause, "cannot get login keys: the current ones stay in use");
                Some(problem)
            }
        };
        self.problems.lock()[index] = problem;
    }
}

/// Why a file or a URL gave no keys.
#[derive(Clone, Debug)]
pub(super) struct KeyProblem {
    pub(super) cause: String,
    /// Whether the problem lasts until somebody corrects a setting or the provider.
    pub(super) is_permanent: bool,
}

impl KeyProblem {
    fn at(url: &Uri, cause: impl std::fmt::Display, is_permanent: bool) -> Self {
        Self { cause: hide_secrets(&format!("{url} {cause}")), is_permanent }
    }
}

#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

/// Fetches the keys that `url` serves, or those that its discovery document names. Such a document
/// must be that of one of `issuers`, unless the list is empty.
pub(super) async fn fetch_keys(
    http: &HttpClient,
    url: &Uri,
    issuers: &[String],
) -> Result<Vec<VerificationKey>, KeyProblem> {
    let read =
        |url, body: &[u8]| read_public_keys(body).map_err(|it| KeyProblem::at(url, it, true));
    let body = fetch(http, url).await?;
    let Ok(DiscoveryDocument { issuer, jwks_uri }) = serde_json::from_slice(&decode_text(&body))
    else {
        return read(url, &body);
    };
    let is_expected = |it: &String| is_same_issuer(it, &issuer) || is_same_issuer(&issuer, it);
    if !issuers.is_empty() && !issuers.iter().any(is_expected) {
        let cause = format!("names the issuer {issuer:?}, which is not in `auth_issuer`");
        return Err(KeyProblem::at(url, cause, true));
    }
    let keys_url = resolve_link(url, &jwks_uri).ok_or_else(|| {
        KeyProblem::at(url, format!("has the `jwks_uri` {jwks_uri:?}, which is not https://"), true)
    })?;
    let mut keys = read(&keys_url, &fetch(http, &keys_url).await?)?;
    keys.iter_mut().for_each(|key| key.issuer = Some(issuer.clone()));
    Ok(keys)
}

async fn fetch(http: &HttpClient, url: &Uri) -> Result<Bytes, KeyProblem> {
    let accepted = "application/json, application/jwk-set+json, */*";
    let request = Request::get(url.clone()).header(header::ACCEPT, accepted).body(Full::default());
    let request = request.map_err(|error| KeyProblem::at(url, error, true))?;
    let response = http.send(request, AUTH_REQUEST_TIMEOUT, AUTH_KEYS_BYTES_MAX).await;
    let response =
        response.map_err(|error| KeyProblem::at(url, format!("is not reached: {error}"), false))?;
    let status = response.status();
    if !status.is_success() {
        let is_temporary = status.is_server_error()
            || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS);
        let cause = format!("answers {}", describe_status(&response));
        return Err(KeyProblem::at(url, cause, !is_temporary));
    }
    let cause = format!("has an answer that is cut off, or above {AUTH_KEYS_BYTES_MAX} bytes");
    response.into_body().ok_or_else(|| KeyProblem::at(url, cause, false))
}
