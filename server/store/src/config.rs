//! The configuration of a store process.

use std::{collections::BTreeSet, net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use switchboard_admin::limits::{REPLACE_AFTER, REPLACE_AFTER_MIN};
use switchboard_api::{limits as contract, v1, validate};
use switchboard_engine::{
    Rules,
    internal::{AccessPolicy, Formats},
};
use switchboard_http::decode_hex;
use switchboard_node::Scope;
use switchboard_process::{
    config::{Config, Faults, SettingType, ValueKind, is_host_port},
    settings,
    shared_settings::{SharedSettings, loopback},
    telemetry::LogConfig,
    tls::CredentialFiles,
    traces::TracesConfig,
};

/// openraft logs every election of every group at INFO, so only its errors are logged.
const LOG_FILTER: &str = "info,openraft=error";

settings! {
    /// The configuration of a store process. The fields are the keys of its TOML file.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct StoreConfig {
        /// Data directory; created if missing. Required.
        #[flag(value = "DIR")]
        pub data: PathBuf,
        /// Id of this node, at least 1.
        ///
        /// It must differ from the ids of all other nodes, including removed ones.
        #[flag]
        pub node_id: u64 = 1,
        /// Create a cluster that has only this node, when the node starts for the first time.
        #[flag]
        pub single: bool,
        /// All nodes of a new cluster as ID=HOST:PORT, with this one. They create it when all of
        /// them run.
        ///
        /// Give each the same list. It has no effect on a node that belongs to a cluster.
        #[flag(value = "1=A,2=A,3=A")]
        pub peers: Vec<String>,
        /// API keys with the scope `values` that a cluster of `single` or `peers` begins with, each
        /// as NAME=SHA256 with the hash in hexadecimal. A key that is revoked does not return.
        pub first_api_keys: Vec<String>,
        /// Number of shards of a new cluster: a power of two from 1 to 4,096, which `shard split`
        /// can raise later. 0 means the default, which is one.
        #[flag]
        pub shards: u32,
        #[shared(SharedSettings)]
        pub listen: SocketAddr = loopback(7400),
        #[shared(SharedSettings)]
        pub advertise: String = String::new(),
        /// It also serves the console and the HTTP API.
        #[shared(SharedSettings)]
        pub http: SocketAddr = loopback(7401),
        /// Address for the Redis protocol, such as 127.0.0.1:6379. Without it, that protocol is
        /// off.
        ///
        /// Clients need an API key with the scope `values` if the address is not loopback, or if
        /// the cluster has certificates. They can also use a password: see `resp_password_file`.
        #[flag]
        pub listen_resp: Option<SocketAddr>,
        /// File with a password for Redis clients, or with two on two lines. Clients must then log
        /// in, also on loopback.
        ///
        /// Changes take effect without a restart. The variable `SWITCHBOARD_RESP_PASSWORD` can
        /// have the same text instead.
        #[flag]
        pub resp_password_file: Option<PathBuf>,
        /// Which commands of a Redis client take effect in their order if there are several shards:
        /// all of a `connection`, or those of each `key` or hash tag.
        ///
        /// With `key`, the shards work on a pipeline side by side.
        #[flag]
        pub resp_order: RespOrder = RespOrder::Connection,
        /// PEM file with the certificate chain for `listen_resp`, which then accepts only TLS.
        #[flag]
        pub tls_resp_cert: Option<PathBuf>,
        /// PEM file with the private key of `tls_resp_cert`.
        #[flag]
        pub tls_resp_key: Option<PathBuf>,
        /// Every client may then make operator calls.
        #[shared(SharedSettings)]
        pub insecure: bool,
        #[shared(SharedSettings)]
        #[serde(flatten)]
        pub credentials: CredentialFiles,
        /// How long a gateway or chat process counts as alive without a renewal, in ms; 1,000 to
        /// 600,000.
        pub lease_ms: u64 = contract::LEASE_MS,
        /// Logins per second that all gateways together may accept. The node that leads the meta
        /// group divides this budget among the gateways, and reduces it as proposals queue up. 0
        /// means up to 10,000 for each core of that node, and fewer while logins delay commits; at
        /// most 1,000,000. Each gateway gets at least 1.
        pub logins_per_second: u32,
        /// Bytes of log that a shard writes between two checkpoints; 1 MiB to 16 GiB. A large
        /// shard writes up to four times as much, and at least the size of its last checkpoint.
        pub checkpoint_bytes: u64 = switchboard_raft::limits::CHECKPOINT_BYTES,
        /// If the log grows beyond this size, the shard that still needs the oldest segment writes
        /// a checkpoint; 16 MiB to 1 TiB.
        pub log_bytes_max: u64 = switchboard_raft::limits::LOG_BYTES_MAX,
        /// The shortest election timeout in milliseconds; 250 to 2,000. A dead leader is replaced
        /// after about three times this. Raise it if machines pause for long. Slow disks need no
        /// higher value: the timeout grows while syncs are slow.
        pub election_timeout_ms: u64 = switchboard_raft::limits::ELECTION_TIMEOUT.as_millis() as u64,
        /// How long a node may be silent before its replicas are copied to other nodes, ms; at least
        /// 1,000. 0 turns that off. Give all nodes the same value.
        #[flag(value = "MS")]
        pub replace_after_ms: u64 = REPLACE_AFTER.as_millis() as u64,
        /// The size of a log segment; 4 MiB to 256 MiB.
        pub segment_bytes: u64 = 64 << 20,
        /// Who may write to users who have no policy of their own: `everybody` or `allowed_only`.
        /// Give all nodes the same value.
        pub access_policy: DefaultPolicy = DefaultPolicy::Everybody,
        /// The limits of mailboxes and devices.
        pub limits: LimitsConfig,
        #[shared(SharedSettings)]
        pub log: LogConfig = LogConfig { filter: LOG_FILTER.to_owned(), ..LogConfig::default() },
        #[shared(SharedSettings)]
        pub traces: TracesConfig,
        /// The formats that the node reads. Not configurable: only tests change them.
        #[serde(skip)]
        pub formats: Formats = Formats::OF_THIS_BUILD,
    }
}

