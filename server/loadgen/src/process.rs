//! Child processes, and free ports for them. `switchboard-harness` builds on this module.
//!
//! [`ChildProcess`] is any program. [`SwitchboardProcess`] is the Switchboard binary, which
//! announces its addresses on standard output.

mod child;
mod switchboard;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use rand::seq::SliceRandom as _;
pub use rustix::process::Signal;
use tokio::net::TcpSocket;

pub use self::child::ChildProcess;
pub use self::switchboard::{StartupError, SwitchboardProcess};

/// Lowest port handed out; many ports below it belong to well-known services.
const PORT_MIN: u16 = 10_000;
/// First ephemeral port, if the system does not report it.
const EPHEMERAL_PORT_MIN_DEFAULT: u16 = 32_768;

/// Finds `count` loopback addresses with free ports.
///
/// The ports lie below the ephemeral range, so that no outgoing connection takes a port while its
/// server is down. Another server may still take a port first. The intended server then fails to
/// start.
pub fn free_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let ephemeral_port_min = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .unwrap_or(EPHEMERAL_PORT_MIN_DEFAULT);
    let mut ports: Vec<u16> = (PORT_MIN..ephemeral_port_min).collect();
    ports.shuffle(&mut rand::rng());
    let addresses = ports.into_iter().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let free: Vec<_> = addresses.filter(|&address| try_bind(address).is_ok()).take(count).collect();
    if free.len() < count {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("only {} of {count} ports are free below {ephemeral_port_min}", free.len()),
        ));
    }
    Ok(free)
}

/// Binds without listening. A child process that is just starting has a copy of this socket, and a
/// listening copy would keep the server from binding.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn addresses_differ_and_can_be_bound() {
        let addresses = free_addresses(3).unwrap();
        let listeners: Vec<_> = addresses.iter().map(TcpListener::bind).collect();
        assert!(listeners.len() == 3 && listeners.iter().all(Result::is_ok), "{listeners:?}");
    }

    #[test]
    fn the_port_of_a_listener_is_not_free() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let error = try_bind(listener.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }
}
