//! Binds listeners. Each error says which configuration key to change.

use std::{fmt, io, net::SocketAddr};

use tokio::net::{TcpListener, TcpSocket};

use crate::limits::LISTEN_BACKLOG;

/// Why an address could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Another process listens on the address.
    InUse {
        /// The configured address.
        address: SocketAddr,
        /// The configuration key of the address.
        key: String,
    },
    /// No interface of this machine has the address.
    NotHere {
        /// The configured address.
        address: SocketAddr,
        /// The configuration key of the address.
        key: String,
    },
    /// The process may not use the port; usually a port below 1024.
    Denied {
        /// The configured address.
        address: SocketAddr,
        /// The configuration key of the address.
        key: String,
    },
    /// Any other error of the system.
    Other {
        /// The configured address.
        address: SocketAddr,
        /// The configuration key of the address.
        key: String,
        /// The error of the system.
        source: io::Error,
    },
}

impl BindError {
    /// The configuration key of the address.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::InUse { key, .. }
            | Self::NotHere { key, .. }
            | Self::Denied { key, .. }
            | Self::Other { key, .. } => key,
        }
    }

    /// Returns the message of this error with `setting` in place of the key. A command passes the
    /// flag with which its user changes the address.
    #[must_use]
    pub fn describe(&self, setting: &str) -> String {
        match self {
            Self::InUse { address, .. } => format!(
                "address {address} is in use; stop the process that listens there or set {setting} \
                 to another (port 0 picks a free one)"
            ),
            Self::NotHere { address, .. } => format!(
                "address {address} does not belong to this machine; set {setting} to one that does"
            ),
            Self::Denied { address, .. } => format!(
                "no permission to listen on {address}; set {setting} to a port of 1024 or above"
            ),
            Self::Other { address, source, .. } => {
                format!("cannot listen on {address}, the address of {setting}: {source}")
            }
        }
    }
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&format!("`{}`", self.key())))
    }
}

/// Binds a TCP listener. `key` is the configuration key of the address, for errors.
///
/// # Errors
/// See [`BindError`].
pub fn bind(key: &str, address: SocketAddr) -> Result<TcpListener, BindError> {
    listen(address).map_err(|source| {
        let key = key.to_owned();
        match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { address, key },
            io::ErrorKind::AddrNotAvailable => BindError::NotHere { address, key },
            io::ErrorKind::PermissionDenied => BindError::Denied { address, key },
            _ => BindError::Other { address, key, source },
        }
    })
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A restarted server need not wait until old connections leave TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(LISTEN_BACKLOG)
}

/// Whether `address` has the form `host:port`, without other parts of a URL.
#[must_use]
pub fn is_host_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    // Such a host is a list whose addresses are not separated by commas.
    let is_list = host.trim().contains([' ', '\t', '\n', ';', '=']);
    let is_url = host.contains(['/', '@', '?', '#']);
    !host.is_empty() && !is_list && !is_url && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_error_for_an_address_in_use_contains_the_key() {
        let first = bind("listen", "127.0.0.1:0".parse().unwrap()).unwrap();
        let address = first.local_addr().unwrap();
        let error = bind("listen", address).unwrap_err();
        assert!(matches!(error, BindError::InUse { .. }), "{error:?}");
        let text = error.to_string();
        assert!(text.starts_with(&format!("address {address} is in use; ")), "{text}");
        assert!(text.contains("`listen`"), "{text}");
    }

    #[tokio::test]
    async fn an_address_of_another_machine_is_refused() {
        // TEST-NET-1 (RFC 5737) belongs to no interface.
        let error = bind("http", "192.0.2.1:0".parse().unwrap()).unwrap_err();
        assert!(matches!(error, BindError::NotHere { .. }), "{error:?}");
    }
}
