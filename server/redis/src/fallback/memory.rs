//! Refuses a step that would run in parts, if the whole would pass the memory limit.
//!
//! The growth is estimated from the arguments. A script is assumed to store its arguments in its
//! declared keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::{Fields, ValueKind, internal::ValueKey};
use switchboard_node::{DataSelection, NodeValues, ValueView};

use crate::{
    LuaScript,
    keyspace::{measure_value, name_key},
    limits::{RESP_KEYS_PER_READ_MAX, RESP_REQUEST_BYTES_MAX},
    replies::parse_number,
    results::{MEMORY_FULL, RespResult, TOO_MANY_EXPIRED, check_value_len},
    step::{RespStep, call::CallTarget},
};

/// What the commands of a step leave of one key.
#[derive(Default)]
struct KeyEstimate {
    /// True if the step replaces or removes the present value.
    drops_old: bool,
    /// The kind of a value that the step creates. `None` if it creates none.
    kind: Option<ValueKind>,
    /// The bytes that the step appends to the string that it keeps or creates.
    string_bytes: usize,
    /// The length of the string if the key had no value. `SETRANGE` and `SETNX` raise only this length.
    string_len_min: usize,
    /// The size of each field that the step writes, by name.
    fields: BTreeMap<Bytes, usize>,
    /// This key's part of the arguments of scripts.
    script_bytes: usize,
}

pub(super) async fn check_room(values: &NodeValues, step: &RespStep) -> RespResult<()> {
    let (keys, estimates): (Vec<_>, Vec<_>) = estimate_keys(step).into_iter().unzip();
    check_notices(values, &keys, &estimates).await?;
    let mut growth =
        Vec::from_iter(keys.iter().zip(&estimates).map(|(key, it)| it.growth(key, None)));
    if values.has_memory_for(keys.iter().zip(growth.iter().copied())) {
        return Ok(());
    }
    // Only now is it worth reading what the step replaces.
    growth.clear();
    for chunk in keys.chunks(RESP_KEYS_PER_READ_MAX) {
        for (key, old) in chunk.iter().zip(values.get_values(chunk, &DataSelection::Nothing).await)
        {
            let estimate = &estimates[growth.len()];
            let mut old = old?;
            if old.is_some() && !estimate.drops_old && !estimate.fields.is_empty() {
                old = values.get_selected(key, &estimate.select_fields()).await?;
            }
            growth.push(estimate.growth(key, old.as_ref()));
        }
    }
    if values.has_memory_for(keys.iter().zip(growth)) {
        return Ok(());
    }
    values.count_memory_refusals(1);
    Err(MEMORY_FULL)
}

/// Refuses a step that would create a value where too many expired ones wait.
async fn check_notices(
    values: &NodeValues,
    keys: &[ValueKey],
    estimates: &[KeyEstimate],
) -> RespResult<()> {
    let mut stored_keys = Vec::new();
    for (key, estimate) in keys.iter().zip(estimates) {
        if estimate.kind.is_some() && values.has_too_many_notices(key) {
            stored_keys.push(key.clone());
        }
    }
    for chunk in stored_keys.chunks(RESP_KEYS_PER_READ_MAX) {
        for old in values.get_values(chunk, &DataSelection::Nothing).await {
            old?.ok_or(TOO_MANY_EXPIRED)?;
        }
    }
    Ok(())
}

impl KeyEstimate {
    /// `key_index` says which of the command's keys this one is.
    fn add_command(&mut self, command: &str, arguments: &[Bytes], key_index: usize) {
        let len_at = |place: usize| arguments.get(place).map_or(0, Bytes::len);
        let words = arguments.get(1..).unwrap_or_default();
        // Options stand before the pairs.
        let (_, pairs) = words.as_rchunks::<2>();
        match command {
            "del" | "unlink" | "getdel" => self.remove(),
            // These keep an old value, so they free nothing.
            "setnx" | "msetnx" => self.extend_to(len_at(2 * key_index + 1)),
            "set" if words.iter().skip(1).any(|it| it.eq_ignore_ascii_case(b"nx")) => {
                self.extend_to(len_at(1));
            }
            "set" | "getset" | "mset" => self.replace(len_at(2 * key_index + 1)),
            "setex" | "psetex" | "restore" => self.replace(len_at(2)),
            "incr" | "decr" | "incrby" | "decrby" | "incrbyfloat" => self.append(0),
            "append" => self.append(len_at(1)),
            "setrange" => {
                if let Some(end) = find_range_end(words) {
                    self.extend_to(end);
                }
            }
            "hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat" => {
                for [name, value] in pairs {
                    self.set_field(ValueKind::Hash, name, value.len());
                }
            }
            "sadd" => words.iter().for_each(|name| self.set_field(ValueKind::Set, name, 0)),
            "zadd" | "zincrby" => {
                for [_, name] in pairs {
                    self.set_field(ValueKind::SortedSet, name, size_of::<f64>());
                }
            }
            _ => {}
        }
    }