/// Which commands of a Redis client take effect in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RespOrder {
    /// All commands of a connection.
    Connection,
    /// The commands with the same key or hash tag.
    Key,
}

impl SettingType for RespOrder {
    const KIND: ValueKind = ValueKind::Text;
}

/// Who may write to users who have no policy of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DefaultPolicy {
    /// Every user who is neither blocked nor forbidden.
    Everybody,
    /// Only users whom the recipient or the back end has allowed.
    AllowedOnly,
}

impl SettingType for DefaultPolicy {
    const KIND: ValueKind = ValueKind::Text;
}

impl From<DefaultPolicy> for AccessPolicy {
    fn from(policy: DefaultPolicy) -> Self {
        match policy {
            DefaultPolicy::Everybody => Self::Everybody,
            DefaultPolicy::AllowedOnly => Self::AllowedOnly,
        }
    }
}

settings! {
    /// Limits of mailboxes, devices, duplicate detection and proposals. The limits on waiting
    /// commands and on memory apply to the shards that this node leads. The other limits are
    /// replicated state. After a restart with changed values, each shard's leader proposes them.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct LimitsConfig {
        /// Maximum number of messages in a mailbox; 10 to 1,000,000.
        pub mailbox_messages_max: u32 = Rules::default().mailbox_messages_max,
        /// Maximum total size of the message bodies in a mailbox; 64 KiB to 16 GiB.
        pub mailbox_bytes_max: u64 = Rules::default().mailbox_bytes_max,
        /// Maximum number of devices per user, including the primary one; 1 to 16.
        pub devices_max: u16 = Rules::default().devices_max,
        /// The default and longest time to live of a message, in ms; 1 second to 30 days.
        pub ttl_ms_max: u64 = Rules::default().ttl_ms_max,
        /// How far back a shard detects duplicate message ids, in ms of log time; 1 second to 1
        /// day.
        pub dedup_horizon_ms: u64 = Rules::default().dedup_horizon_ms,
        /// How many message ids a shard keeps to detect duplicates; 1,000 to 100,000,000. If the
        /// cluster has the default number of shards, they together keep at least 16 times as many.
        pub dedup_ids_max: u32 = Rules::default().dedup_ids_max,
        /// Drop the oldest messages of a full mailbox to make room, although they were already
        /// reported as sent. If false, new messages are refused (MAILBOX_FULL). A user's message
        /// drops only messages of the same sender.
        pub mailbox_drop_oldest: bool = Rules::default().drop_oldest,
        /// The memory that all values of the cluster may take, counted once for all replicas; at
        /// least 1 MiB. A shard may use what the others do not, if its nodes can hold it. Give all
        /// nodes the same value. 0 means as much as the smallest machine or container can hold.
        pub value_memory_bytes_max: u64,
        /// Maximum number of queued commands per shard. Further commands are refused (OVERLOADED).
        pub waiting_items_max: usize = switchboard_raft::limits::WAITING_ITEMS_MAX,
        /// Maximum total size of the queued commands per shard. Further commands are refused
        /// (OVERLOADED).
        pub waiting_bytes_max: usize = switchboard_raft::limits::WAITING_BYTES_MAX,
    }
}

