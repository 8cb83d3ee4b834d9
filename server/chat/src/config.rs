//! The configuration of a chat process.

mod push;

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use switchboard_api::limits as wire;
use switchboard_process::{
    config::{Config, Faults, string_list},
    settings,
    shared_settings::{SharedSettings, loopback},
    telemetry::LogConfig,
    tls::CredentialFiles,
    traces::TracesConfig,
};

pub use self::push::{ApnsConfig, EventsConfig, FcmConfig, PushConfig};
use crate::limits;

settings! {
    /// The configuration of a chat process.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct ChatConfig {
        #[shared(SharedSettings)]
        #[serde(deserialize_with = "string_list")]
        pub store: Vec<String>,
        /// Default: chat@ADDRESS.
        #[shared(SharedSettings)]
        pub name: Option<String>,
        /// Gateways connect to it.
        #[shared(SharedSettings)]
        pub listen: SocketAddr = loopback(7420),
        #[shared(SharedSettings)]
        pub advertise: Option<String>,
        #[shared(SharedSettings)]
        pub http: SocketAddr = loopback(7421),
        #[shared(SharedSettings)]
        pub insecure: bool,
        #[shared(SharedSettings)]
        #[serde(flatten)]
        pub credentials: CredentialFiles,
        /// How long a receipt waits to be merged with other receipts for the same message, ms; 0 to
        /// 20.
        pub receipt_merge_ms: u64 = limits::RECEIPT_MERGE_MS,
        /// The latency target of the store, ms; 5 to 5,000. When latency exceeds the target, the
        /// process keeps fewer messages and receipts in flight to the store.
        pub store_latency_ms: u64 = limits::STORE_LATENCY_MS,
        /// Wake-ups for devices that are not connected.
        pub push: PushConfig,
        /// Events for the operator's back end.
        pub events: EventsConfig,
        #[shared(SharedSettings)]
        pub log: LogConfig,
        #[shared(SharedSettings)]
        pub traces: TracesConfig,
    }
}

impl ChatConfig {
    /// The keys that have no effect, each with the key that it needs. They are not refused, because
    /// earlier releases have accepted them.
    pub(crate) fn ignored_keys(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let Self { push, events, .. } = self;
        let mut ignored = Vec::new();
        if push.webhook_secret_file.is_some() && push.webhook.is_none() {
            ignored.push(("push.webhook_secret_file", "push.webhook"));
        }
        if events.webhook_secret_file.is_some() && events.webhook.is_none() {
            ignored.push(("events.webhook_secret_file", "events.webhook"));
        }
        if !push.vapid_subject.is_empty() && push.vapid_key_file.is_none() {
            ignored.push(("push.vapid_subject", "push.vapid_key_file"));
        }
        ignored.into_iter()
    }
}

impl Config for ChatConfig {
    fn validate(&self, faults: &mut Faults) {
        faults.check_store_addresses(&self.store);
        faults.check_name(self.name.as_deref(), wire::NAME_BYTES_MAX);
        faults.check_advertise(self.advertise.as_deref(), self.listen, wire::ADDRESS_BYTES_MAX);
        self.credentials.validate(faults);
        let is_plain_text_allowed = self.insecure || self.credentials.are_set();
        faults.check_plain_text("listen", self.listen, is_plain_text_allowed);
        faults.check_plain_text("http", self.http, self.insecure);
        faults.check_range(
            "receipt_merge_ms",
            self.receipt_merge_ms,
            0,
            limits::RECEIPT_MERGE_MS_MAX,
        );
        faults.check_range("store_latency_ms", self.store_latency_ms, 5, 5_000);
        self.push.validate(self.insecure, faults);
        self.events.validate(self.insecure, faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_without_its_webhook_is_named() {
        let mut config = ChatConfig::default();
        assert_eq!(config.ignored_keys().count(), 0);
        config.events.webhook_secret_file = Some("secret".into());
        assert!(config.ignored_keys().eq([("events.webhook_secret_file", "events.webhook")]));
    }

    fn describe_faults(config: &ChatConfig) -> String {
        let mut faults = Faults::default();
        config.validate(&mut faults);
        faults.to_string()
    }

    #[test]
    fn the_default_is_valid() {
        assert_eq!(describe_faults(&ChatConfig::default()), "");
    }

    #[test]
    fn all_faults_are_reported_at_once() {
        let config = ChatConfig {
            store: vec!["nowhere".into()],
            name: Some("n".repeat(65)),
            listen: "0.0.0.0:7420".parse().unwrap(),
            receipt_merge_ms: 21,
            store_latency_ms: 4,
            ..ChatConfig::default()
        };
        let text = describe_faults(&config);
        for key in [
            "`store`",
            "`name`",
            "`advertise`",
            "`listen`",
            "`receipt_merge_ms`",
            "`store_latency_ms`",
        ] {
            assert!(text.contains(key), "{key} in {text}");
        }
    }
}
