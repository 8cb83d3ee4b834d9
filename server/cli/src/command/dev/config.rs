//! The configuration of `dev`, with its defaults and checks.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use switchboard_chat::{ChatConfig, EventsConfig, PushConfig};
use switchboard_gateway::GatewayConfig;
use switchboard_process::config::{Config, Faults};
use switchboard_process::telemetry::LogConfig;
use switchboard_process::tls::{CertificateRole, CredentialFiles};
use switchboard_process::traces::TracesConfig;
use switchboard_store::StoreConfig;

use super::server_settings::ServerSettings;
use crate::command::credentials::require_roles;

/// Store, chat and gateway share one certificate, so it needs all these roles.
pub(super) const SERVER_ROLES: [CertificateRole; 3] =
    [CertificateRole::Node, CertificateRole::Chat, CertificateRole::Gateway];

/// Push services require a contact address.
const VAPID_SUBJECT: &str = "mailto:switchboard-dev@example.org";

/// The configuration of `dev`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DevConfig {
    /// The data directory. If `XDG_DATA_HOME` is set, it replaces `~/.local/share` in the default.
    pub(crate) data: PathBuf,
    /// Use a temporary data directory, which is removed at the end.
    pub(super) ephemeral: bool,
    /// Address for devices over TCP.
    pub(super) listen_tcp: SocketAddr,
    /// Address for devices over TLS.
    pub(super) listen_tls: SocketAddr,
    /// Address for devices over WebSocket.
    pub(super) listen_ws: SocketAddr,
    /// Address for devices over QUIC.
    pub(super) listen_quic: SocketAddr,
    /// Address for gRPC of the store.
    pub(super) listen_store: SocketAddr,
    /// Address for gRPC of the gateway.
    pub(super) listen_gateway: SocketAddr,
    /// Address for gRPC of the chat.
    pub(super) listen_chat: SocketAddr,
    /// Address for the web chat, the console, the HTTP API, and health and metrics of the store.
    pub(super) http_store: SocketAddr,
    /// Address for health and metrics of the gateway.
    pub(super) http_gateway: SocketAddr,
    /// Address for health and metrics of the chat.
    pub(super) http_chat: SocketAddr,
    /// Allows plain text and unchecked tokens even on addresses that other machines can reach.
    pub(super) insecure: bool,
    /// Store, chat and gateway share the certificate.
    #[serde(flatten)]
    pub(super) credentials: CredentialFiles,
    #[serde(flatten)]
    pub(super) servers: ServerSettings,
    /// Wake-ups for devices that are not connected. Without `vapid_key_file`, `dev`
    /// keeps a key in the data directory.
    pub(super) push: PushConfig,
    /// Events for the operator's back end.
    pub(super) events: EventsConfig,
    /// Logging.
    pub(super) log: LogConfig,
    /// Which messages are traced, and where their spans go.
    pub(super) traces: TracesConfig,
}

impl Default for DevConfig {
    fn default() -> Self {
        let port = |port| SocketAddr::from(([127, 0, 0, 1], port));
        DevConfig {
            data: default_data_dir(),
            ephemeral: false,
            listen_tcp: port(7410),
            listen_tls: port(7411),
            listen_ws: port(7412),
            listen_quic: port(7413),
            listen_store: port(7400),
            listen_gateway: port(7415),
            listen_chat: port(7420),
            http_store: port(7401),
            http_gateway: port(7416),
            http_chat: port(7421),
            insecure: false,
            credentials: CredentialFiles::default(),
            servers: ServerSettings::default(),
            events: EventsConfig::default(),
            push: PushConfig { vapid_subject: VAPID_SUBJECT.to_owned(), ..PushConfig::default() },
            log: LogConfig {
                filter: "warn,openraft=error,traces=info".to_owned(),
                ..LogConfig::default()
            },
            // Only messages that ask for it are traced, so that the terminal stays quiet.
            traces: TracesConfig { one_in: u32::MAX, ..TracesConfig::default() },
        }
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
            ("listen_tls", self.listen_tls),
            ("listen_ws", self.listen_ws),
            ("listen_quic", self.listen_quic),
            ("http_store", self.http_store),
            ("http_gateway", self.http_gateway),
            ("http_chat", self.http_chat),
        ] {
            faults.check_plain_text(key, address, self.insecure);
        }
        self.store(&self.data).validate(faults);
        self.chat().validate(faults);
        self.gateway().validate(faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

impl DevConfig {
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
            shards: self.servers.shards(),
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