    fn remove(&mut self) {
        *self = Self { drops_old: true, ..Self::default() };
    }

    fn replace(&mut self, len: usize) {
        self.remove();
        self.append(len);
    }

    fn append(&mut self, len: usize) {
        self.kind = Some(ValueKind::String);
        self.string_bytes += len;
        self.string_len_min += len;
    }

    fn extend_to(&mut self, len: usize) {
        self.kind = Some(ValueKind::String);
        self.string_len_min = self.string_len_min.max(len);
    }

    fn set_field(&mut self, kind: ValueKind, name: &Bytes, value_len: usize) {
        self.kind = Some(kind);
        self.fields.insert(name.clone(), measure_field(name, value_len));
    }

    /// Selects the fields that the step writes, or all if their names would not fit a request.
    fn select_fields(&self) -> DataSelection {
        let name_bytes: usize = self.fields.keys().map(|name| measure_field(name, 0)).sum();
        if name_bytes > RESP_REQUEST_BYTES_MAX {
            return DataSelection::All;
        }
        DataSelection::Fields(self.fields.keys().cloned().collect())
    }

    fn growth(&self, key: &ValueKey, old: Option<&ValueView>) -> i64 {
        let old_bytes = old.map_or(0, |old| measure_value(key, old.kind, old.size as usize));
        let kept = if self.drops_old { None } else { old };
        let Some(kind) = kept.map(|it| it.kind).or(self.kind) else { return -old_bytes };
        let kept_len = kept.map_or(0, |it| self.measure_kept(it));
        let len = kept_len + self.string_bytes + self.fields.values().sum::<usize>();
        // A script usually replaces a string, but adds to a collection.
        let len = if kind == ValueKind::String {
            len.max(self.string_len_min).max(self.script_bytes)
        } else {
            len + self.script_bytes
        };
        measure_value(key, kind, len) - old_bytes
    }

    /// The length of a value without the fields that the step overwrites.
    fn measure_kept(&self, old: &ValueView) -> usize {
        let fields = Fields::decode(&old.data).unwrap_or_default();
        let overwritten = fields.iter().filter(|(name, _)| self.fields.contains_key(*name));
        let bytes: usize = overwritten.map(|(name, value)| measure_field(name, value.len())).sum();
        (old.size as usize).saturating_sub(bytes)
    }
}

/// The end of the bytes that `SETRANGE` writes, or `None` if it writes none. `words` follow the key.
fn find_range_end(words: &[Bytes]) -> Option<usize> {
    let [offset, part] = words else { return None };
    let offset = usize::try_from(parse_number(offset).ok()?).ok()?;
    let end = offset.checked_add(part.len())?;
    (!part.is_empty() && check_value_len(end).is_ok()).then_some(end)
}

/// The name and the value each follow their length.
fn measure_field(name: &[u8], value_len: usize) -> usize {
    2 + name.len() + value_len
}

/// Goes by the commands that the source names. A script that only reads or removes must work when
/// the memory is full.
fn guess_stored_kind(script: &LuaScript) -> Option<ValueKind> {
    let source = String::from_utf8_lossy(script.source()).to_ascii_lowercase();
    let names_any = |commands: &[&str]| source.split(['"', '\'']).any(|it| commands.contains(&it));
    if names_any(&["hset", "hmset", "hsetnx", "sadd", "zadd"]) {
        return Some(ValueKind::Hash);
    }
    let stores_string =
        names_any(&["set", "setex", "psetex", "setnx", "mset", "append", "setrange"]);
    stores_string.then_some(ValueKind::String)
}

fn estimate_keys(step: &RespStep) -> BTreeMap<ValueKey, KeyEstimate> {
    let mut estimates = BTreeMap::<ValueKey, KeyEstimate>::new();
    let mut stored_kinds = BTreeMap::new();
    for call in step.calls().iter().filter(|call| call.may_write()) {
        let keys = call.keys().filter_map(|key| name_key(call.database, key).ok());
        match &call.target {
            CallTarget::Command(command, arguments) => {
                for (index, key) in keys.enumerate() {
                    estimates.entry(key).or_default().add_command(command.name, arguments, index);
                }
            }
            CallTarget::Script(run) => {
                let kind = stored_kinds
                    .entry(run.script.digest())
                    .or_insert_with(|| guess_stored_kind(&run.script));
                let Some(kind) = *kind else { continue };
                let bytes: usize = run.input.arguments.iter().map(Bytes::len).sum();
                for key in keys {
                    let estimate = estimates.entry(key).or_default();
                    estimate.kind.get_or_insert(kind);
                    estimate.script_bytes += bytes / run.input.keys.len();
                }
            }
        }
    }
    estimates
}
