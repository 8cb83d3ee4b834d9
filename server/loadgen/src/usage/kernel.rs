//! Memory that the kernel uses for connections: slab caches, by name.

use std::collections::BTreeMap;
use std::fs;

use serde::Serialize;

/// Maximum number of caches that a report names.
const REPORTED_CACHES_MAX: usize = 12;

/// The sizes of all slab caches at one moment. Empty if `/proc/slabinfo` cannot be read.
#[derive(Debug, Clone, Default)]
pub struct SlabCaches {
    bytes: BTreeMap<String, u64>,
}

/// The growth of one slab cache. Field names are JSON keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SlabGrowth {
    /// The name of the cache.
    pub cache: String,
    /// Growth of the cache, in bytes.
    pub bytes: u64,
}

/// The current sizes of the slab caches.
pub fn slab_caches() -> SlabCaches {
    fs::read_to_string("/proc/slabinfo").map(|text| parse(&text)).unwrap_or_default()
}

/// Memory available for new processes, as the kernel estimates it.
pub fn available_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

impl SlabCaches {
    /// Returns the total growth of all caches since `before`, in bytes, and the caches that grew
    /// most.
    pub fn growth_since(&self, before: &SlabCaches) -> (i64, Vec<SlabGrowth>) {
        let sum = |caches: &SlabCaches| caches.bytes.values().sum::<u64>() as i64;
        let mut growths: Vec<SlabGrowth> = self
            .bytes
            .iter()
            .map(|(cache, bytes)| {
                let bytes_before = before.bytes.get(cache).copied().unwrap_or(0);
                SlabGrowth { cache: cache.clone(), bytes: bytes.saturating_sub(bytes_before) }
            })
            .filter(|growth| growth.bytes > 0)
            .collect();
        growths.sort_by_key(|growth| std::cmp::Reverse(growth.bytes));
        growths.truncate(REPORTED_CACHES_MAX);
        (sum(self) - sum(before), growths)
    }
}

/// Parses `/proc/slabinfo`. Each line holds: name, active objects, objects, bytes per object,
/// objects per slab, pages per slab.
fn parse(text: &str) -> SlabCaches {
    let parse_line = |line: &str| {
        let mut fields = line.split_whitespace();
        let name = fields.next().filter(|name| !name.starts_with('#'))?.to_owned();
        let objects: u64 = fields.nth(1)?.parse().ok()?;
        let object_bytes: u64 = fields.next()?.parse().ok()?;
        Some((name, objects * object_bytes))
    };
    SlabCaches { bytes: text.lines().skip(1).filter_map(parse_line).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_that_have_grown_are_listed_the_largest_first() {
        let head = "slabinfo - version: 2.1\n# name <active_objs> ...\n";
        let before = parse(&format!("{head}TCP 10 16 2048 16 8 : tunables\nfilp 5 5 256 1 1 :\n"));
        let after =
            parse(&format!("{head}TCP 90 96 2048 16 8 : t\nfilp 4 4 256 1 1 :\nnew 1 1 8 1 1\n"));
        let (total, growths) = after.growth_since(&before);
        assert_eq!(total, 80 * 2048 - 256 + 8);
        let names: Vec<&str> = growths.iter().map(|growth| growth.cache.as_str()).collect();
        assert_eq!((names.as_slice(), growths[0].bytes), (["TCP", "new"].as_slice(), 80 * 2048));
    }
}
