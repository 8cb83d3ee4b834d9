//! The address and the transport of a gateway.

use std::{fmt, str::FromStr};

/// The address of a gateway: `host:port` or `tcp://host:port`, `tls://host:port`,
/// `quic://host:port`, `ws://host:port[/path]` or `wss://host:port[/path]`.
///
/// ```
/// use switchboard_device::GatewayAddress;
/// let tcp: GatewayAddress = "127.0.0.1:7410".parse().unwrap();
/// assert_eq!(tcp.to_string(), "tcp://127.0.0.1:7410");
/// let ws: GatewayAddress = "ws://localhost:7412/".parse().unwrap();
/// assert_eq!(ws.to_string(), "ws://localhost:7412/");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum GatewayAddress {
    /// `host:port` for TCP. Each frame is preceded by its length.
    Tcp(String),
    /// `host:port` for TLS. Each frame is preceded by its length.
    Tls(String),
    /// `host:port` for QUIC, which survives a change of the network. Each frame is preceded by its
    /// length.
    Quic(String),
    /// The URL for WebSocket. Each frame is a binary message. TLS is used if the URL begins with
    /// `wss`.
    WebSocket(String),
}

/// Why an address is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The scheme is not supported.
    #[error("unsupported scheme in `{address}`: use tcp://, tls://, quic://, ws:// or wss://")]
    Scheme {
        /// The address.
        address: String,
    },
    /// The host or the port is missing, or the address has a login, which would not be used.
    #[error("invalid gateway address `{address}`: use host:port, without a name or password")]
    HostPort {
        /// The address.
        address: String,
    },
}

impl GatewayAddress {
    /// Browsers get the same URLs, so one for WebSocket may leave out the default port.
    pub(crate) fn from_redirect(url: &str) -> Result<Self, AddressError> {
        url.parse().or_else(|error| {
            let (scheme, rest, port) = match url.split_once("://") {
                Some(("ws", rest)) => ("ws", rest, 80),
                Some(("wss", rest)) => ("wss", rest, 443),
                _ => return Err(error),
            };
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            format!("{scheme}://{host}:{port}/{path}").parse()
        })
    }

    /// Whether the gateway authenticates itself with a certificate.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        match self {
            Self::Tcp(_) => false,
            Self::Tls(_) | Self::Quic(_) => true,
            Self::WebSocket(url) => url.starts_with("wss:"),
        }
    }
}

impl FromStr for GatewayAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
        let authority = rest.split('/').next().unwrap_or_default();
        if let Some((_, host)) = authority.rsplit_once('@') {
            return Err(AddressError::HostPort { address: format!("{scheme}://***@{host}") });
        }
        let has_port = authority
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        if !has_port {
            return Err(AddressError::HostPort { address: text.to_owned() });
        }
        let has_no_path = authority.len() == rest.len();
        match scheme {
            "tcp" | "tls" | "quic" if !has_no_path => {
                Err(AddressError::HostPort { address: text.to_owned() })
            }
            "tcp" => Ok(Self::Tcp(rest.to_owned())),
            "tls" => Ok(Self::Tls(rest.to_owned())),
            "quic" => Ok(Self::Quic(rest.to_owned())),
            "ws" | "wss" if has_no_path => Ok(Self::WebSocket(format!("{scheme}://{rest}/"))),
            "ws" | "wss" => Ok(Self::WebSocket(text.to_owned())),
            _ => Err(AddressError::Scheme { address: text.to_owned() }),
        }
    }
}

impl fmt::Display for GatewayAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(authority) => write!(f, "tcp://{authority}"),
            Self::Tls(authority) => write!(f, "tls://{authority}"),
            Self::Quic(authority) => write!(f, "quic://{authority}"),
            Self::WebSocket(url) => f.write_str(url),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_may_leave_out_the_default_port_of_a_websocket() {
        let follow = |url| GatewayAddress::from_redirect(url).ok().map(|it| it.to_string());
        assert_eq!(follow("wss://b.example/chat").unwrap(), "wss://b.example:443/chat");
        assert_eq!(follow("ws://[::1]").unwrap(), "ws://[::1]:80/");
        assert_eq!(["", "tls://b", "wss://", "wss://name@b"].map(follow), [None, None, None, None]);
    }

    #[test]
    fn addresses_are_parsed_and_formatted() {
        for (text, shown) in [
            ("a:1", "tcp://a:1"),
            ("tcp://[::1]:7410", "tcp://[::1]:7410"),
            ("ws://a:1", "ws://a:1/"),
            ("ws://a:1/x", "ws://a:1/x"),
            ("wss://a:1", "wss://a:1/"),
            ("tls://a:1", "tls://a:1"),
            ("quic://[::1]:7413", "quic://[::1]:7413"),
        ] {
            let address: GatewayAddress = text.parse().unwrap();
            assert_eq!(address.to_string(), shown);
            assert_eq!(shown.parse::<GatewayAddress>().unwrap(), address);
            let secure = ["tls", "quic", "wss"].iter().any(|scheme| shown.starts_with(scheme));
            assert_eq!(address.is_secure(), secure);
        }
    }

    #[test]
    fn a_login_in_an_address_is_refused_and_not_printed() {
        for text in ["wss://name:secret@a:1/x", "secret@a:1", "http://name:secret@a"] {
            let error = text.parse::<GatewayAddress>().unwrap_err().to_string();
            assert!(error.contains("password") && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for text in
            ["", "a", "a:", ":1", "a:99999", "tcp://a:1/x", "tls://a:1/x", "http://a:1", "ws://a"]
        {
            assert!(text.parse::<GatewayAddress>().is_err(), "{text}");
        }
    }
}
