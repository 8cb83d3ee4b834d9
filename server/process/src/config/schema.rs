//! Checks configured keys against the valid keys, which are found by serializing the default
//! configuration.

use std::collections::BTreeMap;

use figment::value::{Dict, Value};

/// The lowest Jaro-Winkler similarity (0 to 1) of a suggested key.
const SIMILARITY_MIN: f64 = 0.75;

/// Calls `on_unknown` with each unknown key or section of `values`, and the most similar valid
/// name.
pub(super) fn find_unknown_keys(
    values: &Dict,
    valid_keys: &Dict,
    on_unknown: &mut dyn FnMut(&str, Option<&str>),
) {
    let keys = keys(valid_keys);
    let sections = sections(valid_keys);
    visit_unknown(values, valid_keys, "", &mut |key, value| {
        let candidates = if matches!(value, Value::Dict(..)) { &sections } else { &keys };
        on_unknown(key, find_nearest(key, candidates));
    });
}

fn visit_unknown(
    values: &Dict,
    valid_keys: &Dict,
    prefix: &str,
    on_unknown: &mut dyn FnMut(&str, &Value),
) {
    for (name, value) in values {
        let key = format!("{prefix}{name}");
        match (valid_keys.get(name), value) {
            (None, _) => on_unknown(&key, value),
            (Some(Value::Dict(_, valid_keys)), Value::Dict(_, values)) => {
                visit_unknown(values, valid_keys, &format!("{key}."), on_unknown);
            }
            (Some(_), _) => {}
        }
    }
}

/// Removes the unknown keys. They are reported separately, and must not hide other faults.
pub(super) fn without_unknown_keys(values: Dict, valid_keys: &Dict) -> Dict {
    let keep = |(name, value): (String, Value)| {
        let value = match (valid_keys.get(&name)?, value) {
            (Value::Dict(_, valid_keys), Value::Dict(tag, values)) => {
                Value::Dict(tag, without_unknown_keys(values, valid_keys))
            }
            (_, value) => value,
        };
        Some((name, value))
    };
    values.into_iter().filter_map(keep).collect()
}

/// Removes the keys without a value: flags that were not given.
pub(super) fn without_unset_keys(values: Dict) -> Dict {
    let keep = |(name, value): (String, Value)| match value {
        Value::Empty(..) => None,
        Value::Dict(tag, inner) => Some((name, Value::Dict(tag, without_unset_keys(inner)))),
        value => Some((name, value)),
    };
    values.into_iter().filter_map(keep).collect()
}

/// Adds a comment for each unset key to `text`, the TOML rendering of `values`.
pub(super) fn with_unset_keys(text: &str, values: &Dict) -> String {
    // The comments of each section.
    let mut comments = BTreeMap::new();
    add_unset_keys(values, "", &mut comments);
    let mut lines = Vec::new();
    let mut section = String::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('[') {
            let empty_line = lines.pop_if(|line: &mut String| line.is_empty());
            lines.append(&mut comments.remove(&section).unwrap_or_default());
            lines.extend(empty_line);
            section = name.trim_end_matches(']').to_owned();
        }
        lines.push(line.to_owned());
    }
    lines.append(&mut comments.remove(&section).unwrap_or_default());
    lines.join("\n") + "\n"
}

fn add_unset_keys(values: &Dict, section: &str, comments: &mut BTreeMap<String, Vec<String>>) {
    for (name, value) in values {
        match value {
            Value::Empty(..) => {
                comments.entry(section.to_owned()).or_default().push(format!("# {name} = …"));
            }
            Value::Dict(_, inner) if section.is_empty() => add_unset_keys(inner, name, comments),
            Value::Dict(_, inner) => add_unset_keys(inner, &format!("{section}.{name}"), comments),
            _ => {}
        }
    }
}

/// Returns all keys, each with its section.
pub(super) fn keys(valid_keys: &Dict) -> Vec<String> {
    leaves(valid_keys).into_iter().map(|(key, _)| key).collect()
}

/// Returns all values, each with its key and section.
pub(super) fn leaves(values: &Dict) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    for (name, value) in values {
        match value {
            Value::Dict(_, inner) => {
                let inner = leaves(inner).into_iter();
                found.extend(inner.map(|(key, value)| (format!("{name}.{key}"), value)));
            }
            _ => found.push((name.clone(), value)),
        }
    }
    found
}

/// Returns the names of all sections.
fn sections(valid_keys: &Dict) -> Vec<String> {
    let mut names = Vec::new();
    for (name, value) in valid_keys {
        if let Value::Dict(_, inner) = value {
            names.push(name.clone());
            names.extend(sections(inner).into_iter().map(|inner| format!("{name}.{inner}")));
        }
    }
    names
}

/// Returns the candidate that is most similar to `key`. Also compares the names without their
/// sections, because the key may be in the wrong section.
pub(super) fn find_nearest<'a>(key: &str, candidates: &'a [String]) -> Option<&'a str> {
    let name = |key: &str| key.rsplit('.').next().unwrap_or_default().to_owned();
    let similarity = |candidate: &str| {
        strsim::jaro_winkler(key, candidate).max(strsim::jaro_winkler(&name(key), &name(candidate)))
    };
    candidates
        .iter()
        .map(|candidate| (similarity(candidate), candidate.as_str()))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|(one, _), (other, _)| one.total_cmp(other))
        .map(|(_, candidate)| candidate)
}
