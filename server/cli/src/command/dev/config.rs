//! The configuration of `dev`, with its defaults and checks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use switchboard_chat::{ChatConfig, EventsConfig, PushConfig};
use switchboard_gateway::GatewayConfig;
use switchboard_process::config::{Config, Faults, Settings as _};
use switchboard_process::settings;
use switchboard_process::shared_settings::SharedSettings;
use switchboard_process::telemetry::LogConfig;
use switchboard_process::tls::{CertificateRole, CredentialFiles};
use switchboard_process::traces::TracesConfig;
use switchboard_store::StoreConfig;

use crate::command::credentials::require_roles;

/// Store, chat and gateway share one certificate, so it needs all these roles.
pub(super) const SERVER_ROLES: [CertificateRole; 3] =
    [CertificateRole::Node, CertificateRole::Chat, CertificateRole::Gateway];

/// Push services require a contact address.
const VAPID_SUBJECT: &str = "mailto:switchboard-dev@example.org";
const LOG_FILTER: &str = "warn,openraft=error,traces=info";

/// The keys that say how separate processes find each other.
const WIRING_KEYS: &[&str] =
    &["store", "name", "listen", "advertise", "http", "node_id", "single", "peers"];

settings! {
    /// The configuration of `dev`.
    #[derive(Debug, Clone, Serialize, Deserialize)]
    #[serde(default)]
    pub(crate) struct DevConfig {
        /// Data directory; created if missing.
        ///
        /// If `XDG_DATA_HOME` is set, it replaces `~/.local/share` in the default.
        #[flag(value = "DIR")]
        pub(crate) data: PathBuf = default_data_dir(),
        /// Use a temporary data directory, which is removed at the end.
        #[flag]
        pub(super) ephemeral: bool,
        #[shared(GatewayConfig)]
        pub(super) listen_tcp: Option<SocketAddr>,
        /// `dev` creates a certificate unless `tls_cert` is set.
        #[shared(GatewayConfig)]
        pub(super) listen_tls: Option<SocketAddr>,
        #[shared(GatewayConfig)]
        pub(super) listen_ws: Option<SocketAddr>,
        /// `dev` creates a certificate unless `tls_cert` is set.
        #[shared(GatewayConfig)]
        pub(super) listen_quic: Option<SocketAddr>,
        /// Address for gRPC of the store.
        #[flag(alias = "listen")]
        pub(super) listen_store: SocketAddr = StoreConfig::default().listen,
        /// Address for gRPC of the gateway.
        #[flag]
        pub(super) listen_gateway: SocketAddr = GatewayConfig::default().listen,
        /// Address for gRPC of the chat.
        #[flag]
        pub(super) listen_chat: SocketAddr = ChatConfig::default().listen,
        /// Address for the web chat, the console, the HTTP API, and health and metrics of the
        /// store.
        #[flag(alias = "http")]
        pub(super) http_store: SocketAddr = StoreConfig::default().http,
        /// Address for health and metrics of the gateway.
        #[flag]
        pub(super) http_gateway: SocketAddr = GatewayConfig::default().http,
        /// Address for health and metrics of the chat.
        #[flag]
        pub(super) http_chat: SocketAddr = ChatConfig::default().http,
        #[shared(SharedSettings)]
        pub(super) insecure: bool,
        #[shared(SharedSettings)]
        #[serde(flatten)]
        pub(super) credentials: CredentialFiles,
        #[serde(flatten)]
        pub(super) servers: ServerSettings,
        /// Without `vapid_key_file`, `dev` keeps a key in the data directory.
        #[shared(ChatConfig)]
        pub(super) push: PushConfig =
            PushConfig { vapid_subject: VAPID_SUBJECT.to_owned(), ..PushConfig::default() },
        #[shared(ChatConfig)]
        pub(super) events: EventsConfig,
        #[shared(SharedSettings)]
        pub(super) log: LogConfig =
            LogConfig { filter: LOG_FILTER.to_owned(), ..LogConfig::default() },
        /// By default, only messages that ask for it are traced, so that the terminal stays quiet.
        #[shared(SharedSettings)]
        pub(super) traces: TracesConfig =
            TracesConfig { one_in: u32::MAX, ..TracesConfig::default() },
    }
}

