//! The sections `[push]` and `[events]`: wake-ups for devices that are not connected, and events
//! for the operator's back end.
//!
//! The sections `[push.apns]` and `[push.fcm]` configure wake-ups through Apple and Google.

use std::{num::NonZeroU16, path::PathBuf, time::Duration};

use hyper::Uri;
use serde::{Deserialize, Serialize};
use switchboard_process::{
    config::{Faults, string_list},
    settings,
};

use crate::limits;

settings! {
    /// The configuration of wake-ups. They are off unless a webhook or a push service is set.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct PushConfig {
        /// URL to which wake-ups for offline devices are posted.
        ///
        /// `http://` is allowed only for loopback addresses, or with `insecure`.
        #[flag(value = "URL")]
        pub webhook: Option<String>,
        /// File with the secret that signs requests to `push.webhook`; at least 32 bytes.
        ///
        /// To rotate the secret, put a second one on the next line.
        #[flag(long = "push-secret-file")]
        pub webhook_secret_file: Option<PathBuf>,
        /// File with the VAPID key, which enables Web Push to browsers: a P-256 private key in PEM
        /// (PKCS#8).
        #[flag(long = "vapid-key-file")]
        pub vapid_key_file: Option<PathBuf>,
        /// Contact for operators of Web Push services, as a mailto: or https: URL.
        #[flag(long = "vapid-subject", value = "URL")]
        pub vapid_subject: String,
        /// The allowed push services, including their subdomains: `host` for port 443, or
        /// `host:port`. A `*` in the first label of a host name matches any characters except a
        /// dot.
        #[serde(deserialize_with = "string_list")]
        pub web_push_hosts: Vec<String> = limits::WEB_PUSH_HOSTS.map(str::to_owned).to_vec(),
        /// A PEM file with certificates to trust in addition to those of the system.
        pub ca_file: Option<PathBuf>,
        /// Shortest time between two wake-ups of one device, ms; 100 to 86,400,000.
        #[flag(value = "MS")]
        pub interval_ms: u64 = limits::PUSH_INTERVAL_MS,
        /// The maximum number of tracked devices. A device is tracked while it waits for a wake-up,
        /// and for `interval_ms` after it. At the limit, the wake-ups of new messages are dropped and
        /// counted. Those for ended sessions wait in the store.
        pub devices_max: usize = limits::PUSH_DEVICES,
        /// The maximum number of attempts for a request to the webhook; 1 to 20. After the last
        /// attempt, the devices are looked up again, and a new request is sent for the devices that
        /// still have messages.
        pub attempts_max: u32 = limits::PUSH_ATTEMPTS,
        /// The timeout of an attempt, ms; 10 to 60,000.
        pub timeout_ms: u64 = limits::PUSH_TIMEOUT_MS,
        /// The pause after the first failed attempt, ms. Each further pause is twice as long, with
        /// jitter. Attempts continue as long as the device has a message in its mailbox.
        pub backoff_ms: u64 = limits::PUSH_BACKOFF_MS,
        /// The longest pause between attempts, ms.
        pub backoff_max_ms: u64 = limits::PUSH_BACKOFF_MAX_MS,
        /// Apple's push service, for push tokens that begin with `apns:`.
        pub apns: ApnsConfig,
        /// Firebase Cloud Messaging, for push tokens that begin with `fcm:`.
        pub fcm: FcmConfig,
    }
}

impl PushConfig {
    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }

    pub(crate) fn backoff_min(&self) -> Duration {
        Duration::from_millis(self.backoff_ms)
    }

    pub(crate) fn backoff_max(&self) -> Duration {
        Duration::from_millis(self.backoff_max_ms)
    }

    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        check_webhook("push", &self.webhook, &self.webhook_secret_file, insecure, faults);
        self.apns.validate(insecure, faults);
        self.fcm.validate(insecure, faults);
        if self.vapid_key_file.is_some() {
            let subject = &self.vapid_subject;
            let message = format!(
                "is `{}`: give `mailto:name@example.org` or `https://example.org/contact`, because \
                 push services refuse requests without the operator's address",
                subject.escape_debug()
            );
            faults.check(is_contact(subject), "push.vapid_subject", &message);
            faults.check(
                !self.web_push_hosts.is_empty(),
                "push.web_push_hosts",
                "is empty: give at least one host",
            );
        }
        for host in &self.web_push_hosts {
            let (name, port) = host.split_once(':').unwrap_or((host, "443"));
            let is_in_first_part =
                |(start, end): (&str, &str)| !start.contains('.') && end.contains('.');
            let is_name = !name.is_empty()
                && port.parse::<NonZeroU16>().is_ok()
                && name.split_once('*').is_none_or(is_in_first_part)
                && name
                    .replacen('*', "", 1)
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b));
            let message =
                format!("has the invalid host `{host}`: use host or host:port in lower case");
            faults.check(is_name, "push.web_push_hosts", &message);
        }
        faults.check_range("push.interval_ms", self.interval_ms, 100, 86_400_000);
        faults.check_range("push.devices_max", self.devices_max, 1, limits::PUSH_DEVICES_MAX);
        faults.check_range("push.attempts_max", self.attempts_max, 1, 20);
        faults.check_range("push.timeout_ms", self.timeout_ms, 10, 60_000);
        faults.check_range("push.backoff_ms", self.backoff_ms, 1, self.backoff_max_ms);
        faults.check_range("push.backoff_max_ms", self.backoff_max_ms, 1, 3_600_000);
    }
}

