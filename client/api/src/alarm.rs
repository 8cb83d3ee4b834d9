//! The alarms of all servers, and what each means for clients.
//!
//! `docs/reference/alarms.md` is generated from this list, so links are relative to that page.

/// What an alarm means for the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmEffect {
    /// Clients are served.
    Warning,
    /// A node cannot serve, or has a wrong replica. Other nodes serve its clients.
    Failure,
    /// Clients are refused.
    Refusal,
    /// Clients are refused under this condition, which the process checks. Otherwise a warning.
    RefusalIf(&'static str),
}

/// An entry of [`ALARM_KINDS`].
#[derive(Clone, Copy, Debug)]
pub struct AlarmKind {
    /// The label in the metric `switchboard_alarm`.
    pub name: &'static str,
    /// The servers that raise the alarm: `store`, `gateway` or `chat`.
    pub servers: &'static [&'static str],
    /// What the alarm means for the cluster.
    pub effect: AlarmEffect,
    /// When the alarm is raised, in Markdown.
    pub meaning: &'static str,
}

/// The effect of the alarm `name`. An alarm of an application or of a later release is a warning.
#[must_use]
pub fn effect_of(name: &str) -> AlarmEffect {
    let kind = ALARM_KINDS.iter().find(|kind| kind.name == name);
    kind.map_or(AlarmEffect::Warning, |kind| kind.effect)
}

