//! Decides which channel the push token of a device is for.

use super::web_push::Subscription;

/// The push token that a device has registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PushToken {
    /// The device has no push token.
    Missing,
    /// A Web Push subscription, and the index of its push service in the list of allowed services.
    WebPush { service: usize, subscription: Box<Subscription> },
    /// Any other token. The webhook gets it, unless it is for APNs or FCM and that is configured.
    Webhook,
    /// A Web Push subscription that is malformed, or whose endpoint is not allowed.
    Refused,
}

impl PushToken {
    /// Parses a token. `hosts` are the allowed push services.
    pub(super) fn parse(text: &str, hosts: &[String]) -> Self {
        if text.is_empty() {
            return Self::Missing;
        }
        let is_subscription = text.starts_with('{') && text.contains("\"endpoint\"");
        if !is_subscription {
            return Self::Webhook;
        }
        match Subscription::parse(text, hosts) {
            Some((service, subscription)) => {
                Self::WebPush { service, subscription: Box::new(subscription) }
            }
            None => Self::Refused,
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};

    use super::*;

    fn parse(text: &str) -> PushToken {
        PushToken::parse(text, &["other.example.org", "push.example.org"].map(str::to_owned))
    }

    #[test]
    fn subscriptions_are_for_web_push_and_other_tokens_for_the_webhook() {
        let keys = serde_json::json!({
            "p256dh": URL_SAFE_NO_PAD.encode([4; 65]),
            "auth": URL_SAFE_NO_PAD.encode([9; 16]),
        });
        let token =
            |endpoint: &str| serde_json::json!({ "endpoint": endpoint, "keys": keys }).to_string();
        let subscription = parse(&token("https://push.example.org/x"));
        assert!(matches!(subscription, PushToken::WebPush { service: 1, .. }));
        assert_eq!(parse(&token("https://127.0.0.1/admin")), PushToken::Refused);
        assert_eq!(parse("{\"endpoint\": 5}"), PushToken::Refused);
        assert_eq!(parse(""), PushToken::Missing);
        for text in ["apns:0011aabb", "{\"fcm\":\"token\"}", "https://not.a/subscription"] {
            assert_eq!(parse(text), PushToken::Webhook);
        }
    }
}