impl LimitsConfig {
    /// Returns the limits that are part of each shard's replicated state.
    pub(crate) fn rules(&self) -> Rules {
        Rules {
            mailbox_messages_max: self.mailbox_messages_max,
            mailbox_bytes_max: self.mailbox_bytes_max,
            devices_max: self.devices_max,
            ttl_ms_max: self.ttl_ms_max,
            dedup_horizon_ms: self.dedup_horizon_ms,
            dedup_ids_max: self.dedup_ids_max,
            drop_oldest: self.mailbox_drop_oldest,
            ..Rules::default()
        }
    }

    fn validate(&self, faults: &mut Faults) {
        let key = |name: &str| format!("limits.{name}");
        faults.check_range(&key("mailbox_messages_max"), self.mailbox_messages_max, 10, 1_000_000);
        let min = contract::BODY_BYTES_MAX as u64;
        let max = 16 << 30;
        faults.check_range(&key("mailbox_bytes_max"), self.mailbox_bytes_max, min, max);
        let devices_max = contract::DEVICES_PER_USER_MAX as u16;
        faults.check_range(&key("devices_max"), self.devices_max, 1, devices_max);
        faults.check_range(&key("ttl_ms_max"), self.ttl_ms_max, 1_000, contract::TTL_MS_MAX);
        let day_ms = 24 * 60 * 60 * 1000;
        faults.check_range(&key("dedup_horizon_ms"), self.dedup_horizon_ms, 1_000, day_ms);
        faults.check_range(&key("dedup_ids_max"), self.dedup_ids_max, 1_000, 100_000_000);
        if let bytes @ 1.. = self.value_memory_bytes_max {
            faults.check_range(&key("value_memory_bytes_max"), bytes, 1 << 20, 1 << 50);
        }
        let items_min = contract::ITEMS_PER_BATCH_MAX;
        faults.check_range(&key("waiting_items_max"), self.waiting_items_max, items_min, 1 << 20);
        let bytes_min = contract::REQUEST_BYTES_MAX;
        faults.check_range(&key("waiting_bytes_max"), self.waiting_bytes_max, bytes_min, 1 << 30);
    }
}

/// Parses a node of a cluster, written as `ID=HOST:PORT`.
///
/// # Errors
/// Says which form the text must have.
pub fn parse_peer(text: &str) -> Result<v1::NodeInfo, String> {
    let invalid = || "must have the form ID=HOST:PORT, with an ID of at least 1".to_owned();
    let (id, address) = text.split_once('=').ok_or_else(invalid)?;
    if address.contains('=') {
        return Err("must have commas between its nodes".to_owned());
    }
    let node_id: u64 = id.parse().map_err(|_| invalid())?;
    if node_id == 0 || !is_host_port(address) {
        return Err(invalid());
    }
    Ok(v1::NodeInfo { node_id, address: address.to_owned() })
}

/// Parses an entry of `first_api_keys`. Returns `None` unless it has the form NAME=SHA256.
#[must_use]
pub fn parse_first_api_key(text: &str) -> Option<v1::CreateApiKeyRequest> {
    let (name, digits) = text.rsplit_once('=')?;
    validate::api_key_name(name).ok()?;
    let sha256 = decode_hex(digits.as_bytes()).filter(|hash| hash.len() == 32)?;
    let scopes = vec![Scope::Values.name().to_owned()];
    Some(v1::CreateApiKeyRequest { name: name.to_owned(), scopes, sha256, ..Default::default() })
}

impl StoreConfig {
    /// The valid `peers`, sorted by id.
    pub(crate) fn founders(&self) -> Vec<v1::NodeInfo> {
        let mut founders = Vec::from_iter(self.peers.iter().flat_map(|peer| parse_peer(peer)));
        founders.sort_by_key(|peer| peer.node_id);
        founders
    }

    /// The valid `first_api_keys`.
    pub(crate) fn first_key_requests(&self) -> Vec<v1::CreateApiKeyRequest> {
        self.first_api_keys.iter().filter_map(|key| parse_first_api_key(key)).collect()
    }