settings! {
    /// The configuration of events. Events are disabled if no webhook is set. Timeouts, retries and
    /// trusted certificates are configured in [`PushConfig`].
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct EventsConfig {
        /// URL to which events are posted: a device connects or disconnects, or a message is stored
        /// for an offline device.
        ///
        /// `http://` is allowed only for loopback addresses, or with `insecure`.
        #[flag(value = "URL")]
        pub webhook: Option<String>,
        /// File with the secret that signs requests to `events.webhook`; at least 32 bytes.
        ///
        /// It has the format of `push.webhook_secret_file`.
        #[flag(long = "events-secret-file")]
        pub webhook_secret_file: Option<PathBuf>,
    }
}

impl EventsConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        check_webhook("events", &self.webhook, &self.webhook_secret_file, insecure, faults);
    }
}

/// Whether `subject` is a `mailto:` or `https:` URI (RFC 8292). Apple refuses spaces and angle
/// brackets.
fn is_contact(subject: &str) -> bool {
    let is_plain =
        subject.chars().all(|c| !c.is_whitespace() && !c.is_control() && !"<>".contains(c));
    let is_address = match subject.strip_prefix("mailto:") {
        Some(address) => {
            address.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty())
        }
        None => subject.parse::<Uri>().is_ok_and(|uri| {
            uri.scheme_str() == Some("https") && uri.host().is_some_and(|host| !host.is_empty())
        }),
    };
    is_plain && is_address
}

/// Checks the URL and the secret of a webhook.
fn check_webhook(
    section: &str,
    url: &Option<String>,
    secret_file: &Option<PathBuf>,
    insecure: bool,
    faults: &mut Faults,
) {
    let Some(url) = url else { return };
    faults.check_url(&format!("{section}.webhook"), url, insecure);
    faults.check(
        secret_file.is_some(),
        &format!("{section}.webhook_secret_file"),
        &format!("must be set with `{section}.webhook`, because requests are signed"),
    );
}

/// The length of Apple's key ids and team ids.
const APPLE_ID_BYTES: usize = 10;
/// With this many bytes, a payload stays below the limit of 4,096 even if all are escaped.
const ALERT_BYTES_MAX: usize = 512;

settings! {
    /// The configuration of Apple's push service. It is disabled without `key_file`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct ApnsConfig {
        /// The `.p8` file with the key from Apple's developer account. Enables APNs.
        pub key_file: Option<PathBuf>,
        /// The id of this key, 10 characters.
        pub key_id: String,
        /// The id of the developer team, 10 characters.
        pub team_id: String,
        /// The bundle id of the app.
        pub topic: String,
        /// Use Apple's development environment, for apps that Xcode has installed. Apps from
        /// TestFlight and the App Store need the production environment.
        pub sandbox: bool,
        /// Another server than that of the environment, such as `https://api.push.apple.com:2197`.
        pub url: Option<String>,
        /// The text of the notification, also on Apple devices that are reached through FCM; 1 to
        /// 512 bytes.
        pub alert: String = "New message".to_owned(),
        /// Wake the app in the background instead of showing `alert`. Apple delivers only a few
        /// such wake-ups an hour.
        pub background: bool,
    }
}

settings! {
    /// The configuration of Firebase Cloud Messaging: off without `service_account_file`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct FcmConfig {
        /// The JSON file with the key of a service account that may send messages. Enables FCM.
        pub service_account_file: Option<PathBuf>,
        /// The Firebase project of the app, if it is not that of the service account.
        pub project_id: Option<String>,
        /// Another server than `https://fcm.googleapis.com`.
        pub url: Option<String>,
    }
}

impl ApnsConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        faults.check_range("push.apns.alert", self.alert.len(), 1, ALERT_BYTES_MAX);
        if self.key_file.is_none() {
            let names = [&self.key_id, &self.team_id, &self.topic];
            let is_unused =
                names.iter().all(|it| it.is_empty()) && !self.sandbox && self.url.is_none();
            let message = "is missing: without it, the other settings of APNs have no effect";
            return faults.check(is_unused, "push.apns.key_file", message);
        }
        for (key, id) in [("push.apns.key_id", &self.key_id), ("push.apns.team_id", &self.team_id)]
        {
            let is_id =
                id.len() == APPLE_ID_BYTES && id.bytes().all(|it| it.is_ascii_alphanumeric());
            faults.check(is_id, key, "must have 10 letters and digits");
        }
        let message = "must be the bundle id of the app, such as `org.example.chat`";
        faults.check(is_identifier(&self.topic), "push.apns.topic", message);
        let message = "has no effect with `push.apns.url`: set only one of them";
        faults.check(!self.sandbox || self.url.is_none(), "push.apns.sandbox", message);
        check_base_url("push.apns.url", self.url.as_deref(), insecure, faults);
    }
}

