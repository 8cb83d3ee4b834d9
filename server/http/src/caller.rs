//! Who calls the API: the holder of a key, or the console without one.
//!
//! Routes under `/v1/` always need a key. A node that listens on loopback serves [`KEYLESS_PATHS`]
//! under [`LOCAL_PREFIX`] too, without a key. A proxy may pass these on from anywhere, and the node
//! cannot tell. So they change nothing, and show no key, value or user.
//!
//! A browser on the machine also runs the pages of strangers, so these checks keep them out:
//!
//! | a foreign page tries | it fails because |
//! |---|---|
//! | a form, an image or a simple `fetch` | these cannot set [`CONSOLE_HEADER`] |
//! | a `fetch` with that header | the browser asks first, and no answer allows another origin |
//! | a name of its own that resolves to loopback | the `Host` header has that name |

use std::{
    net::{IpAddr, SocketAddr},
    time::{Duration, Instant},
};

use axum::http::{HeaderMap, header, uri::Authority};
use parking_lot::Mutex;
use switchboard_node::{Replicas, Scope, ValidApiKey, api_key_name};

use crate::{limits::WRONG_KEYS_PER_S, problem::ProblemDetails};

pub(crate) const LOCAL_PREFIX: &str = "/local";
/// The routes that show the state of the cluster.
const KEYLESS_PATHS: [&str; 3] = ["/v1/cluster", "/v1/cluster/overview", "/v1/cluster/plans"];

const CONSOLE_HEADER: &str = "switchboard-console";

/// The admitted sender of a request.
#[derive(Clone, Copy, Debug)]
pub enum ApiCaller {
    /// The holder of an API key.
    Key(ValidApiKey),
    /// The console before its operator has signed in.
    Keyless,
}

impl ApiCaller {
    pub fn key_id(&self) -> Option<String> {
        match self {
            Self::Key(key) => Some(key.id()),
            Self::Keyless => None,
        }
    }

    /// Names the caller in an event.
    pub fn name(&self, replicas: &Replicas) -> String {
        match self {
            Self::Key(key) => api_key_name(replicas, key),
            Self::Keyless => "a caller without a key".to_owned(),
        }
    }

    /// The name, and the id of the key.
    pub fn describe(&self, replicas: &Replicas) -> String {
        let name = self.name(replicas);
        self.key_id().map_or(name.clone(), |id| format!("{name} (key {id})"))
    }

    pub fn allows(&self, scope: Scope) -> bool {
        match self {
            Self::Key(key) => key.allows(scope),
            Self::Keyless => false,
        }
    }

    /// The names of the scopes that the caller may use.
    pub fn scope_names(&self) -> Vec<&'static str> {
        Scope::ALL.into_iter().filter(|scope| self.allows(*scope)).map(Scope::name).collect()
    }
}

/// Decides whether the console may see the state of the cluster without a key.
#[derive(Clone, Copy, Debug)]
pub struct LocalAccess {
    is_on_loopback: bool,
}

impl LocalAccess {
    pub fn new(http_address: SocketAddr) -> Self {
        Self { is_on_loopback: http_address.ip().is_loopback() }
    }

    /// Checks a request under [`LOCAL_PREFIX`].
    pub(crate) fn admit(
        self,
        headers: &HeaderMap,
        path: &str,
        scope: Scope,
    ) -> Result<ApiCaller, ProblemDetails> {
        if !KEYLESS_PATHS.contains(&path) {
            return Err(ProblemDetails::scope_needs_key(scope.name()));
        }
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        let is_own_origin = |origin: &str| origin.strip_prefix("http://") == Some(host);
        let cause = if !self.is_on_loopback {
            "this node listens beyond loopback"
        } else if !is_loopback_host(host) {
            "the request is not addressed to `localhost` or a loopback address"
        } else if !headers.contains_key(CONSOLE_HEADER) {
            "the request does not come from the console"
        } else if !text(header::ORIGIN).is_none_or(is_own_origin) {
            "the request comes from a page at another address"
        } else {
            return Ok(ApiCaller::Keyless);
        };
        Err(ProblemDetails::not_local(cause))
    }
}

/// Whether a `Host` header names this machine in a way that no DNS server can change.
fn is_loopback_host(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_start_matches('[').trim_end_matches(']');
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

const SECOND: Duration = Duration::from_secs(1);

/// Counts requests with invalid API keys in one-second windows. If there are too many, further
/// ones get a different error. Requests with valid keys are not affected.
#[derive(Default)]
pub(crate) struct WrongKeyCounter {
    /// The start of the current window, and the number of invalid keys in it. Locked only while a
    /// key is counted.
    current: Mutex<Option<(Instant, u32)>>,
}

impl WrongKeyCounter {
    /// Counts a request with an invalid key and returns the error response for it.
    pub(crate) fn count(&self) -> ProblemDetails {
        metrics::counter!("switchboard_store_http_api_wrong_keys_total").increment(1);
        if self.exceeds_limit(Instant::now()) {
            ProblemDetails::too_many_wrong_keys()
        } else {
            ProblemDetails::wrong_key()
        }
    }

    fn exceeds_limit(&self, now: Instant) -> bool {
        let mut current = self.current.lock();
        let (began, count) = current
            .filter(|(began, _)| now.saturating_duration_since(*began) < SECOND)
            .unwrap_or((now, 0));
        *current = Some((began, count.saturating_add(1)));
        count >= WRONG_KEYS_PER_S
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_localhost_and_loopback_addresses_name_this_machine() {
        for host in ["localhost", "LOCALHOST:7401", "127.0.0.1:1", "127.8.9.1", "[::1]:7401"] {
            assert!(is_loopback_host(host), "{host}");
        }
        for host in ["", "localhost.example", "127.0.0.1.example:1", "0.0.0.0", "[::]", "a b"] {
            assert!(!is_loopback_host(host), "{host}");
        }
    }

    #[test]
    fn only_a_node_on_loopback_shows_its_state_without_a_key() {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        headers.insert(CONSOLE_HEADER, HeaderValue::from_static("1"));
        let is_admitted = |address: &str| {
            let access = LocalAccess::new(address.parse().unwrap());
            access.admit(&headers, "/v1/cluster", Scope::ReadCluster).is_ok()
        };
        assert!(is_admitted("127.0.0.1:1") && is_admitted("[::1]:1"));
        assert!(!is_admitted("0.0.0.0:1") && !is_admitted("10.0.0.1:1"));
    }

    #[test]
    fn each_second_has_its_own_limit() {
        let keys = WrongKeyCounter::default();
        let now = Instant::now();
        for second in 0..3 {
            let now = now + second * SECOND;
            let mut refused = 0;
            for _ in 0..2 * WRONG_KEYS_PER_S {
                if keys.exceeds_limit(now) {
                    refused += 1;
                }
            }
            assert_eq!(refused, WRONG_KEYS_PER_S);
        }
    }
}
