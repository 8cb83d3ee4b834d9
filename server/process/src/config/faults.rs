//! Checks the values of a configuration, and collects the faults to report all of them at once.

use std::{fmt, net::SocketAddr};

use figment::value::Value;
use switchboard_service::is_host_port;

use crate::url::{hide_secrets, parse_protected};

/// One problem in a configuration, such as an unknown key or an invalid value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigFault {
    /// The key with its section (`limits.ttl_ms`). An unknown key is followed by its source.
    pub key: String,
    /// What is wrong. Printed after `key`, so that the two form a sentence.
    pub message: String,
}

/// The faults of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults(Vec<ConfigFault>);

impl Faults {
    /// Adds a fault. `message` is printed after `key`, so the two should form a sentence.
    pub fn add(&mut self, key: &str, message: &str) {
        let fault = ConfigFault { key: format!("`{key}`"), message: hide_secrets(message.trim()) };
        if !self.0.contains(&fault) {
            self.0.push(fault);
        }
    }

    /// Adds a fault unless `is_valid`.
    pub fn check(&mut self, is_valid: bool, key: &str, message: &str) {
        if !is_valid {
            self.add(key, message);
        }
    }

    /// Adds a fault unless `min <= value <= max`.
    pub fn check_range<N>(&mut self, key: &str, value: N, min: N, max: N)
    where
        N: Copy + PartialOrd + fmt::Display,
    {
        if value < min || value > max {
            self.add(key, &format!("is {value}; it must be from {min} to {max}"));
        }
    }

    /// Adds a fault if `address` accepts plain text from other machines, unless `insecure` is set.
    pub fn check_plain_text(&mut self, key: &str, address: SocketAddr, insecure: bool) {
        if !insecure && !address.ip().is_loopback() {
            self.add(
                key,
                &format!(
                    "is {address}: plain text beyond loopback needs `insecure = true` \
                     (--insecure)"
                ),
            );
        }
    }

    /// Adds a fault unless `url` is a URL to which secrets may be sent.
    pub fn check_url(&mut self, key: &str, url: &str, insecure: bool) {
        if let Err(fault) = parse_protected(url, insecure) {
            self.add(key, &fault.to_string());
        }
    }

    /// Checks the setting `store`.
    pub fn check_store_addresses(&mut self, addresses: &[String]) {
        let message = "is empty: give the host:port of at least one node";
        self.check(!addresses.is_empty(), "store", message);
        for address in addresses {
            let message = format!("has the invalid address `{address}`: must be host:port");
            self.check(is_host_port(address), "store", &message);
        }
    }

    /// Checks the setting `name`.
    pub fn check_name(&mut self, name: Option<&str>, bytes_max: usize) {
        let Some(name) = name else { return };
        self.check_range("name", name.len(), 1, bytes_max);
        self.check(!name.contains(char::is_control), "name", "has control characters");
    }

    /// Checks that other processes can connect to `advertise`, or to `listen` if that is unset.
    pub fn check_advertise(
        &mut self,
        advertise: Option<&str>,
        listen: SocketAddr,
        bytes_max: usize,
    ) {
        let Some(address) = advertise else {
            let message = "is missing: set it when `listen` is the address of all interfaces";
            return self.check(!listen.ip().is_unspecified(), "advertise", message);
        };
        self.check(is_host_port(address), "advertise", "is invalid: must be host:port");
        self.check_range("advertise", address.len(), 1, bytes_max);
    }

    pub(crate) fn add_unknown(&mut self, key: &str, nearest: Option<&str>) {
        let message = match nearest {
            Some(nearest) => format!("is unknown; did you mean `{nearest}`?"),
            None => "is unknown".to_owned(),
        };
        self.0.push(ConfigFault { key: key.to_owned(), message });
    }

    /// Whether there are no faults.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the faults in the order in which they were found.
    pub fn iter(&self) -> impl Iterator<Item = &ConfigFault> {
        self.0.iter()
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, fault) in self.0.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            write!(f, "  {} {}", fault.key, fault.message)?;
        }
        Ok(())
    }
}

fn is_security_setting(key: &str) -> bool {
    ["auth_", "cluster_", "tls_"].iter().any(|prefix| key.starts_with(prefix))
        || ["_file", ".webhook", "allowed_origins"].iter().any(|suffix| key.ends_with(suffix))
}

/// Whether `key` is a security setting and `text` has no value.
pub(super) fn is_left_empty(key: &str, text: &str) -> bool {
    is_security_setting(key) && text.chars().all(|c| c.is_whitespace() || ",\"'".contains(c))
}

/// Returns what is wrong with the value of a setting that protects a server. A template that was
/// not filled in must not turn protection off. A private key that was given in place of its path
/// must not appear in an error.
pub(super) fn find_security_fault(key: &str, value: &Value) -> Option<&'static str> {
    match value {
        Value::Array(_, items) => items.iter().find_map(|item| find_security_fault(key, item)),
        Value::String(_, text) if is_left_empty(key, text) => {
            Some("is empty: give it a value, or leave it out")
        }
        Value::String(_, text) if is_security_setting(key) && is_file_content(text) => {
            Some("has the content of a file: save it, and give the path of the file")
        }
        _ => None,
    }
}

fn is_file_content(text: &str) -> bool {
    text.contains("-----BEGIN") || text.starts_with('{') || text.starts_with("whsec_")
}