    fn validate_founding(&self, faults: &mut Faults) {
        let are_keys_valid = self.first_key_requests().len() == self.first_api_keys.len();
        let form = "must have the form NAME=SHA256, with 64 hexadecimal digits";
        faults.check(are_keys_valid, "first_api_keys", form);
        if self.peers.is_empty() {
            return;
        }
        for peer in &self.peers {
            if let Err(form) = parse_peer(peer) {
                faults.add("peers", &format!("has `{peer}`; each {form}"));
            }
        }
        let founders = self.founders();
        let ids = BTreeSet::from_iter(founders.iter().map(|peer| peer.node_id));
        let addresses = BTreeSet::from_iter(founders.iter().map(|peer| &peer.address));
        let are_distinct = ids.len().min(addresses.len()) == founders.len();
        faults.check(are_distinct, "peers", "has an id or an address twice");
        let missing = format!("lacks this node, {}: add it, or correct --node-id", self.node_id);
        faults.check(ids.contains(&self.node_id), "peers", &missing);
        faults.check(self.peers.len() > 1, "peers", "has only one node: set `single` instead");
        faults.check(!self.single, "peers", "and `single` exclude each other: remove one");
    }
}

impl Config for StoreConfig {
    fn validate(&self, faults: &mut Faults) {
        let has_data = !self.data.as_os_str().is_empty();
        faults.check(has_data, "data", "is missing: set the data directory with --data DIR");
        faults.check_range("node_id", self.node_id, 1, u64::from(u32::MAX));
        faults.check_range("shards", self.shards, 0, contract::SHARDS_MAX);
        faults.check(
            self.shards == 0 || self.shards.is_power_of_two(),
            "shards",
            &format!("is {}; it must be a power of two", self.shards),
        );
        self.validate_founding(faults);
        self.credentials.validate(faults);
        let is_plain_text_allowed = self.insecure || self.credentials.are_set();
        faults.check_plain_text("listen", self.listen, is_plain_text_allowed);
        faults.check_plain_text("http", self.http, self.insecure);
        let has_tls = self.tls_resp_cert.is_some();
        let unpaired = "and `tls_resp_key` belong together: set both";
        faults.check(has_tls == self.tls_resp_key.is_some(), "tls_resp_cert", unpaired);
        let is_local = self.listen_resp.is_none_or(|address| address.ip().is_loopback());
        let exposed = "is beyond loopback: set `tls_resp_cert` and `tls_resp_key`, or `insecure`";
        faults.check(is_local || has_tls || self.insecure, "listen_resp", exposed);
        faults.check_range("lease_ms", self.lease_ms, contract::LEASE_MS_MIN, 600_000);
        faults.check_range("logins_per_second", self.logins_per_second, 0, 1_000_000);
        faults.check_range("election_timeout_ms", self.election_timeout_ms, 250, 2_000);
        let is_too_soon =
            (1..REPLACE_AFTER_MIN.as_millis()).contains(&self.replace_after_ms.into());
        faults.check(!is_too_soon, "replace_after_ms", "must be 0, or at least 1000");
        faults.check_range("checkpoint_bytes", self.checkpoint_bytes, 1 << 20, 16 << 30);
        faults.check_range("log_bytes_max", self.log_bytes_max, 16 << 20, 1 << 40);
        faults.check_range(
            "segment_bytes",
            self.segment_bytes,
            switchboard_raft::limits::SEGMENT_BYTES_MIN,
            256 << 20,
        );
        self.limits.validate(faults);
        self.log.validate("log", faults);
        self.traces.validate(self.insecure, faults);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_ids_with_addresses() {
        assert_eq!(parse_peer("3=[::1]:7400").unwrap().address, "[::1]:7400");
        for wrong in ["", "2", "=a:1", "0=a:1", "x=a:1", "2=a", "2=:1", "2=a:70000", "2=http://a:1"]
        {
            assert!(parse_peer(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn peers_name_this_node_and_others_once_each() {
        let is_valid = |peers: &str, single| {
            let peers = peers.split(',').map(str::to_owned).collect();
            let mut faults = Faults::default();
            StoreConfig { peers, single, ..StoreConfig::default() }.validate_founding(&mut faults);
            faults.is_empty()
        };
        assert!(is_valid("2=b:1,1=a:1", false));
        assert!(!is_valid("2=b:1,1=a:1", true));
        for wrong in ["1=a:1", "2=b:1,3=c:1", "1=a:1,1=b:1", "1=a:1,2=a:1", "1=a:1,2=b"] {
            assert!(!is_valid(wrong, false), "{wrong}");
        }
    }
}
