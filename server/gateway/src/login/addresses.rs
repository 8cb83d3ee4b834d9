//! Finds the address of a device that connects through proxies, and limits the connections from
//! each address. By default, loopback has no limit.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use metrics::Gauge;
use parking_lot::Mutex;
use tokio_tungstenite::tungstenite::http::HeaderMap;

pub(crate) struct AddressLimiter {
    /// Connections by address. The lock is taken once when a connection opens and once when it
    /// ends.
    connections: Mutex<HashMap<Arc<IpAddr>, u32>>,
    max_per_address: u32,
    limits_loopback: bool,
    /// The connections of all addresses, loopback included.
    open_connections: Gauge,
}

/// Counts as one connection of its address until it is dropped.
pub(crate) struct AddressSlot {
    limiter: Arc<AddressLimiter>,
    /// Shared by all connections of an address; `None` if the address has no limit.
    address: Option<Arc<IpAddr>>,
}

impl AddressLimiter {
    /// Creates a limiter. A `max_per_address` of 0 means no limit.
    pub(crate) fn new(
        max_per_address: u32,
        limits_loopback: bool,
        open_connections: Gauge,
    ) -> Arc<Self> {
        let connections = Mutex::default();
        Arc::new(Self { connections, max_per_address, limits_loopback, open_connections })
    }

    /// Reserves a connection slot for `address`. Returns `None` if the address has reached its
    /// limit.
    pub(crate) fn acquire(self: &Arc<Self>, address: IpAddr) -> Option<AddressSlot> {
        let address = address.to_canonical();
        if self.max_per_address == 0 || (address.is_loopback() && !self.limits_loopback) {
            self.open_connections.increment(1);
            return Some(AddressSlot { limiter: self.clone(), address: None });
        }
        let mut connections = self.connections.lock();
        let known = connections.get_key_value(&address).map(|(known, _)| known.clone());
        let address = known.unwrap_or_else(|| Arc::new(address));
        let count = connections.entry(address.clone()).or_default();
        if *count >= self.max_per_address {
            return None;
        }
        *count += 1;
        self.open_connections.increment(1);
        Some(AddressSlot { limiter: self.clone(), address: Some(address) })
    }
}

impl Drop for AddressSlot {
    fn drop(&mut self) {
        self.limiter.open_connections.decrement(1);
        let Some(address) = &self.address else { return };
        let mut connections = self.limiter.connections.lock();
        if let Some(count) = connections.get_mut(address) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                connections.remove(address);
            }
        }
    }
}

pub(super) fn is_trusted(proxies: &[IpNet], address: IpAddr) -> bool {
    proxies.iter().any(|network| network.contains(&address))
}

/// Returns the address of the client whose request came from `peer` with these headers.
///
/// Each proxy appends the address of its own client to `X-Forwarded-For`. So the client is the last
/// address that does not belong to a trusted proxy. The addresses before it may be forged.
pub(super) fn client_of_request(proxies: &[IpNet], peer: IpAddr, headers: &HeaderMap) -> IpAddr {
    let mut client = peer;
    let values = headers.get_all("x-forwarded-for").iter().rev();
    for address in values.flat_map(|value| value.to_str().unwrap_or_default().rsplit(',')) {
        if !is_trusted(proxies, client) {
            break;
        }
        let Some(address) = parse_address(address.trim()) else { break };
        client = address;
    }
    client
}

/// Parses an address of `X-Forwarded-For`. Some proxies add the port, and brackets for IPv6.
fn parse_address(text: &str) -> Option<IpAddr> {
    let without_brackets = text.trim_start_matches('[').trim_end_matches(']');
    let address = without_brackets.parse().ok();
    let address = address.or_else(|| text.parse().ok().map(|it: SocketAddr| it.ip()));
    address.map(|it: IpAddr| it.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_a_limit_and_loopback_has_none() {
        let limiter = AddressLimiter::new(2, false, Gauge::noop());
        let address = "192.0.2.1".parse().unwrap();
        let first = limiter.acquire(address);
        let second = limiter.acquire("::ffff:192.0.2.1".parse().unwrap());
        assert!(first.is_some() && second.is_some() && limiter.acquire(address).is_none());
        drop(first);
        assert!(limiter.acquire(address).is_some());
        let loopback: Vec<_> = (0..10).map(|_| limiter.acquire("::1".parse().unwrap())).collect();
        assert!(loopback.iter().all(Option::is_some));
    }

    #[test]
    fn the_client_is_the_last_address_before_the_trusted_proxies() {
        let proxies = ["10.0.0.0/8", "2001:db8:1::/48"].map(|network| network.parse().unwrap());
        let client = |peer: &str, forwarded: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for value in forwarded {
                headers.append("x-forwarded-for", value.parse().unwrap());
            }
            client_of_request(&proxies, peer.parse().unwrap(), &headers).to_string()
        };
        assert_eq!(client("10.0.0.1", &["203.0.113.7"]), "203.0.113.7");
        assert_eq!(client("10.0.0.1", &["198.51.100.1, 203.0.113.7"]), "203.0.113.7", "forged");
        assert_eq!(client("10.0.0.1", &["203.0.113.7, 10.0.0.2"]), "203.0.113.7");
        assert_eq!(client("10.0.0.1", &["203.0.113.7", "2001:db8:1::2"]), "203.0.113.7");
        assert_eq!(client("10.0.0.1", &["10.0.0.3, 10.0.0.2"]), "10.0.0.3", "an inner device");
        assert_eq!(client("10.0.0.1", &["203.0.113.7:4711"]), "203.0.113.7");
        assert_eq!(client("10.0.0.1", &["[2001:db8::7]:4711"]), "2001:db8::7");
        assert_eq!(client("10.0.0.1", &["[2001:db8::7]"]), "2001:db8::7");
        assert_eq!(client("10.0.0.1", &["203.0.113.7, unknown"]), "10.0.0.1");
        assert_eq!(client("10.0.0.1", &[]), "10.0.0.1");
        assert_eq!(client("203.0.113.9", &["203.0.113.7"]), "203.0.113.9", "not a proxy");
    }
}
