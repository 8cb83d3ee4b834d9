//! The configuration of a gateway process.

mod attachments;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use switchboard_api::{
    limits as wire,
    limits::{BUDGET_REFILL_NS, BUDGETS},
};
use switchboard_process::{
    config::{Config, Faults, check_tilde, string_list, string_or_list},
    settings,
    shared_settings::{SharedSettings, loopback},
    telemetry::LogConfig,
    tls::CredentialFiles,
    traces::TracesConfig,
};

use crate::limits;

pub use self::attachments::AttachmentsConfig;

settings! {
    /// The configuration of a gateway process. A program disables a listener for devices by setting
    /// its address to `None`.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct GatewayConfig {
        #[shared(SharedSettings)]
        #[serde(deserialize_with = "string_list")]
        pub store: Vec<String>,
        /// Default: gateway@ADDRESS.
        #[shared(SharedSettings)]
        pub name: Option<String>,
        /// Chats and other gateways connect to it. With port 0, any other address that you did not
        /// set gets a free port too, if its default is in use.
        #[shared(SharedSettings)]
        pub listen: SocketAddr = loopback(7415),
        #[shared(SharedSettings)]
        pub advertise: Option<String>,
        /// Address for devices over TCP.
        #[flag]
        pub listen_tcp: Option<SocketAddr> = Some(loopback(7410)),
        /// Address for devices over TLS, with or without WebSocket; off without a certificate.
        #[flag]
        pub listen_tls: Option<SocketAddr> = Some(loopback(7411)),
        /// Address for devices over WebSocket.
        #[flag]
        pub listen_ws: Option<SocketAddr> = Some(loopback(7412)),
        /// Address for devices over QUIC (UDP); off without a certificate.
        #[flag]
        pub listen_quic: Option<SocketAddr> = Some(loopback(7413)),
        /// PEM file with the certificate chain for TLS and QUIC, for example from `switchboard cert
        /// issue`; reloaded when it changes.
        #[flag]
        pub tls_cert: Option<PathBuf>,
        /// PEM file with the private key of `tls_cert`.
        #[flag]
        pub tls_key: Option<PathBuf>,
        /// How often the files with certificates and login keys are checked for changes, ms; 100 to
        /// 86,400,000. SIGHUP reloads them at once.
        pub tls_reload_ms: u64 = 10_000,
        /// Public keys that verify login tokens, as PEM, JWK or JWKS: files, or https:// URLs that
        /// serve the keys.
        ///
        /// A list, or a string with commas.
        #[serde(deserialize_with = "string_list")]
        #[flag(value = "FILE|URL")]
        pub auth_keys: Vec<String>,
        /// File with the shared secret that verifies login tokens signed with HS256, HS384 or
        /// HS512; at least 32 bytes.
        #[flag]
        pub auth_secret_file: Option<PathBuf>,
        /// URL of a service that checks the login tokens that no configured key can verify.
        #[flag(value = "URL")]
        pub auth_url: Option<String>,
        /// Issuers (`iss`) that login tokens may have. Without `auth_keys` and `auth_secret_file`,
        /// their keys are found by OpenID discovery.
        ///
        /// A string or a list. If unset, tokens with any issuer or without one are accepted.
        #[serde(deserialize_with = "string_or_list")]
        #[flag(value = "ISS")]
        pub auth_issuer: Vec<String>,
        /// Audiences (`aud`) that login tokens may have.
        ///
        /// A string or a list. Required if keys are found by discovery. If unset, a token with an
        /// audience is refused, because it may be meant for another service.
        #[serde(deserialize_with = "string_or_list")]
        #[flag(value = "AUD")]
        pub auth_audience: Vec<String>,
        /// Claim of login tokens that names the user, instead of `sub`.
        ///
        /// Dots lead into nested objects.
        #[flag(value = "CLAIM")]
        pub auth_user_claim: Option<String>,
        /// Check no login token: whoever reaches the gateway can log in as any user. Has no effect
        /// if `auth_keys`, `auth_secret_file`, `auth_url` or `auth_issuer` is set.
        ///
        /// A gateway does not start without one of these five settings.
        #[flag]
        pub accept_any_token: bool,
        /// A file with a public key that is accepted too, without turning discovery off. Not
        /// configurable: `dev` sets it.
        #[serde(skip)]
        pub additional_auth_key: Option<PathBuf>,
        #[shared(SharedSettings)]
        pub http: SocketAddr = loopback(7416),
        #[shared(SharedSettings)]
        pub insecure: bool,
        #[shared(SharedSettings)]
        #[serde(flatten)]
        pub credentials: CredentialFiles,
        /// How often a device must send a frame, ms; 1,000 to 3,600,000.
        pub keepalive_ms: u32 = 30_000,
        /// How long a device may take from the start of its connection to its Hello, handshakes
        /// included, ms; 10 to 600,000.
        pub hello_timeout_ms: u64 = wire::HELLO_TIMEOUT_MS,
        /// A device is disconnected if it reads almost nothing for this long while frames are
        /// queued for it, ms; 100 to 3,600,000.
        pub write_stall_ms: u64 = 60_000,
        /// Maximum number of unacknowledged deliveries, if the device does not request a window
        /// size; 1 to 1,024.
        pub window_default: u32 = wire::WINDOW_DEFAULT,
        /// How often the gateway searches for messages whose push was lost, ms; 50 to 25,000.
        pub reconcile_ms: u64 = 20_000,
        /// The longest time that acknowledged messages wait to be removed together, ms; 0 to 250.
        /// If the gateway dies meanwhile, they are delivered again.
        pub ack_delay_ms: u64 = limits::ACK_DELAY_MS_MAX,
        /// Whether a *delivered* receipt goes straight to a sender who is connected. It is then
        /// stored only if the sender's device does not acknowledge it within 2 s.
        pub direct_receipts: bool = true,
        /// How many sends one device may make per second, averaged over time; at least 1. A
        /// multiple of the default also multiplies those `budgets` that have their default.
        pub sends_per_second: u32 = wire::SENDS_PER_SECOND,
        /// How many sends one device may make at once; 1 to 512.
        pub sends_burst: u32 = wire::SENDS_BURST,
        /// Maximum number of connections from one address. 0: no limit. Loopback has no limit by
        /// default.
        pub connections_per_address_max: u32 = wire::CONNECTIONS_PER_ADDRESS_MAX,
        /// Whether `connections_per_address_max` applies to loopback too, for example behind a
        /// tunnel on the same machine.
        pub limit_loopback: bool,
        /// Addresses or networks of the proxies and load balancers in front of the gateway, such as
        /// `10.0.0.0/24`. A list, or a string with commas. The proxies tell the gateway the address
        /// of the device, with the PROXY protocol or, on WebSocket, with `X-Forwarded-For`.
        #[serde(deserialize_with = "network_list")]
        pub trusted_proxies: Vec<IpNet>,
        /// Origins of the web pages that may open a WebSocket, such as `https://chat.example.org`.
        /// A list, or a string with commas. Empty: all. While `dev` checks no tokens, it allows
        /// only these and the pages on loopback.
        #[serde(deserialize_with = "string_list")]
        pub allowed_origins: Vec<String>,
        /// True if only pages on loopback and those of `allowed_origins` may open a WebSocket. Not
        /// configurable: `dev` sets it.
        #[serde(skip)]
        pub expects_local_pages: bool,
        /// What one user may do in an hour.
        pub budgets: BudgetsConfig,
        /// Where attachments and backups of devices are stored.
        pub attachments: AttachmentsConfig,
        #[shared(SharedSettings)]
        pub log: LogConfig,
        #[shared(SharedSettings)]
        pub traces: TracesConfig,
    }
}

