//! Reads configuration values from `SWITCHBOARD_*` variables.

use std::collections::BTreeMap;

use figment::value::{Dict, Tag, Value};

use super::{declaration::split_list, faults::is_left_empty, schema};

const PREFIX: &str = "SWITCHBOARD_";

/// Separates a section from its key. A single underscore is part of a name.
const SECTION_SEPARATOR: &str = "__";

/// Variables that the engine, the Redis port or other commands of the binary read. If a server has no setting with
/// such a name, it ignores the variable without a warning. So an operator can set these variables
/// for a whole shell.
const COMMAND_VARIABLES: &[&str] = &[
    "STORE",
    "GATEWAY",
    "CA",
    "TOKEN",
    "TOKEN_FILE",
    "DEVICE_DATA",
    "CONFIG",
    "OUTPUT",
    "LOG",
    "CLUSTER_CA",
    "CLUSTER_CERT",
    "CLUSTER_KEY",
    "PORTABLE",
    "RESP_PASSWORD",
];

/// Kubernetes and Docker set variables for a service, such as `SWITCHBOARD_SERVICE_HOST` and
/// `SWITCHBOARD_STORE_PORT_7400_TCP`. Their names contain one of these substrings.
const SERVICE_VARIABLE_PARTS: &[&str] = &["_SERVICE_HOST_", "_SERVICE_PORT_", "_PORT_"];

/// The content of the `SWITCHBOARD_*` variables.
#[derive(Debug, Default)]
pub(super) struct EnvironmentValues {
    pub(super) values: Dict,
    /// Variables that do not name a setting, each with the reason if it is known. They are not
    /// errors, because Kubernetes sets such variables for a Service named `switchboard`.
    pub(super) ignored: Vec<String>,
}

/// Reads the variables whose keys are valid.
pub(super) fn read(variables: &BTreeMap<String, String>, valid_keys: &Dict) -> EnvironmentValues {
    let mut read = EnvironmentValues::default();
    for (name, text) in variables {
        let Some(short_name) = name.strip_prefix(PREFIX) else { continue };
        let path: Vec<String> =
            short_name.split(SECTION_SEPARATOR).map(str::to_lowercase).collect();
        match find_default_value(valid_keys, &path) {
            Some(Value::Dict(..)) | None if COMMAND_VARIABLES.contains(&short_name) => {}
            Some(Value::Dict(..)) => read.ignored.push(format!("{name} (a section, not a key)")),
            None => read.ignored.push(describe_unknown(name, &path, valid_keys)),
            Some(_) if is_service_address(text) => {
                read.ignored.push(format!("{name} (`{text}` is the address of a Service)"));
            }
            // This stays a string, because an empty list would not be refused.
            Some(_) if is_left_empty(&path.join("."), text) => {
                insert_at_path(&mut read.values, &path, Value::from(text.as_str()));
            }
            Some(default) => insert_at_path(&mut read.values, &path, parse(text, default)),
        }
    }
    read
}

/// Whether `text` looks like a service address from Kubernetes or Docker. No setting has such
/// values.
fn is_service_address(text: &str) -> bool {
    ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme))
}

/// Returns the name of an unknown variable, with a suggestion if a valid name is similar.
fn describe_unknown(name: &str, path: &[String], valid_keys: &Dict) -> String {
    let keys = schema::keys(valid_keys);
    let is_of_service = SERVICE_VARIABLE_PARTS.iter().any(|part| format!("{name}_").contains(part));
    match schema::find_nearest(&path.join("."), &keys) {
        Some(nearest) if !is_of_service => {
            format!("{name} (did you mean {}?)", variable_name(nearest))
        }
        _ => name.to_owned(),
    }
}

/// Returns the name of the environment variable that sets `key`, such as `limits.ttl_ms_max`.
#[must_use]
pub fn variable_name(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', SECTION_SEPARATOR).to_uppercase())
}

fn find_default_value<'a>(valid_keys: &'a Dict, path: &[String]) -> Option<&'a Value> {
    let (last, sections) = path.split_last()?;
    let mut dict = valid_keys;
    for section in sections {
        dict = match dict.get(section)? {
            Value::Dict(_, inner) => inner,
            _ => return None,
        };
    }
    dict.get(last)
}

/// Parses `text` as a value of the same type as `default`. A text that cannot be parsed stays a
/// string, whose wrong type is reported later.
fn parse(text: &str, default: &Value) -> Value {
    let parsed = match default {
        Value::Bool(..) => match unquote(text).to_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => Some(true.into()),
            "false" | "0" | "no" | "off" => Some(false.into()),
            _ => None,
        },
        Value::Num(..) => unquote(text).parse::<u64>().ok().map(Value::from),
        Value::Array(..) => Some(parse_list(text.trim()).into()),
        // All settings without a default are strings.
        Value::Empty(..) => Some(unquote(text).into()),
        _ => None,
    };
    parsed.unwrap_or_else(|| text.into())
}

/// Parses a list of strings. Brackets and quotes are optional.
fn parse_list(text: &str) -> Vec<String> {
    serde_json::from_str(text).unwrap_or_else(|_| {
        let items = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        split_list(items.unwrap_or(text)).map(|item| unquote(item).to_owned()).collect()
    })
}

/// Removes quotes, which `docker run --env-file` passes on as part of a value.
pub(super) fn unquote(text: &str) -> &str {
    let text = text.trim();
    let inner = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or_else(|| inner('\'')).unwrap_or(text)
}

pub(super) fn insert_at_path(values: &mut Dict, path: &[String], value: Value) {
    let Some((name, rest)) = path.split_first() else { return };
    if rest.is_empty() {
        values.insert(name.clone(), value);
        return;
    }
    let inner =
        values.entry(name.clone()).or_insert_with(|| Value::Dict(Tag::Default, Dict::new()));
    if let Value::Dict(_, inner) = inner {
        insert_at_path(inner, rest, value);
    }
}
