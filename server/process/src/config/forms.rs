//! Sizes, addresses to listen on, and paths, in flags, variables and files.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use figment::value::{Dict, Value};

use super::{Field, ValueKind, environment::unquote};

/// The suffixes of a size, with their bytes.
const SIZE_SUFFIXES: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// True if a setting counts bytes, as `segment_bytes` and `log_bytes_max` do.
#[must_use]
pub fn is_size_key(key: &str) -> bool {
    key.split(['.', '_']).any(|word| word == "bytes")
}

/// Parses a number of bytes, or a size such as `2GB` or `1.5 GiB`.
///
/// # Errors
/// A message for the user, which shows the right form.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let form = "must be a number of bytes, or a size such as 512MiB or 2GB";
    text.parse().ok().or_else(|| parse_size_with_suffix(text)).ok_or_else(|| form.to_owned())
}

fn parse_size_with_suffix(text: &str) -> Option<u64> {
    let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let suffix = suffix.trim_start();
    let (_, unit) = SIZE_SUFFIXES.iter().find(|(known, _)| known.eq_ignore_ascii_case(suffix))?;
    let bytes = (number.parse::<f64>().ok()? * *unit as f64).round();
    (bytes < u64::MAX as f64).then_some(bytes as u64)
}

/// Parses an address to listen on. The only host name is `localhost`: any other may resolve to an
/// address that other machines cannot reach, as a machine's own name does on Debian.
///
/// # Errors
/// A message for the user, which shows the right form.
pub fn parse_listen_address(text: &str) -> Result<SocketAddr, String> {
    if let Some(port) = text.strip_prefix("localhost:")
        && let Ok(port) = port.parse()
    {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    text.parse().map_err(|_| {
        let port = text.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(7400_u16);
        format!(
            "must be an IP address and a port, such as 127.0.0.1:{port}, or 0.0.0.0:{port} for all \
             interfaces. A host name belongs in `advertise`"
        )
    })
}

/// Refuses a path whose `~` no shell has expanded. A folder of that name is easy to create and
/// dangerous to remove. If it exists already, it may have data, so it is used.
///
/// # Errors
/// A message for the user.
pub fn check_tilde(path: &Path) -> Result<(), String> {
    let Some(first) = path.iter().next() else { return Ok(()) };
    if !first.as_encoded_bytes().starts_with(b"~") || Path::new(first).exists() {
        return Ok(());
    }
    Err("begins with `~`, which only a shell expands, and not after `=` or in quotes: write the \
         full path"
        .to_owned())
}

/// Finds the kind of the setting `key`, which includes its section.
fn find_kind(fields: &[Field], key: &str) -> Option<ValueKind> {
    fields.iter().find_map(|field| match field.kind {
        ValueKind::Flattened(inner) => find_kind(inner, key),
        ValueKind::Section(inner) => {
            find_kind(inner, key.strip_prefix(field.name)?.strip_prefix('.')?)
        }
        kind => (field.name == key).then_some(kind),
    })
}

/// Replaces each size with its bytes, and `localhost` with its address. Any other text stays, for
/// [`explain_wrong_form`]. `section` is empty, or ends with a dot.
pub(super) fn resolve_forms(values: &mut Dict, section: &str, fields: &[Field]) {
    for (name, value) in values {
        let key = format!("{section}{name}");
        if let Value::Dict(_, inner) = value {
            resolve_forms(inner, &format!("{key}."), fields);
        }
        let Some(text) = value.as_str().map(unquote) else { continue };
        match find_kind(fields, &key) {
            Some(ValueKind::Address) if let Ok(address) = parse_listen_address(text) => {
                *value = Value::from(address.to_string());
            }
            Some(ValueKind::Integer(_))
                if is_size_key(&key)
                    && let Ok(bytes) = parse_size(text) =>
            {
                *value = Value::from(bytes);
            }
            _ => {}
        }
    }
}

/// Shows the right form of a value that cannot be read as the type of `key`.
pub(super) fn explain_wrong_form(key: &str, value: &Value, fields: &[Field]) -> Option<String> {
    let number = value.to_i128().map(|number| number.to_string());
    let text = number.as_deref().or(value.as_str())?;
    let form = match find_kind(fields, key)? {
        ValueKind::Address => parse_listen_address(text).err()?,
        ValueKind::Integer(_) if is_size_key(key) => parse_size(text).err()?,
        ValueKind::List => {
            return Some(r#"must be a list of strings, such as ["a", "b"]"#.to_owned());
        }
        _ => return None,
    };
    Some(format!("{text:?} {form}"))
}

/// Applies [`check_tilde`] if `key` takes a path.
pub(super) fn find_path_fault(key: &str, value: &Value, fields: &[Field]) -> Option<String> {
    let ValueKind::Path = find_kind(fields, key)? else { return None };
    check_tilde(Path::new(value.as_str()?)).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_has_a_decimal_or_a_binary_unit() {
        for (text, bytes) in [
            ("18446744073709551615", u64::MAX),
            ("2GB", 2_000_000_000),
            ("2gb", 2_000_000_000),
            ("16Gib", 16 << 30),
            ("1.5 GiB", 3 << 29),
            ("1.35TB", 1_350_000_000_000),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_impossible_size_is_refused() {
        for text in ["", "GB", "2G", "10%", "-1MB", "1.5", "1..5MB", "99999999999TB", "2é"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_error_for_a_wrong_address_keeps_its_port() {
        assert_eq!(parse_listen_address("localhost:81"), Ok(([127, 0, 0, 1], 81).into()));
        for text in ["81", ":81", "node-1:81", "http://127.0.0.1:81"] {
            assert!(parse_listen_address(text).unwrap_err().contains("127.0.0.1:81,"), "{text}");
        }
    }

    #[test]
    fn only_a_tilde_at_the_start_is_refused() {
        for path in ["~", "~/data", "~ann/data"] {
            assert!(check_tilde(Path::new(path)).is_err(), "{path}");
        }
        for path in ["", "./~/data", "/srv/~", "data~"] {
            assert_eq!(check_tilde(Path::new(path)), Ok(()), "{path}");
        }
    }
}