impl Config for GatewayConfig {
    fn validate(&self, faults: &mut Faults) {
        faults.check_store_addresses(&self.store);
        faults.check_name(self.name.as_deref(), wire::NAME_BYTES_MAX);
        faults.check_advertise(self.advertise.as_deref(), self.listen, wire::ADDRESS_BYTES_MAX);
        self.credentials.validate(faults);
        let is_plain_text_allowed = self.insecure || self.credentials.are_set();
        faults.check_plain_text("listen", self.listen, is_plain_text_allowed);
        faults.check_plain_text("http", self.http, self.insecure);
        for (key, address) in [("listen_tcp", self.listen_tcp), ("listen_ws", self.listen_ws)] {
            if let Some(address) = address {
                faults.check_plain_text(key, address, self.insecure);
            }
        }
        let has_tls = self.tls_cert.is_some() && self.listen_tls.or(self.listen_quic).is_some();
        faults.check(
            self.listen_tcp.is_some() || self.listen_ws.is_some() || has_tls,
            "listen_tcp",
            "is unset, like all other device listeners: set at least one",
        );
        self.validate_tls(faults);
        self.validate_auth(faults);
        faults.check_range("keepalive_ms", self.keepalive_ms, 1_000, 3_600_000);
        faults.check_range("hello_timeout_ms", self.hello_timeout_ms, 10, 600_000);
        faults.check_range("write_stall_ms", self.write_stall_ms, 100, 3_600_000);
        faults.check_range("window_default", self.window_default, 1, wire::WINDOW_MAX);
        // With at most 25 s, a connected device gets every message within 30 s, even if a process
        // fails.
        faults.check_range("reconcile_ms", self.reconcile_ms, 50, 25_000);
        faults.check_range("ack_delay_ms", self.ack_delay_ms, 0, limits::ACK_DELAY_MS_MAX);
        faults.check_range("sends_per_second", self.sends_per_second, 1, 1_000_000);
        let burst_max = u32::try_from(limits::SENDS_PENDING_MAX).unwrap_or(u32::MAX);
        faults.check_range("sends_burst", self.sends_burst, 1, burst_max);
        for origin in &self.allowed_origins {
            let message =
                format!("has the invalid origin `{origin}`: must be scheme://host[:port]");
            faults.check(is_origin(origin), "allowed_origins", &message);
        }
        self.budgets.validate(faults);
        self.attachments.validate(self.insecure, faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

/// Whether a browser can send `text` as the origin of a page. Local files have the origin `null`,
/// or `file://` in Electron.
fn is_origin(text: &str) -> bool {
    let host = text.split_once("://").map(|(_, host)| host);
    matches!(text, "null" | "file://")
        || host
            .is_some_and(|host| !host.is_empty() && !host.contains(['/', '*', ' ', '?', '#', '@']))
}

/// Reads a list of networks. A single address counts as a network with one address.
fn network_list<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<IpNet>, D::Error> {
    let parse = |text: String| {
        let address = text.parse().map(|address: IpAddr| IpNet::from(address));
        let invalid = format!("invalid network `{text}`: must be an address, or like 10.0.0.0/8");
        address.or_else(|_| text.parse()).map_err(|_| D::Error::custom(invalid))
    };
    string_list(value)?.into_iter().map(parse).collect()
}

impl GatewayConfig {
    /// Whether a login needs a valid token.
    #[must_use]
    pub fn checks_tokens(&self) -> bool {
        self.has_keys() || self.auth_url.is_some()
    }

    fn has_keys(&self) -> bool {
        !self.auth_keys.is_empty()
            || self.auth_secret_file.is_some()
            || self.additional_auth_key.is_some()
            || self.uses_discovery()
    }

    /// Whether the issuers are asked for their keys.
    pub(crate) fn uses_discovery(&self) -> bool {
        !self.auth_issuer.is_empty() && self.auth_keys.is_empty() && self.auth_secret_file.is_none()
    }

    /// The URLs of the issuers' discovery documents. Empty unless discovery is used.
    pub(crate) fn discovery_urls(&self) -> Vec<String> {
        let issuers =
            self.auth_issuer.iter().filter(|it| self.uses_discovery() && it.contains("://"));
        let issuers = issuers.map(|issuer| issuer.trim_end_matches('/'));
        issuers.map(|issuer| format!("{issuer}/.well-known/openid-configuration")).collect()
    }

    pub(crate) fn keepalive(&self) -> Duration {
        Duration::from_millis(self.keepalive_ms.into())
    }

    fn validate_auth(&self, faults: &mut Faults) {
        for fault in self.auth_keys.iter().filter_map(|source| check_tilde(source.as_ref()).err()) {
            faults.add("auth_keys", &fault);
        }
        let urls = self.auth_keys.iter().filter(|source| source.contains("://"));
        let urls = urls.map(|url| ("auth_keys", url));
        for (key, url) in urls.chain(self.auth_url.iter().map(|url| ("auth_url", url))) {
            faults.check_url(key, url, self.insecure);
        }
        faults.check(
            self.auth_audience.is_empty() || self.has_keys(),
            "auth_audience",
            "has no effect: set `auth_issuer`, `auth_keys` or `auth_secret_file` too",
        );
        faults.check(
            self.auth_user_claim.is_none() || self.checks_tokens(),
            "auth_user_claim",
            "has no effect: set `auth_issuer`, `auth_keys`, `auth_secret_file` or `auth_url` too",
        );
        if self.uses_discovery() {
            self.auth_issuer.iter().for_each(|issuer| self.validate_discovery(issuer, faults));
            faults.check(
                !self.auth_audience.is_empty(),
                "auth_audience",
                "is missing, so the tokens of `auth_issuer` for other applications could log in: \
                 set it to the `aud` of your application's tokens (--auth-audience, or \
                 `gateway.authAudience` in Helm)",
            );
        }
    }

    fn validate_discovery(&self, issuer: &str, faults: &mut Faults) {
        if issuer.contains("://") {
            faults.check_url("auth_issuer", issuer, self.insecure);
        } else {
            faults.check(
                self.auth_issuer.contains(&format!("https://{issuer}")),
                "auth_issuer",
                "is not a URL at which keys can be found: set `auth_keys` or `auth_secret_file` too",
            );
        }
        faults.check(
            !issuer.contains(['?', '@']) && !issuer.contains("/.well-known/"),
            "auth_issuer",
            "must be the `iss` of the tokens, without credentials, a query or `/.well-known/…`",
        );
    }

    fn validate_tls(&self, faults: &mut Faults) {
        let is_complete = self.tls_cert.is_some() == self.tls_key.is_some();
        faults.check(is_complete, "tls_cert", "and `tls_key` must be set together");
        let default = Self::default();
        for (key, address, default) in [
            ("listen_tls", self.listen_tls, default.listen_tls),
            ("listen_quic", self.listen_quic, default.listen_quic),
        ] {
            // The default addresses are set even without a certificate. Only an address that
            // differs from the default shows that the operator wants this listener.
            let is_requested = address.is_some() && address != default;
            faults.check(
                !is_requested || self.tls_cert.is_some(),
                key,
                "needs a certificate: set `tls_cert` and `tls_key`; `switchboard cert` makes one",
            );
        }
        faults.check_range("tls_reload_ms", self.tls_reload_ms, 100, 86_400_000);
    }
}

settings! {
    /// What all devices of one user may do in an hour, or at once. The back end can multiply these
    /// amounts for a user.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    #[non_exhaustive]
    pub struct BudgetsConfig {
        /// Messages that a user may send in an hour. A copy for the user's own devices counts too.
        pub messages: u64 = 36_000,
        /// Bytes of message bodies that a user may send in an hour.
        pub message_bytes: u64 = 128 << 20,
        /// Messages that a user may mark as read in an hour.
        pub read_receipts: u64 = 36_000,
        /// Users to whom a user may write for the first time in an hour.
        pub new_recipients: u64 = 3_600,
        /// How many one-time keys of other users a user may request in an hour.
        pub key_claims: u64 = 10_000,
        /// Bytes of keys and lists of devices that a user may publish in an hour.
        pub key_bytes: u64 = 8 << 20,
        /// Entries of the access list that a user may change in an hour. Removing a device counts
        /// as 50.
        pub account_changes: u64 = 10_000,
        /// Reports that a user may make in an hour.
        pub reports: u64 = 120,
    }
}

impl BudgetsConfig {
    /// The name and the amount of each budget, in the order of `v1::Budget`.
    pub(crate) fn amounts(&self) -> [(&'static str, u64); BUDGETS] {
        [
            ("messages", self.messages),
            ("message_bytes", self.message_bytes),
            ("read_receipts", self.read_receipts),
            ("new_recipients", self.new_recipients),
            ("key_claims", self.key_claims),
            ("key_bytes", self.key_bytes),
            ("account_changes", self.account_changes),
            ("reports", self.reports),
        ]
    }

    fn validate(&self, faults: &mut Faults) {
        for (name, amount) in self.amounts() {
            faults.check_range(&format!("budgets.{name}"), amount, 1, BUDGET_REFILL_NS);
        }
    }
}

#[cfg(test)]
mod tests {
    use switchboard_process::config::ConfigSources;

    use super::*;

    fn describe_faults(config: &GatewayConfig) -> String {
        let mut faults = Faults::default();
        config.validate(&mut faults);
        faults.to_string()
    }

    #[test]
    fn the_default_is_valid() {
        assert_eq!(describe_faults(&GatewayConfig::default()), "");
    }

    #[test]
    fn all_faults_are_reported_together() {
        let config = GatewayConfig {
            store: vec!["nowhere".into()],
            name: Some("\x1b[2J".into()),
            listen: "0.0.0.0:7415".parse().unwrap(),
            listen_tcp: None,
            listen_ws: None,
            listen_quic: Some("127.0.0.1:1".parse().unwrap()),
            tls_key: Some("key.pem".into()),
            reconcile_ms: 60_000,
            sends_burst: 0,
            allowed_origins: vec!["https://chat.example.org/".into()],
            ..GatewayConfig::default()
        };
        let text = describe_faults(&config);
        for key in [
            "`store`",
            "`name`",
            "`advertise`",
            "`listen`",
            "`listen_tcp`",
            "`reconcile_ms`",
            "`listen_quic`",
            "`tls_cert`",
            "`allowed_origins`",
        ] {
            assert!(text.contains(key), "{key} in {text}");
        }
        assert!(text.contains("`sends_burst`"), "{text}");
    }

    #[test]
    fn plain_text_beyond_loopback_needs_a_flag() {
        let exposed = GatewayConfig {
            listen_tcp: Some("192.0.2.1:7410".parse().unwrap()),
            ..GatewayConfig::default()
        };
        let text = describe_faults(&exposed);
        assert!(text.contains("`listen_tcp`") && text.contains("insecure"), "{text}");
        assert_eq!(describe_faults(&GatewayConfig { insecure: true, ..exposed }), "");
    }

    #[test]
    fn login_settings_that_cannot_work_are_refused() {
        let with_issuer = |issuer: &str| GatewayConfig {
            auth_issuer: vec![issuer.to_owned()],
            auth_audience: vec!["app".to_owned()],
            ..GatewayConfig::default()
        };
        assert!(with_issuer("https://login.example.org").checks_tokens());
        assert_eq!(describe_faults(&with_issuer("https://login.example.org")), "");
        let auth_user_claim = Some("uid".to_owned());
        for (config, key) in [
            (with_issuer("app"), "`auth_issuer`"),
            (with_issuer("http://login.example.org"), "`auth_issuer`"),
            (with_issuer("https://a.org/.well-known/openid-configuration"), "`auth_issuer`"),
            (GatewayConfig { auth_user_claim, ..GatewayConfig::default() }, "`auth_user_claim`"),
        ] {
            assert!(describe_faults(&config).contains(key), "{config:?}");
        }
    }

    #[test]
    fn an_issuer_needs_an_audience_if_its_keys_come_from_discovery() {
        let discovering = GatewayConfig {
            auth_issuer: vec!["https://login.example.org".to_owned()],
            ..GatewayConfig::default()
        };
        assert!(describe_faults(&discovering).contains("`auth_audience` is missing"));
        let with_keys = GatewayConfig { auth_keys: vec!["key.pub".to_owned()], ..discovering };
        assert_eq!(describe_faults(&with_keys), "");
    }

    #[test]
    fn a_bucket_needs_exactly_one_whole_kind_of_credentials() {
        let key = "ACCESS_KEY_ID SECRET_FILE";
        let file = "CREDENTIALS_FILE";
        let identity = "WEB_IDENTITY_FILE ROLE_ARN STS_URL";
        let load = |kinds: &[&str]| {
            let names =
                ["URL", "BUCKET"].into_iter().chain(kinds.iter().flat_map(|it| it.split(' ')));
            let variables = names.map(|name| {
                let value = if name.ends_with("URL") { "https://s3.example.org" } else { "x" };
                (format!("SWITCHBOARD_ATTACHMENTS__S3_{name}"), value.to_owned())
            });
            ConfigSources::new().environment(variables).load::<GatewayConfig>()
        };
        for kind in [key, file, identity] {
            assert_eq!(describe_faults(&load(&[kind]).unwrap()), "");
        }
        for (kinds, named) in [
            (&[][..], "s3_access_key_id"),
            (&[key, file], "s3_secret_file"),
            (&[file, identity], "s3_web_identity_file"),
            (&["WEB_IDENTITY_FILE"], "s3_role_arn"),
        ] {
            let text = load(kinds).map_or_else(|it| it.to_string(), |it| describe_faults(&it));
            assert!(text.contains(named), "{kinds:?}: {text}");
        }
    }

    #[test]
    fn proxies_are_networks_or_addresses() {
        let load = |value: &str| {
            let variable = ("SWITCHBOARD_TRUSTED_PROXIES".to_owned(), value.to_owned());
            ConfigSources::new().environment([variable]).load::<GatewayConfig>()
        };
        let networks = load("10.0.0.0/8, 192.0.2.1, 2001:db8::/32").unwrap().trusted_proxies;
        let shown: Vec<String> = networks.iter().map(IpNet::to_string).collect();
        assert_eq!(shown, ["10.0.0.0/8", "192.0.2.1/32", "2001:db8::/32"]);
        let text = load("10.0.0.0/8,balancer").unwrap_err().to_string();
        assert!(text.contains("trusted_proxies") && text.contains("`balancer`"), "{text}");
    }
}
