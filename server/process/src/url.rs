//! The URLs of other servers: which may be used, where they may lead, and how they are shown.

use std::net::IpAddr;

use hyper::Uri;

/// Stands for a secret in a URL that is shown.
const HIDDEN: &str = "***";
/// A query parameter counts as a secret if its name contains one of these.
const SECRET_NAMES: [&str; 7] = ["auth", "code", "key", "pass", "secret", "sig", "token"];

/// Why a configured URL cannot be used. The message is printed after the name of the setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlFault {
    /// It is not a URL, or others could read the requests.
    #[error("must be an https:// URL, or http:// for this machine or with `insecure = true`")]
    Unprotected,
    /// The port is not a number from 1 to 65,535.
    #[error("has an invalid port: use 1 to 65535")]
    Port,
    /// It has a fragment.
    #[error("has a fragment (`#…`), which is never sent: remove it, or write `#` as `%23`")]
    Fragment,
    /// It was copied from a text that [`hide_secrets`] has changed.
    #[error("has `{HIDDEN}` in place of a secret: put the secret back")]
    HiddenSecret,
}

/// Parses a URL to which secrets may be sent: `https://`, or `http://` of this machine. `insecure`
/// allows `http://` for all machines.
///
/// # Errors
/// See [`UrlFault`].
pub fn parse_protected(url: &str, insecure: bool) -> Result<Uri, UrlFault> {
    if url.contains('#') {
        return Err(UrlFault::Fragment);
    }
    if url.contains(HIDDEN) {
        return Err(UrlFault::HiddenSecret);
    }
    let uri: Uri = url.parse().map_err(|_| UrlFault::Unprotected)?;
    let host = uri.host().unwrap_or_default();
    let is_protected = match uri.scheme_str() {
        Some("https") => true,
        Some("http") => insecure || is_loopback(&uri),
        _ => false,
    };
    if host.is_empty() || !is_protected {
        return Err(UrlFault::Unprotected);
    }
    // `Uri` takes an invalid port for a missing one.
    if host_and_port(&uri) != host && uri.port_u16().is_none_or(|port| port == 0) {
        return Err(UrlFault::Port);
    }
    Ok(uri)
}

/// Resolves a link in the answer from `base`, such as a redirect. Returns `None` if the link is
/// invalid, has credentials, or is less protected than `base`.
#[must_use]
pub fn resolve_link(base: &Uri, link: &str) -> Option<Uri> {
    let scheme = base.scheme_str()?;
    let authority = host_and_port(base);
    let link = link.split('#').next()?;
    let has_scheme = link.split(['/', '?']).next()?.contains(':');
    let absolute = if has_scheme {
        link.to_owned()
    } else if link.starts_with("//") {
        format!("{scheme}:{link}")
    } else if link.starts_with('/') {
        format!("{scheme}://{authority}{link}")
    } else if link.is_empty() || link.starts_with('?') {
        format!("{scheme}://{authority}{}{link}", base.path())
    } else {
        let (folder, _) = base.path().rsplit_once('/')?;
        format!("{scheme}://{authority}{folder}/{link}")
    };
    let target = parse_protected(&absolute, true).ok()?;
    let stays_on_host = target.host() == base.host() || (is_loopback(base) && is_loopback(&target));
    let is_protected = target.scheme_str() == Some("https") || (scheme == "http" && stays_on_host);
    (is_protected && user_info(&target).is_none()).then_some(target)
}

/// Replaces the credentials and the secret parameters of each URL in `text`.
#[must_use]
pub fn hide_secrets(text: &str) -> String {
    let hide_parameter = |parameter: &str| match parameter.split_once('=') {
        Some((name, _)) if SECRET_NAMES.iter().any(|it| name.to_lowercase().contains(it)) => {
            format!("{name}={HIDDEN}")
        }
        _ => parameter.to_owned(),
    };
    let mut shown = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(|c: char| c.is_whitespace() || "\"'`".contains(c));
        let mut url;
        (url, rest) = after.split_at(end.unwrap_or(after.len()));
        shown.extend([before, "://"]);
        if let Some(at) = url.split('/').next().and_then(|authority| authority.rfind('@')) {
            shown += HIDDEN;
            url = &url[at..];
        }
        let (address, query) = url.split_at(url.find('?').map_or(url.len(), |at| at + 1));
        shown += address;
        shown += &query.split('&').map(hide_parameter).collect::<Vec<_>>().join("&");
    }
    shown + rest
}

/// Whether the host of `uri` is `localhost` or a loopback address.
#[must_use]
pub fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The part before the `@`, percent-encoded.
pub(crate) fn user_info(uri: &Uri) -> Option<&str> {
    Some(uri.authority()?.as_str().rsplit_once('@')?.0)
}

pub(crate) fn host_and_port(uri: &Uri) -> &str {
    uri.authority().and_then(|it| it.as_str().rsplit('@').next()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_url_is_used_or_refused() {
        for url in ["https://a:b@example.org:8443/x?y=z", "http://127.0.0.2/", "http://[::1]:80"] {
            assert!(parse_protected(url, false).is_ok(), "{url}");
        }
        for (url, fault) in [
            ("http://example.org/", UrlFault::Unprotected),
            ("http://localhost@example.org/", UrlFault::Unprotected),
            ("example.org", UrlFault::Unprotected),
            ("https://example.org:84433/", UrlFault::Port),
            ("https://example.org:0/", UrlFault::Port),
            ("https://example.org/#/hooks", UrlFault::Fragment),
            ("https://***@example.org/", UrlFault::HiddenSecret),
        ] {
            assert_eq!(parse_protected(url, false), Err(fault), "{url}");
        }
    }

    #[test]
    fn a_link_never_lowers_the_protection() {
        for (base, link, target) in [
            ("https://u:p@a.org/x/y?z", "/keys", Some("https://a.org/keys")),
            ("https://a.org/x/y?z", "keys?u=a:b#c", Some("https://a.org/x/keys?u=a:b")),
            ("https://a.org/x/y?z", "?w", Some("https://a.org/x/y?w")),
            ("https://a.org/", "//b.org/keys", Some("https://b.org/keys")),
            ("http://a.org/", "https://b.org/", Some("https://b.org/")),
            ("http://localhost:1/", "http://127.0.0.1:2/", Some("http://127.0.0.1:2/")),
            ("https://a.org/", "http://a.org/", None),
            ("https://a.org/", "http://localhost/", None),
            ("http://localhost/", "http://b.org/", None),
            ("https://a.org/", "https://u:p@b.org/", None),
            ("https://a.org/", "file:///keys", None),
        ] {
            let resolved = resolve_link(&base.parse().unwrap(), link).map(|uri| uri.to_string());
            assert_eq!(resolved.as_deref(), target, "{link} from {base}");
        }
    }

    #[test]
    fn secrets_in_urls_are_hidden() {
        let text = "a = \"https://u:p@a.org/x@y?tenant=1&apiKey=2\" and http://b.org?code=3";
        let shown = "a = \"https://***@a.org/x@y?tenant=1&apiKey=***\" and http://b.org?code=***";
        assert_eq!(hide_secrets(text), shown);
    }
}
