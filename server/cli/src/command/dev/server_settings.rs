//! The settings of store, chat and gateway that `dev` takes under their own names.

use std::collections::BTreeMap;

use serde::ser::Error as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use switchboard_chat::ChatConfig;
use switchboard_gateway::GatewayConfig;
use switchboard_store::StoreConfig;

/// The value of `shards` that stands for [`shards_for_cores`].
const SHARDS_BY_CORES: u32 = 0;

/// The keys that say how separate processes find each other.
const WIRING_KEYS: &[&str] = &["store", "name", "listen", "advertise", "http", "node_id", "single"];
/// The keys of which `DevConfig` has one value for all servers, or a default of its own.
const DEV_KEYS: &[&str] = &[
    "data",
    "listen_tcp",
    "listen_tls",
    "listen_ws",
    "listen_quic",
    "insecure",
    "cluster_ca",
    "cluster_cert",
    "cluster_key",
    "push",
    "events",
    "log",
    "traces",
];

/// A setting that is added to a server is a setting of `dev` too.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ServerSettings {
    #[serde(flatten)]
    pub(super) gateway: GatewayConfig,
    #[serde(flatten)]
    pub(super) chat: ChatConfig,
    #[serde(flatten)]
    pub(super) store: StoreConfig,
}

impl ServerSettings {
    pub(super) fn shards(&self) -> u32 {
        match self.store.shards {
            SHARDS_BY_CORES => {
                shards_for_cores(std::thread::available_parallelism().map_or(1, usize::from))
            }
            shards => shards,
        }
    }
}

/// A shard can use one core. More shards than cores only make the entries of each smaller.
fn shards_for_cores(cores: usize) -> u32 {
    cores.clamp(4, 16).next_power_of_two() as u32
}

impl Default for ServerSettings {
    fn default() -> Self {
        let store = StoreConfig { shards: SHARDS_BY_CORES, ..StoreConfig::default() };
        Self { gateway: GatewayConfig::default(), chat: ChatConfig::default(), store }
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
        let is_offered = |key: &str| !WIRING_KEYS.contains(&key) && !DEV_KEYS.contains(&key);
        serializer.collect_map(servers.iter().flatten().filter(|(key, _)| is_offered(key)))
    }
}

#[cfg(test)]
mod tests {
    use switchboard_process::config::{Config, ConfigSources};

    use super::*;
    use crate::command::dev::DevConfig;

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
        let (chat, store) = (config.chat(), config.store("data".as_ref()));
        assert_eq!((config.gateway().sends_burst, chat.receipt_merge_ms), (7, 8));
        assert_eq!(store.limits.devices_max, 9);
        assert!([4, 8, 16].contains(&store.shards));
        assert_eq!([1, 4, 6, 96].map(shards_for_cores), [4, 4, 8, 16]);
        assert_eq!(chat.events.webhook.as_deref(), Some("http://localhost/"));
        for (name, value, key) in [("SHARDS", "3", "`shards`"), ("LEASE_MS", "long", "`lease_ms`")]
        {
            let error = load(&[(name, value)]).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