impl Config for DevConfig {
    fn validate(&self, faults: &mut Faults) {
        let is_plain_text_allowed = self.insecure || self.credentials.are_set();
        for (key, address) in [
            ("listen_store", self.listen_store),
            ("listen_gateway", self.listen_gateway),
            ("listen_chat", self.listen_chat),
        ] {
            faults.check_plain_text(key, address, is_plain_text_allowed);
        }
        for (key, address) in [
            ("listen_tcp", self.listen_tcp),
            ("listen_ws", self.listen_ws),
            ("http_store", Some(self.http_store)),
            ("http_gateway", Some(self.http_gateway)),
            ("http_chat", Some(self.http_chat)),
        ] {
            if let Some(address) = address {
                faults.check_plain_text(key, address, self.insecure);
            }
        }
        self.store(&self.data).validate(faults);
        self.chat().validate(faults);
        self.gateway().validate(faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

impl DevConfig {
    /// Whether no listener can be reached from another machine.
    pub(super) fn is_on_loopback(&self) -> bool {
        let grpc = [self.listen_store, self.listen_gateway, self.listen_chat];
        let http = [self.http_store, self.http_gateway, self.http_chat];
        let devices = [self.listen_tcp, self.listen_tls, self.listen_ws, self.listen_quic];
        let optional = devices.into_iter().chain([self.servers.store.listen_resp]).flatten();
        grpc.into_iter().chain(http).chain(optional).all(|address| address.ip().is_loopback())
    }

    /// Ignores a certificate set through environment variables if it lacks the server roles.
    /// Operators set `SWITCHBOARD_CLUSTER_CERT` for their commands, and `dev` must also run in
    /// their shells.
    pub(super) fn ignore_certificate_for_commands(&mut self) {
        let in_environment = std::env::var_os("SWITCHBOARD_CLUSTER_CERT").map(PathBuf::from);
        let is_from_environment =
            in_environment.is_some() && in_environment == self.credentials.cluster_cert;
        let listeners = [self.listen_store, self.listen_gateway, self.listen_chat];
        let is_plain_text_allowed =
            self.insecure || listeners.iter().all(|address| address.ip().is_loopback());
        if is_from_environment
            && is_plain_text_allowed
            && require_roles(&self.credentials, &SERVER_ROLES).is_err()
        {
            tracing::warn!(
                "running without certificates: the one in SWITCHBOARD_CLUSTER_CERT is not for store, \
                 chat and gateway"
            );
            self.credentials = CredentialFiles::default();
        }
    }

    /// The configuration of the store, without its addresses.
    pub(super) fn store(&self, data: &Path) -> StoreConfig {
        StoreConfig {
            data: data.to_owned(),
            single: true,
            insecure: self.insecure,
            credentials: self.credentials.clone(),
            ..self.servers.store.clone()
        }
    }

    /// The configuration of the chat, without its addresses.
    pub(super) fn chat(&self) -> ChatConfig {
        ChatConfig {
            name: Some("dev".to_owned()),
            insecure: self.insecure,
            credentials: self.credentials.clone(),
            push: self.push.clone(),
            events: self.events.clone(),
            ..self.servers.chat.clone()
        }
    }

    /// The configuration of the gateway, without its addresses.
    pub(super) fn gateway(&self) -> GatewayConfig {
        GatewayConfig {
            name: Some("dev".to_owned()),
            insecure: self.insecure,
            credentials: self.credentials.clone(),
            ..self.servers.gateway.clone()
        }
    }
}

/// Returns a path in the user's application data directory, or in the current directory if there is
/// no home directory.
fn default_data_dir() -> PathBuf {
    let variable =
        |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    variable("XDG_DATA_HOME")
        .or_else(|| variable("HOME").map(|home| home.join(".local").join("share")))
        .map_or_else(
            || PathBuf::from("switchboard-data"),
            |dir| dir.join("switchboard").join("dev"),
        )
}

settings! {
    /// The settings that `dev` takes under the servers' own names. A setting that is added to a
    /// server is a setting of `dev` too.
    #[derive(Debug, Clone, Deserialize)]
    pub(crate) struct ServerSettings {
        #[serde(flatten)]
        pub(super) gateway: GatewayConfig,
        #[serde(flatten)]
        pub(super) chat: ChatConfig,
        #[serde(flatten)]
        pub(super) store: StoreConfig,
    }
}

/// An unset key must become `None` at any depth, because TOML has no `null`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum SettingValue {
    Section(BTreeMap<String, Option<SettingValue>>),
    Plain(Value),
}

impl Serialize for ServerSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let servers = serde_json::to_value((&self.gateway, &self.chat, &self.store));
        let servers: Vec<BTreeMap<String, Option<SettingValue>>> =
            servers.and_then(serde_json::from_value).map_err(S::Error::custom)?;
        // `DevConfig` serializes these keys itself, with one value for all servers.
        let dev_fields = || DevConfig::FIELDS.iter().chain(CredentialFiles::FIELDS);
        let is_offered =
            |key: &str| !WIRING_KEYS.contains(&key) && dev_fields().all(|field| field.name != key);
        serializer.collect_map(servers.iter().flatten().filter(|(key, _)| is_offered(key)))
    }
}

