//! Chooses the proxy for a request, from the variables that curl reads.

use hyper::{Uri, header::HeaderValue};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use crate::url::is_loopback;

/// The proxies of `https_proxy`, `http_proxy` and `all_proxy`, with the exceptions of `no_proxy`.
/// Each name may be in capitals. Requests to this machine never use a proxy.
#[derive(Debug)]
pub struct Proxies {
    https: Option<ProxyVariable>,
    http: Option<ProxyVariable>,
}

#[derive(Debug)]
struct ProxyVariable {
    name: String,
    /// `None` if the value is not a URL.
    matcher: Option<Matcher>,
}

/// The variable with this name has a value that cannot be used. The value may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` must be the http:// or https:// URL of a proxy")]
pub(super) struct InvalidProxy(String);

impl Proxies {
    pub(super) fn from_environment() -> Self {
        Self::from_variables(|name| Some(std::env::var_os(name)?.to_string_lossy().into_owned()))
    }

    /// Reads the variables with `lookup`. An empty variable counts as unset.
    pub fn from_variables(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| {
            [name.to_owned(), name.to_uppercase()].into_iter().find_map(|name| {
                let value = lookup(&name)?.trim().to_owned();
                (!value.is_empty()).then_some((name, value))
            })
        };
        let exceptions =
            read("no_proxy").map(|(_, it)| normalize_exceptions(&it)).unwrap_or_default();
        let read_proxy = |name: &str| {
            let (name, value) = read(name).or_else(|| read("all_proxy"))?;
            let matcher = Matcher::builder().all(value).no(exceptions.clone()).build_strict().ok();
            Some(ProxyVariable { name, matcher })
        };
        Self { https: read_proxy("https_proxy"), http: read_proxy("http_proxy") }
    }

    pub(super) fn find(&self, uri: &Uri) -> Result<Option<Intercept>, InvalidProxy> {
        let variable = if is_tunneled(uri) { &self.https } else { &self.http };
        let Some(ProxyVariable { name, matcher }) = variable else { return Ok(None) };
        if is_loopback(uri) {
            return Ok(None);
        }
        let invalid = || InvalidProxy(name.clone());
        match matcher.as_ref().ok_or_else(invalid)?.intercept(uri) {
            Some(proxy) if !matches!(proxy.uri().scheme_str(), Some("http" | "https")) => {
                Err(invalid())
            }
            proxy => Ok(proxy),
        }
    }

    /// The credentials for a proxy that forwards the request itself. A tunnel gets them when it is
    /// opened, because the requests in it go to the server.
    pub(super) fn forwarding_credentials(&self, uri: &Uri) -> Option<HeaderValue> {
        if is_tunneled(uri) {
            return None;
        }
        let proxy = self.find(uri).ok()??;
        proxy.basic_auth().cloned()
    }
}

/// Rewrites the spellings of other programs, with which the matcher would match nothing: spaces
/// between entries, `*.host` and `host:port`. The matcher's `*` does not cover addresses.
fn normalize_exceptions(list: &str) -> String {
    let entries = list.split([',', ' ', '\t', '\n']).filter(|entry| !entry.is_empty());
    let entries = entries.map(|entry| match entry.rsplit_once(':') {
        _ if entry == "*" => "*,0.0.0.0/0,::/0",
        _ if entry.starts_with('[') => entry[1..].split(']').next().unwrap_or_default(),
        Some((host, port)) if !host.contains(':') && port.parse::<u16>().is_ok() => {
            host.trim_start_matches('*')
        }
        _ => entry.trim_start_matches('*'),
    });
    entries.collect::<Vec<_>>().join(",")
}

pub(super) fn is_tunneled(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, String> {
        let lookup = |name: &str| Some(variables.iter().find(|it| it.0 == name)?.1.to_owned());
        let proxy = Proxies::from_variables(lookup).find(&url.parse().unwrap());
        proxy.map(|it| it.map(|proxy| proxy.uri().to_string())).map_err(|error| error.to_string())
    }

    #[test]
    fn the_variables_choose_the_proxy() {
        let variables = [
            ("https_proxy", ""),
            ("HTTPS_PROXY", "one:3128"),
            ("all_proxy", "http://u:p@two"),
            ("NO_PROXY", ".inside.test, 10.0.0.0/8"),
        ];
        for (url, proxy) in [
            ("https://outside.test/", Some("http://one:3128/")),
            ("http://outside.test/", Some("http://two/")),
            ("https://login.inside.test/", None),
            ("https://10.1.2.3/", None),
            ("http://localhost:4318/", None),
            ("https://[::1]/", None),
        ] {
            assert_eq!(find(&variables, url).unwrap().as_deref(), proxy, "{url}");
        }
    }

    #[test]
    fn exceptions_work_as_people_write_them() {
        for (exceptions, host) in [
            ("*", "10.1.2.3"),
            ("*", "[fd00::1]"),
            ("*", "login.inside.test"),
            ("*.inside.test", "login.inside.test"),
            ("*.inside.test:443", "login.inside.test"),
            ("a.test inside.test", "login.inside.test"),
            ("fd00::1", "[fd00::1]"),
            ("[fd00::1]:443", "[fd00::1]"),
        ] {
            let variables = [("HTTPS_PROXY", "one:3128"), ("NO_PROXY", exceptions)];
            assert_eq!(find(&variables, &format!("https://{host}/")), Ok(None), "{exceptions}");
            let outside = find(&variables, "https://outside.test/").unwrap();
            assert_eq!(outside.is_none(), exceptions == "*", "{exceptions}");
        }
    }

    #[test]
    fn a_proxy_that_cannot_be_used_is_not_bypassed() {
        for value in ["socks5://u:secret@proxy:1080", "http://u:secret word@proxy", "ftp://proxy"] {
            let error = find(&[("HTTPS_PROXY", value)], "https://outside.test/").unwrap_err();
            assert!(error.contains("`HTTPS_PROXY`") && !error.contains("secret"), "{error}");
        }
    }
}