/// Declares a constant for the name of each alarm, and lists all of them.
macro_rules! alarms {
    ($($(#[doc = $line:literal])+ $constant:ident = $name:literal, [$($server:ident),+], $effect:expr;)+) => {
        $($(#[doc = $line])+ pub const $constant: &str = $name;)+

        /// Every alarm that a server raises.
        pub const ALARM_KINDS: &[AlarmKind] = {
            use AlarmEffect::{Failure, Refusal, RefusalIf, Warning};
            &[$(AlarmKind {
                name: $name,
                servers: &[$(stringify!($server)),+],
                effect: $effect,
                meaning: concat!($($line),+),
            }),+]
        };
    };
}

alarms! {
    /// Other processes cannot connect to this one at its `advertise` address. A node may have a
    /// [new address](../operations/repair.md#nodes-have-new-addresses). A gateway's devices get
    /// messages up to two seconds late. A chat process is not used.
    ADVERTISE = "advertise", [store, gateway, chat], Warning;
    /// Apple's push service
    /// [does not wake devices](../push.md#phones-and-browsers-are-not-woken-up). Messages wait
    /// until their devices connect.
    APNS = "apns", [chat], Warning;
    /// The [storage of files](../messenger.md#store-files) fails, or other gateways use a different
    /// storage. Transfers of files and recovery backups fail or wait.
    ATTACHMENTS = "attachments", [gateway], Refusal;
    /// The last request to `auth_url` has failed. Devices retry their login.
    AUTH_URL = "auth_url", [gateway], RefusalIf("that was in the last minute");
    /// A [scheduled backup](../operations/backup.md#back-up-every-day) is overdue.
    BACKUP = "backup", [store], Warning;
    /// Another cell is [unreachable](../operations/cells.md#while-a-cell-is-unreachable), or a
    /// shard belongs to no cell. Or this cell was restored, replaced or removed, or
    /// [waits for the other cells](../operations/cells.md#start-a-cell-after-an-outage).
    CELL = "cell", [store], RefusalIf("this cell does not serve, or a shard has no cell");
    /// A [certificate](../operations/install.md#certificates-between-processes) has expired, or
    /// expires within 30 days. For a short-lived certificate, the alarm begins in the last quarter
    /// of its life.
    CERTIFICATE = "certificate", [store, gateway, chat], RefusalIf("it has expired");
    /// No chat process answers, or none is registered. Devices receive messages, but cannot send.
    CHAT = "chat", [gateway], Refusal;
    /// [Another cluster](../operations/backup.md#two-clusters-meet) or cell expects one of its own
    /// nodes at this node's address. This also happens if a
    /// [node with `single`](../operations/repair.md#the-node-still-has-single) has lost its disk.
    CLAIMED = "claimed", [store], RefusalIf("a restored node is out of service for it");
    /// In the last minute, calls have lacked the
    /// [memory of clients](../operations/capacity.md#the-memory-of-clients) for 10 s, or a
    /// connection was closed for it.
    CLIENT_MEMORY = "client_memory", [store], RefusalIf("a call was refused in the last minute");
    /// A [clock](../operations/repair.md#a-clock-is-wrong) differs from most nodes' clocks, or from
    /// the store's own date.
    CLOCK = "clock", [store, gateway, chat], Warning;
    /// A port is [full](../limits.md#connections), and has refused a client in the last minute.
    CONNECTIONS = "connections", [store, gateway, chat], Refusal;
    /// A shard has too few replicas, although enough nodes exist.
    COPIES = "copies", [store], Warning;
    /// The [node](../operations/repair.md#a-node-is-sick) does not reach most other nodes.
    CUT_OFF = "cut_off", [store], Failure;
    /// A replica has a damaged file. It is [rebuilt](../operations/repair.md#a-file-is-damaged) if
    /// most replicas are intact.
    DAMAGED = "damaged", [store], Failure;
    /// The disk of the [node](../operations/repair.md#a-node-is-sick) does not finish a sync.
    DISK_STALLED = "disk_stalled", [store], Failure;
    /// A replica has other data than most. It is
    /// [rebuilt](../operations/repair.md#a-file-is-damaged).
    DIVERGED = "diverged", [store], Failure;
    /// As `apns`, for Google's push service.
    FCM = "fcm", [chat], Warning;
    /// A [restored cluster](../operations/backup.md#onto-new-machines) knows none of the node's
    /// `first_api_keys`.
    FIRST_API_KEYS = "first_api_keys", [store], RefusalIf("a key was refused in the last minute");
    /// An address in the setting `store` belongs to another cluster. The process does not use it.
    FOREIGN_CLUSTER = "foreign_cluster", [gateway, chat], Warning;
    /// The [node](../operations/repair.md#a-node-is-sick) does not reach one other node.
    LINK_CUT = "link_cut", [store], Warning;
    /// A gateway [cannot get the keys](../logins.md#check-login-tokens) for login tokens.
    LOGIN_KEYS = "login_keys", [gateway], RefusalIf("it has no key from one of its sources");
    /// The [stored data](../operations/monitor.md#the-memory-fills-up) takes 75 % of a node's limit,
    /// values take 90 % of `value_memory_bytes_max`, or the node uses 90 % of its memory. The text
    /// says which kind of data has grown, and if a rebalance would help.
    MEMORY = "memory", [store], RefusalIf("new data is refused");
    /// Two processes have the same `name`. The one that started first registers as `NAME@ADDRESS`.
    NAME = "name", [gateway, chat], Warning;
    /// The [expired values](../expiries.md) of a namespace wait for a worker: for 15 minutes, or for a
    /// quarter of their lifetime. Or they take a quarter of the memory at which their namespace
    /// refuses new values.
    NOTICES = "notices", [store], RefusalIf("the namespace refuses new values");
    /// Another node was started from an
    /// [older copy of its disk](../operations/repair.md#a-node-is-on-an-older-copy-of-its-disk),
    /// and has stopped.
    OLD_DISK = "old_disk", [store], Warning;
    /// Replicas [cannot leave](../operations/resize.md#lost-copies-come-back) a lost or draining
    /// node. Or so many nodes are silent that the cluster suspects the network, and replaces none.
    PLACEMENT = "placement", [store], Warning;
    /// The handshake with another node fails. One of the two has lost its disk, has a wrong
    /// `node_id`, was removed, or belongs to
    /// [another cluster](../operations/backup.md#two-clusters-meet).
    REFUSED = "refused", [store], Warning;
    /// A shard's replicas differ, and no majority has the same data. All of them still serve.
    REPLICAS_DIFFER = "replicas_differ", [store], Failure;
    /// Most nodes have lost some writes. This node still had them, and
    /// [saved them](../operations/repair.md#a-node-has-set-writes-aside) before it was rebuilt.
    SET_ASIDE = "set_aside", [store], Warning;
    /// The cluster has several nodes, but this one still sets `single`.
    SINGLE = "single", [store], Warning;
    /// A replica [cannot catch up](../operations/repair.md#a-snapshot-does-not-get-through). This node
    /// has no room for its snapshot, or sends one that has got no further for a minute.
    SNAPSHOT = "snapshot", [store], Failure;
    /// For a minute, a shard has kept its core 80 % busy, while other cores lead no shard. A
    /// [hot key](../operations/monitor.md#find-what-is-busy) does not raise it.
    SPLIT = "split", [store], Warning;
    /// A [split](../operations/resize.md#split-shards) will soon no longer fit into the node's memory,
    /// so split before the data grows further. Once it is too late, the alarm ends.
    SPLIT_MEMORY = "split_memory", [store], Warning;
    /// The process cannot register: the store is down, the setting `store` is wrong, or the
    /// certificate has the wrong role. The process keeps trying. It is not ready, so clients use
    /// the others, and the status does not list it.
    STORE = "store", [gateway, chat], Warning;
    /// The setting `store` lists a removed node, or one that does not answer. The other nodes are
    /// used.
    STORE_SETTING = "store_setting", [gateway, chat], Warning;
    /// A background task has panicked in the last 10 minutes, and was started again. Report the bug.
    TASK_FAILED = "task_failed", [store, gateway, chat], Warning;
    /// As `apns`, for the push service of a browser.
    WEB_PUSH = "web_push", [chat], Warning;
    /// As `apns`, for your own receiver of wake-ups.
    WEBHOOK = "webhook", [chat], Warning;
}
