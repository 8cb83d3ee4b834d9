//! Limits the connections from each address. By default, loopback has no limit.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use metrics::Gauge;
use parking_lot::Mutex;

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
}