impl FcmConfig {
    pub(super) fn validate(&self, insecure: bool, faults: &mut Faults) {
        faults.check(
            self.service_account_file.is_some() || *self == Self::default(),
            "push.fcm.service_account_file",
            "is missing: without it, the other settings of FCM have no effect",
        );
        let is_project = self.project_id.as_deref().is_none_or(is_identifier);
        faults.check(is_project, "push.fcm.project_id", "must be an id such as `shop-1234`");
        check_base_url("push.fcm.url", self.url.as_deref(), insecure, faults);
    }
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-._:".contains(&it))
}

/// Checks a URL to which the path of a request is appended.
fn check_base_url(key: &str, url: Option<&str>, insecure: bool, faults: &mut Faults) {
    let Some(url) = url else { return };
    faults.check_url(key, url, insecure);
    faults.check(!url.contains(['?', '@']), key, "must have neither a query nor credentials");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe_faults(config: &PushConfig, insecure: bool) -> String {
        let mut faults = Faults::default();
        config.validate(insecure, &mut faults);
        faults.to_string()
    }

    fn config_with_webhook(webhook: &str) -> PushConfig {
        let webhook_secret_file = Some(PathBuf::from("secret"));
        PushConfig { webhook: Some(webhook.into()), webhook_secret_file, ..PushConfig::default() }
    }

    #[test]
    fn a_webhook_on_another_machine_needs_https() {
        assert_eq!(
            describe_faults(&config_with_webhook("https://push.example.org/wake"), false),
            ""
        );
        assert_eq!(describe_faults(&config_with_webhook("http://127.0.0.1:8080/wake"), false), "");
        assert_eq!(describe_faults(&config_with_webhook("http://push.example.org/wake"), true), "");
        for url in ["http://push.example.org/wake", "push.example.org", "ftp://a/b", ""] {
            let text = describe_faults(&config_with_webhook(url), false);
            assert!(text.contains("`push.webhook` must be an https:// URL, or http://"), "{text}");
        }
    }

    #[test]
    fn a_push_service_is_a_host_with_or_without_a_port() {
        let faults_of = |host: &str| {
            let web_push_hosts = vec![host.to_owned()];
            describe_faults(&PushConfig { web_push_hosts, ..PushConfig::default() }, false)
        };
        for host in ["push.example.org", "localhost:8443", "push*.example.org", "*.push.apple.com"]
        {
            assert_eq!(faults_of(host), "", "{host}");
        }
        for host in [
            "",
            ":443",
            "push.example.org:",
            "push.example.org:0",
            "Push.example.org",
            "*",
            "push.*.org",
            "*.*.org",
        ] {
            assert!(faults_of(host).contains("`push.web_push_hosts`"), "{host}");
        }
    }

    #[test]
    fn the_contact_for_push_services_is_a_mail_or_web_address() {
        let faults_of = |subject: &str| {
            let vapid_key_file = Some("key.pem".into());
            let vapid_subject = subject.to_owned();
            describe_faults(
                &PushConfig { vapid_key_file, vapid_subject, ..PushConfig::default() },
                false,
            )
        };
        for subject in ["mailto:ops@example.org", "https://example.org", "https://example.org/a"] {
            assert_eq!(faults_of(subject), "", "{subject}");
        }
        for subject in [
            "",
            "mailto:",
            "mailto:ops",
            "mailto: <ops@example.org>",
            "https:",
            "https://",
            "http://example.org",
            "ops@example.org",
        ] {
            assert!(faults_of(subject).contains("`push.vapid_subject`"), "{subject}");
        }
    }

    #[test]
    fn missing_keys_are_reported() {
        let config = PushConfig {
            webhook: Some("https://push.example.org/".into()),
            vapid_key_file: Some("key.pem".into()),
            web_push_hosts: vec!["https://push.example.org".into()],
            interval_ms: 1,
            ..PushConfig::default()
        };
        let text = describe_faults(&config, false);
        let keys = ["webhook_secret_file", "vapid_subject", "web_push_hosts", "interval_ms"];
        for key in keys {
            assert!(text.contains(&format!("`push.{key}`")), "{key} in {text}");
        }
    }

    #[test]
    fn incomplete_settings_are_refused_with_their_names() {
        let mut faults = Faults::default();
        ApnsConfig { sandbox: true, ..ApnsConfig::default() }.validate(false, &mut faults);
        let key_file = Some("key.p8".into());
        let url = Some("https://a.org/?b".to_owned());
        ApnsConfig { key_file, url, ..ApnsConfig::default() }.validate(false, &mut faults);
        let project_id = Some("a/b".to_owned());
        FcmConfig { project_id, ..FcmConfig::default() }.validate(false, &mut faults);
        let keys: Vec<_> = faults.iter().map(|fault| fault.key.replace("push.", "")).collect();
        let expected = "`apns.key_file` `apns.key_id` `apns.team_id` `apns.topic` `apns.url` \
                        `fcm.service_account_file` `fcm.project_id`";
        assert_eq!(keys.join(" "), expected);
    }
}
