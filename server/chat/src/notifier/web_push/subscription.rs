//! The push subscription of a browser.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use hyper::{Uri, http::uri::Authority};
use serde::Deserialize;

use super::encryption::SubscriptionKeys;

/// A `PushSubscription` with an allowed endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(super) endpoint: Uri,
    /// Scheme, host and port of the endpoint: the audience of VAPID tokens.
    pub(super) origin: String,
    pub(super) keys: SubscriptionKeys,
}

/// A `PushSubscription`, as its method `toJSON` returns it.
#[derive(Deserialize)]
struct SubscriptionJson {
    endpoint: String,
    keys: KeysJson,
}

#[derive(Deserialize)]
struct KeysJson {
    p256dh: String,
    auth: String,
}

impl Subscription {
    /// Parses the JSON of a subscription. Also returns the index of the entry in `hosts` that
    /// allows the endpoint. Returns `None` if the JSON is malformed or no host allows the endpoint.
    ///
    /// Devices choose the endpoint. So requests are sent only to `hosts` and their subdomains, and
    /// only to port 443 or the port that is configured with the host.
    pub(crate) fn parse(text: &str, hosts: &[String]) -> Option<(usize, Self)> {
        let SubscriptionJson { endpoint, keys } = serde_json::from_str(text).ok()?;
        let endpoint: Uri = endpoint.parse().ok()?;
        if endpoint.scheme_str() != Some("https") {
            return None;
        }
        let authority = endpoint.authority()?;
        // Reject URLs with userinfo, which would let the device choose the credentials of the
        // request.
        if authority.as_str().contains('@') {
            return None;
        }
        let service = hosts.iter().position(|allowed| is_allowed(authority, allowed))?;
        // The origin of a URL is written without the default port (RFC 6454). Push services compare
        // origins as strings.
        let host = authority.host().to_ascii_lowercase();
        let origin = match authority.port_u16() {
            None | Some(443) => format!("https://{host}"),
            Some(port) => format!("https://{host}:{port}"),
        };
        let keys = SubscriptionKeys {
            public_key: decode_base64(&keys.p256dh)?,
            auth_secret: decode_base64(&keys.auth)?,
        };
        Some((service, Self { endpoint, origin, keys }))
    }
}

/// Whether `allowed` permits the host and port of `authority`. `allowed` names a host, and permits
/// its subdomains too. A `*` in the first label of `allowed` matches any characters except a dot.
fn is_allowed(authority: &Authority, allowed: &str) -> bool {
    let host = authority.host().to_ascii_lowercase();
    let (allowed_host, allowed_port) = match allowed.split_once(':') {
        Some((host, port)) => (host, port.parse().ok()),
        None => (allowed, Some(443)),
    };
    let is_allowed_host = match allowed_host.split_once('*') {
        Some((start, end)) => host
            .strip_prefix(start)
            .and_then(|rest| rest.strip_suffix(end))
            .is_some_and(|any| !any.is_empty() && !any.contains('.')),
        None => host
            .strip_suffix(allowed_host)
            .is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('.')),
    };
    allowed_port == Some(authority.port_u16().unwrap_or(443)) && is_allowed_host
}

/// Decodes URL-safe base64. Browsers omit the padding, but some libraries add it.
fn decode_base64<const N: usize>(text: &str) -> Option<[u8; N]> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::WEB_PUSH_HOSTS;

    fn subscription_json(endpoint: &str, auth: &[u8]) -> String {
        serde_json::json!({
            "endpoint": endpoint,
            "expirationTime": null,
            "keys": {
                "p256dh": URL_SAFE_NO_PAD.encode([4; 65]),
                "auth": URL_SAFE_NO_PAD.encode(auth),
            },
        })
        .to_string()
    }

    fn parse(text: &str) -> Option<Subscription> {
        let hosts = ["push.example.org", "fcm.googleapis.com", "dev.example.org:99"];
        Subscription::parse(text, &hosts.map(str::to_owned)).map(|(_, subscription)| subscription)
    }

    #[test]
    fn the_json_of_a_browser_is_parsed() {
        let text = subscription_json("https://fcm.googleapis.com/fcm/send/abc?d=e", &[9; 16]);
        let subscription = parse(&text).expect(&text);
        assert_eq!(subscription.origin, "https://fcm.googleapis.com");
        assert_eq!(subscription.endpoint.path(), "/fcm/send/abc");
        assert_eq!(subscription.keys.auth_secret, [9; 16]);
        for endpoint in ["https://a.push.example.org:443/x", "https://a.dev.example.org:99/x"] {
            assert!(parse(&subscription_json(endpoint, &[9; 16])).is_some(), "{endpoint}");
        }
        let subscription =
            parse(&subscription_json("https://FCM.googleapis.com:443/x", &[9; 16])).unwrap();
        assert_eq!(subscription.origin, "https://fcm.googleapis.com");
    }

    #[test]
    fn the_push_services_of_all_browsers_are_allowed_by_default() {
        let hosts = WEB_PUSH_HOSTS.map(str::to_owned);
        let is_allowed = |host: &str| {
            Subscription::parse(&subscription_json(&format!("https://{host}/x"), &[9; 16]), &hosts)
        };
        for host in [
            "fcm.googleapis.com",
            "jmt17.google.com",
            "updates.push.services.mozilla.com",
            "web.push.apple.com",
            "wns2-par02p.notify.windows.com",
        ] {
            assert!(is_allowed(host).is_some(), "{host}");
        }
        for host in ["google.com", "mail.google.com", "jmt.google.com", "jmt1.evil.google.com"] {
            assert!(is_allowed(host).is_none(), "{host}");
        }
    }

    #[test]
    fn endpoints_that_are_not_allowed_are_refused() {
        for endpoint in [
            "https://127.0.0.1/admin",
            "https://evil-push.example.org/",
            "https://push.example.org.evil.net/",
            "https://evil.net@push.example.org/",
            "http://push.example.org/",
            "https://push.example.org:99/",
            "https://push.example.org:8443/",
            "https://dev.example.org/",
            "/push",
            "",
        ] {
            assert_eq!(parse(&subscription_json(endpoint, &[9; 16])), None, "{endpoint}");
        }
    }

    #[test]
    fn malformed_subscriptions_are_refused() {
        assert_eq!(parse(&subscription_json("https://push.example.org/", &[9; 15])), None);
        assert_eq!(parse("{\"endpoint\": 5}"), None);
    }
}
