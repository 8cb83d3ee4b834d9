//! Parsers and checks for value types that several configurations share.

use serde::{Deserialize, Deserializer};

/// Reads a list of strings. The list may also be one string with commas, as in environment
/// variables. For `#[serde(deserialize_with)]`.
///
/// # Errors
/// When the value is neither a list nor a string.
pub fn string_list<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum ListOrString {
        List(Vec<String>),
        String(String),
    }
    Ok(match ListOrString::deserialize(value)? {
        ListOrString::List(list) => list,
        ListOrString::String(text) => {
            let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
            items.map(str::to_owned).collect()
        }
    })
}

/// Whether `address` has the form `host:port`.
#[must_use]
pub fn is_host_port(address: &str) -> bool {
    address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}
