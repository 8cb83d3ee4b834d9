//! The configuration of a store process.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};
use switchboard_api::limits as contract;
use switchboard_engine::{AccessPolicy, Formats, Rules};
use switchboard_process::{
    config::{Config, Faults, SettingType, ValueKind},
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
        /// most 1,000,000.
        pub logins_per_second: u32,
        /// Bytes of log that a shard writes between two checkpoints, or the size of its last
        /// checkpoint if that is more; 1 MiB to 16 GiB.
        pub checkpoint_bytes: u64 = switchboard_raft::limits::CHECKPOINT_BYTES,
        /// If the log grows beyond this size, the shard that still needs the oldest segment writes
        /// a checkpoint; 16 MiB to 1 TiB.
        pub log_bytes_max: u64 = switchboard_raft::limits::LOG_BYTES_MAX,
        /// The shortest election timeout in milliseconds; 250 to 2,000. A dead leader is replaced
        /// after about three times this. Raise it if machines pause for long.
        pub election_timeout_ms: u64 = switchboard_raft::limits::ELECTION_TIMEOUT.as_millis() as u64,
        /// The size of a log segment; 4 MiB to 256 MiB.
        pub segment_bytes: u64 = 64 << 20,
        /// Who may write to users who have no policy of their own: `everybody` or `allowed_only`.
        /// Give all nodes the same value. Needs format 5.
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
        /// least 1 MiB. Each shard gets an equal part, and refuses to grow beyond it. Give all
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
        let (min, max) = (contract::BODY_BYTES_MAX as u64, 16 << 30);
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