#[cfg(test)]
mod tests {
    use switchboard_process::config::{ConfigSources, ValueKind, variable_name};

    use super::*;
    use crate::command::settings::list_settings;

    fn keys<C: Config>() -> Vec<String> {
        let defaults = serde_json::to_value(C::default()).unwrap();
        defaults.as_object().unwrap().keys().cloned().collect()
    }

    #[test]
    fn dev_takes_every_setting_of_the_servers() {
        let servers = [keys::<GatewayConfig>(), keys::<ChatConfig>(), keys::<StoreConfig>()];
        for key in servers.concat() {
            assert_ne!(keys::<DevConfig>().contains(&key), WIRING_KEYS.contains(&&*key), "{key}");
        }
    }

    #[test]
    fn any_one_listener_takes_dev_beyond_loopback() {
        assert!(DevConfig::default().is_on_loopback());
        let mut listeners = list_settings::<DevConfig>();
        listeners.retain(|setting| matches!(setting.declaration.kind, ValueKind::Address));
        assert!(listeners.iter().any(|setting| setting.key == "listen_resp"));
        for listener in listeners {
            let settings = [("insecure", "true"), ("resp_password_file", "file")];
            let settings = settings.into_iter().chain([(&*listener.key, "192.0.2.1:1")]);
            let variables = settings.map(|(key, value)| (variable_name(key), value.to_owned()));
            let config: DevConfig = ConfigSources::new().environment(variables).load().unwrap();
            assert!(!config.is_on_loopback(), "{}", listener.key);
        }
    }

    #[test]
    fn each_server_gets_its_settings_and_checks_them() {
        let load = |variables: &[(&str, &str)]| {
            let variable = |it: &(&str, &str)| (format!("SWITCHBOARD_{}", it.0), it.1.to_owned());
            ConfigSources::new().environment(variables.iter().map(variable)).load::<DevConfig>()
        };
        let config = load(&[
            ("SENDS_BURST", "7"),
            ("RECEIPT_MERGE_MS", "8"),
            ("LIMITS__DEVICES_MAX", "9"),
            ("EVENTS__WEBHOOK", "http://localhost/"),
            ("EVENTS__WEBHOOK_SECRET_FILE", "secret"),
        ])
        .unwrap();
        let chat = config.chat();
        let store = config.store("data".as_ref());
        assert_eq!((config.gateway().sends_burst, chat.receipt_merge_ms), (7, 8));
        assert_eq!(store.limits.devices_max, 9);
        assert_eq!(chat.events.webhook.as_deref(), Some("http://localhost/"));
        for (name, value, key) in [("SHARDS", "3", "`shards`"), ("LEASE_MS", "long", "`lease_ms`")]
        {
            let error = load(&[(name, value)]).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
