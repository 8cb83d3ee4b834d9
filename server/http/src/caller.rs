//! Who calls the API: the holder of a key, or the console on the node's own machine.
//!
//! Routes under `/v1/` always need a key, because a proxy on the same machine may pass them on from
//! anywhere. The routes that the console needs are repeated under [`LOCAL_PREFIX`], without a key.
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
/// The scopes of the routes under [`LOCAL_PREFIX`].
pub(crate) const LOCAL_SCOPES: &[Scope] =
    &[Scope::ReadCluster, Scope::ReadUsers, Scope::OperateCluster, Scope::Values];

const CONSOLE_HEADER: &str = "switchboard-console";
/// Headers that show that a proxy has passed a request on.
const PROXY_HEADERS: [&str; 5] =
    ["forwarded", "via", "x-forwarded-for", "x-forwarded-host", "x-real-ip"];

/// The authenticated sender of a request.
#[derive(Clone, Copy, Debug)]
pub enum ApiCaller {
    /// The holder of an API key.
    Key(ValidApiKey),
    /// The console on the node's own machine.
    Local(LocalAccess),
}

impl ApiCaller {
    pub fn key_id(&self) -> Option<String> {
        match self {
            Self::Key(key) => Some(key.id()),
            Self::Local(_) => None,
        }
    }

    /// Names the caller in an event.
    pub fn name(&self, replicas: &Replicas) -> String {
        match self {
            Self::Key(key) => api_key_name(replicas, key),
            Self::Local(_) => "local user".to_owned(),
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
            Self::Local(access) => access.scopes.contains(&scope),
        }
    }

    /// The names of the scopes that the caller may use.
    pub fn scope_names(&self) -> Vec<&'static str> {
        Scope::ALL.into_iter().filter(|scope| self.allows(*scope)).map(Scope::name).collect()
    }
}

/// What the console may do without a key.
#[derive(Clone, Copy, Debug)]
pub struct LocalAccess {
    scopes: &'static [Scope],
}

impl LocalAccess {
    /// Without certificates, the gRPC port gives every process on the machine the rights of an
    /// operator, so a key would protect nothing. With certificates it does not, so users' data and
    /// actions need a key.
    pub fn new(http_address: SocketAddr, has_certificates: bool) -> Self {
        let scopes: &[Scope] = match (http_address.ip().is_loopback(), has_certificates) {
            (false, _) => &[],
            (true, true) => &[Scope::ReadCluster],
            (true, false) => LOCAL_SCOPES,
        };
        Self { scopes }
    }

    /// Checks a request that has no key.
    pub(crate) fn admit(
        self,
        headers: &HeaderMap,
        scope: Scope,
    ) -> Result<ApiCaller, ProblemDetails> {
        let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
        let host = text(header::HOST).unwrap_or_default();
        let is_own_origin = |origin: &str| origin.strip_prefix("http://") == Some(host);
        let cause = if self.scopes.is_empty() {
            "this node listens beyond loopback"
        } else if !is_loopback_host(host) {
            "the request is not addressed to `localhost` or a loopback address"
        } else if PROXY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
            "the request has come through a proxy"
        } else if !headers.contains_key(CONSOLE_HEADER)
            || !text(header::ORIGIN).is_none_or(is_own_origin)
        {
            "the request does not come from the console"
        } else if self.scopes.contains(&scope) {
            return Ok(ApiCaller::Local(self));
        } else {
            return Err(ProblemDetails::scope_needs_key(scope.name()));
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
    fn the_address_and_certificates_decide_what_needs_no_key() {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, HeaderValue::from_static("localhost"));
        headers.insert(CONSOLE_HEADER, HeaderValue::from_static("1"));
        let admitted = |address: &str, has_certificates| {
            let access = LocalAccess::new(address.parse().unwrap(), has_certificates);
            let scopes = Scope::ALL.into_iter();
            let scopes = scopes.filter(|scope| access.admit(&headers, *scope).is_ok());
            scopes.map(Scope::name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            admitted("127.0.0.1:1", false),
            "users:read cluster:read cluster:operate values"
        );
        assert_eq!(admitted("[::1]:1", true), "cluster:read");
        assert_eq!(admitted("0.0.0.0:1", false), "");
        assert_eq!(admitted("10.0.0.1:1", true), "");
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
