//! What an import learns from the `INFO` of Redis. Hosted servers often forbid `CONFIG`, and
//! answer `INFO`.

use std::collections::BTreeMap;

/// The text of the reply. It is empty if the user lacks the right to `INFO`.
#[derive(Default)]
pub(crate) struct SourceInfo(String);

impl SourceInfo {
    pub(crate) fn new(reply: &[u8]) -> Self {
        Self(String::from_utf8_lossy(reply).into_owned())
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.find("cluster_enabled") == Some("1")
    }

    pub(crate) fn is_sentinel(&self) -> bool {
        self.0.lines().any(|line| line.ends_with("_mode:sentinel"))
    }

    pub(crate) fn run_id(&self) -> Option<&str> {
        self.find("run_id")
    }

    /// The number of keys in each database that has any.
    pub(crate) fn count_keys(&self) -> BTreeMap<u32, u64> {
        let key_counts = self.0.lines().filter_map(|line| {
            let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
            Some((database.parse::<u32>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
        });
        key_counts.filter(|(_, keys)| *keys > 0).collect()
    }

    /// True if the server counts hashes with expiring fields in `database`. Redis 7.4 and Valkey 9
    /// have different names for that count.
    pub(crate) fn has_expiring_fields(&self, database: u32) -> bool {
        let line = self.find(&format!("db{database}")).unwrap_or_default();
        let mut counts = line.split(',').filter_map(|count| count.split_once('='));
        counts.any(|(name, count)| {
            matches!(name, "subexpiry" | "keys_with_volatile_items") && count != "0"
        })
    }

    /// Returns a warning, unless Redis is known to keep all its keys.
    pub(crate) fn describe_eviction(&self) -> Option<String> {
        let evicted: u64 = self.find("evicted_keys").and_then(|it| it.parse().ok()).unwrap_or(0);
        let finding = match self.find("maxmemory_policy") {
            _ if evicted > 0 => format!("Redis has evicted keys ({evicted})"),
            _ if self.find("maxmemory") == Some("0") => return None,
            Some("noeviction") => return None,
            Some(policy) => {
                format!("Redis evicts keys when it is full ({})", policy.escape_debug())
            }
            None => "`INFO` does not show whether Redis evicts keys".to_owned(),
        };
        Some(format!(
            "warning: {finding}. The store evicts none, and refuses writes at its memory limit: \
             give cached keys a lifetime, or leave them in Redis"
        ))
    }

    fn find(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }
}
