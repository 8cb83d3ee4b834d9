//! Refuses a step that would run in parts, if the whole would pass the memory limit.
//!
//! The growth is estimated from the arguments, so what a script writes is not counted.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::{
    ValueKey, ValueKind,
    limits::{SMALL_VALUE_BYTES_MAX, VALUE_RECORD_BYTES},
};
use switchboard_node::{DataSelection, Values};

use crate::{
    keyspace::name_key,
    limits::RESP_KEYS_PER_READ_MAX,
    results::{MEMORY_FULL, RespResult},
    step::{RespStep, call::CallTarget},
};

/// What the commands of a step leave of one key.
#[derive(Clone, Copy)]
enum KeyEstimate {
    Removed,
    /// A string of this length.
    Replaced(usize),
    /// Bytes that are added to the present value, or that overwrite a part of it.
    Extended(usize),
}

pub(super) async fn check_room(values: &Values, step: &RespStep) -> RespResult<()> {
    let (keys, estimates): (Vec<_>, Vec<_>) = estimate_keys(step).into_iter().unzip();
    let mut growth = Vec::from_iter(keys.iter().zip(&estimates).map(|(key, it)| it.growth(key, 0)));
    if values.has_memory_for(keys.iter().zip(growth.iter().copied())) {
        return Ok(());
    }
    // Only now is it worth reading what the step replaces.
    growth.clear();
    for chunk in keys.chunks(RESP_KEYS_PER_READ_MAX) {
        for (key, old) in chunk.iter().zip(values.get_values(chunk, &DataSelection::Nothing).await)
        {
            let old_bytes = old?.map_or(0, |old| measure(key, old.kind, old.size as usize));
            growth.push(estimates[growth.len()].growth(key, old_bytes));
        }
    }
    if values.has_memory_for(keys.iter().zip(growth)) {
        return Ok(());
    }
    values.count_memory_refusals(1);
    Err(MEMORY_FULL)
}

impl KeyEstimate {
    fn growth(self, key: &ValueKey, old_bytes: i64) -> i64 {
        match self {
            Self::Removed => -old_bytes,
            Self::Replaced(len) => measure(key, ValueKind::String, len) - old_bytes,
            Self::Extended(len) => (measure(key, ValueKind::Hash, len) - old_bytes).max(0),
        }
    }
}

/// A large string stays on the disk.
fn measure(key: &ValueKey, kind: ValueKind, len: usize) -> i64 {
    let is_in_memory = kind != ValueKind::String || len <= SMALL_VALUE_BYTES_MAX;
    let data_bytes = if is_in_memory { len } else { 0 };
    VALUE_RECORD_BYTES as i64 + (key.key().len() + data_bytes) as i64
}

fn estimate_keys(step: &RespStep) -> BTreeMap<ValueKey, KeyEstimate> {
    let mut estimates = BTreeMap::new();
    for call in step.calls() {
        let CallTarget::Command(command, arguments) = &call.target else { continue };
        for (index, key) in call.keys().enumerate() {
            let Ok(key) = name_key(call.database, key) else { continue };
            let len_at = |place: usize| arguments.get(place).map_or(0, Bytes::len);
            let earlier = estimates.get(&key).copied();
            let estimate = match (command.name, earlier) {
                ("del" | "unlink" | "getdel", _) => KeyEstimate::Removed,
                ("set" | "setnx" | "getset" | "mset" | "msetnx", _) => {
                    KeyEstimate::Replaced(len_at(2 * index + 1))
                }
                ("setex" | "psetex" | "restore", _) => KeyEstimate::Replaced(len_at(2)),
                ("incr" | "decr" | "incrby" | "decrby" | "incrbyfloat", None) => {
                    KeyEstimate::Extended(0)
                }
                ("hset" | "hmset" | "hsetnx" | "hincrby" | "sadd" | "zadd" | "zincrby", _) => {
                    let before =
                        if let Some(KeyEstimate::Extended(len)) = earlier { len } else { 0 };
                    KeyEstimate::Extended(before + (1..arguments.len()).map(len_at).sum::<usize>())
                }
                _ => continue,
            };
            estimates.insert(key, estimate);
        }
    }
    estimates
}
