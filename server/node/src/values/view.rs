//! What reads, scans and watches take and return.

use bytes::Bytes;
use switchboard_engine::{
    Fields, Value, ValueChange, ValueInfo, ValueKind, ValueLimitError,
    internal::{ValueKey, remote_value},
};

/// Which data of a value a read returns.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum DataSelection {
    #[default]
    All,
    /// All data of one key, when it is the turn of an update that has had this many conflicts.
    ForUpdate {
        conflicts: u32,
    },
    Nothing,
    /// The fields that have these names, or a whole string.
    Fields(Vec<Bytes>),
}

/// A value as its replica saw it at one time, with the data that was selected.
#[derive(Clone)]
pub struct ValueView {
    pub kind: ValueKind,
    pub version: u64,
    /// In Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// The time that is left. 0 if the value never expires, and in a watch.
    pub ttl_ms: u64,
    /// The length of the whole value.
    pub size: u32,
    /// The number of all fields. 0 in a listing and in a watch.
    pub field_count: u32,
    /// Unless the value is a string, encoded [`Fields`].
    pub data: Bytes,
}

impl ValueView {
    pub fn without_data(info: &ValueInfo, now_ms: u64) -> Self {
        Self {
            kind: info.kind(),
            version: info.version(),
            expires_at_ms: info.expires_at_ms(),
            ttl_ms: info.expires_at_log_time_ms().map_or(0, |at_ms| at_ms.saturating_sub(now_ms)),
            size: info.size() as u32,
            field_count: 0,
            data: Bytes::new(),
        }
    }

    /// The view of any value but a string.
    pub fn of_fields(info: &ValueInfo, now_ms: u64, selection: &DataSelection) -> Self {
        let without_data = Self::without_data(info, now_ms);
        if let Some(members) = info.sorted_set() {
            let data = match selection {
                DataSelection::All | DataSelection::ForUpdate { .. } => {
                    members.to_fields().encode()
                }
                DataSelection::Nothing => Bytes::new(),
                DataSelection::Fields(names) => members.select_fields(names).encode(),
            };
            return Self { data, field_count: members.len() as u32, ..without_data };
        }
        let all = info.fields().unwrap_or_default();
        let data = match selection {
            DataSelection::All | DataSelection::ForUpdate { .. } => all.encode(),
            DataSelection::Nothing => Bytes::new(),
            DataSelection::Fields(names) => {
                let wanted = Fields::from_iter(names.iter().map(|name| (name, b"")));
                all.named_in(&wanted).encode()
            }
        };
        Self { data, field_count: all.len() as u32, ..without_data }
    }

    /// The view must have all data.
    pub fn into_value(self, key: &ValueKey) -> Result<Value, ValueLimitError> {
        remote_value(key, self.kind, self.version, self.expires_at_ms, self.data)
    }
}

pub struct ListedValue {
    /// Without user and namespace.
    pub key: Bytes,
    pub view: ValueView,
}

impl ListedValue {
    pub(super) fn new(info: &ValueInfo, now_ms: u64) -> Self {
        Self {
            key: Bytes::copy_from_slice(info.key()),
            view: ValueView::without_data(info, now_ms),
        }
    }
}

/// One page of a scan. Any page may have fewer values than its limit, or none.
#[derive(Default)]
pub struct ValueListing {
    pub values: Vec<ListedValue>,
    /// `None` on the last page.
    pub next_after: Option<Bytes>,
}

/// Lists and counts the values of one shard, without their data.
#[derive(Clone)]
pub struct ShardScan {
    pub shard: u32,
    pub prefix: ValueKey,
    pub after: Option<Bytes>,
    /// 0: only count.
    pub limit: u32,
    /// If set, the scan goes bucket by bucket from this one on, and not in byte order. The last bucket
    /// may exceed `limit`.
    pub bucket: Option<u32>,
    /// Each gets its totals in the page.
    pub namespaces: Vec<Bytes>,
    /// True to list the namespaces of the prefix's user instead of values. `after` is then a namespace.
    pub lists_namespaces: bool,
}

impl ShardScan {
    /// A scan that only counts.
    pub fn new(shard: u32, prefix: ValueKey) -> Self {
        Self {
            shard,
            prefix,
            after: None,
            limit: 0,
            bucket: None,
            namespaces: Vec::new(),
            lists_namespaces: false,
        }
    }
}

#[derive(Default)]
pub struct ShardPage {
    pub listing: ValueListing,
    pub next_bucket: u32,
    /// The number of all values with the user and the namespace of the prefix.
    pub count: u64,
    pub namespaces: Vec<NamespaceTotals>,
    /// The answer to [`ShardScan::lists_namespaces`].
    pub listed_namespaces: Vec<Bytes>,
}

/// One page of namespaces, ordered by their length and then by their bytes.
pub(crate) struct NamespaceListing {
    pub(crate) namespaces: Vec<Bytes>,
    /// `None` on the last page.
    pub(crate) next_after: Option<Bytes>,
}

/// Totals of the values without a user.
pub struct NamespaceTotals {
    pub values: u64,
    pub expiring: u64,
    /// The mean of the time that the expiring values have left.
    pub mean_ttl_ms: u64,
}

#[derive(Clone)]
pub enum WatchFilter {
    Prefix(ValueKey),
    /// The deleted and expired values without a user. Renamed and flushed ones are left out.
    Removals,
}

pub struct ChangedValue {
    pub change: ValueChange,
    /// Set only for [`WatchFilter::Removals`].
    pub namespace: Bytes,
    pub value: ListedValue,
}

/// The name of `key`, with the user and the namespace of `scope`.
pub fn key_in_scope(scope: &ValueKey, key: &[u8]) -> Result<ValueKey, ValueLimitError> {
    let (user, namespace, _) = scope.parts();
    ValueKey::new(user, namespace, key)
}
