//! The hosts and ports on the command line of `cluster prepare`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::num::NonZero;
use std::str::FromStr;

use switchboard_output::CommandError;

/// The ports of a node for gRPC, HTTP and the Redis protocol.
const DEFAULT_PORTS: [u16; 3] = [7400, 7401, REDIS_PORT];
const REDIS_PORT: u16 = 6379;

/// `HOST` or `HOST:PORT`. The host is a DNS name or an IP address, so it is safe in any file.
#[derive(Clone, Debug)]
pub(super) struct HostAddress {
    /// Without brackets.
    pub(super) host: String,
    port: Option<u16>,
}

impl FromStr for HostAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_port = !text.ends_with(']') && text.parse::<IpAddr>().is_err();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if has_port => {
                let invalid = |_| format!("invalid port `{port}`: must be from 1 to 65535");
                (host, Some(port.parse::<NonZero<u16>>().map_err(invalid)?.get()))
            }
            _ => (text, None),
        };
        let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
        match bare.parse::<IpAddr>() {
            Ok(ip) if !ip.is_unspecified() => Ok(Self { host: ip.to_string(), port }),
            Err(_) if is_dns_name(host) => Ok(Self { host: host.to_ascii_lowercase(), port }),
            _ => Err(format!(
                "invalid host `{host}`: must be the DNS name or IP address of a machine"
            )),
        }
    }
}

fn is_dns_name(host: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && !label.starts_with('-') && label.bytes().all(is_allowed)
    };
    // A name that ends with a number is a mistyped IP address.
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    host.split('.').all(is_label) && !host.rsplit('.').next().is_some_and(is_number)
}

impl HostAddress {
    pub(super) fn with_port(&self, port: u16) -> String {
        match self.host.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{}:{port}", self.host),
        }
    }

    /// Where a server on this host listens. A name is not looked up, because it may have another
    /// address on its own machine.
    pub(super) fn listen_address(&self, port: u16) -> SocketAddr {
        let of_name =
            if self.host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        SocketAddr::new(self.host.parse().unwrap_or(of_name.into()), port)
    }

    /// The host in a form that is equal for `localhost` and its address.
    pub(super) fn machine(&self) -> &str {
        if self.host == "localhost" { "127.0.0.1" } else { self.host.as_str() }
    }

    pub(super) fn redis_port(&self) -> u16 {
        self.port.unwrap_or(REDIS_PORT)
    }

    /// The port of a balancer for gRPC: the usual one, or the one after a given port. It leaves out
    /// the ports of `nodes` on the same machine.
    pub(super) fn grpc_port(&self, nodes: &[PreparedNode]) -> Option<u16> {
        let first = self.port.map_or(Some(DEFAULT_PORTS[0]), |port| port.checked_add(1))?;
        let neighbours = nodes.iter().filter(|node| node.address.machine() == self.machine());
        let taken = Vec::from_iter(neighbours.flat_map(PreparedNode::ports));
        (first..=u16::MAX).find(|port| !taken.contains(port))
    }

    /// The names under which clients may know this host.
    pub(super) fn certificate_hosts(&self) -> Vec<String> {
        let mut hosts = vec![self.host.clone()];
        hosts.extend((self.host == "localhost").then(|| Ipv4Addr::LOCALHOST.to_string()));
        hosts
    }
}

/// `ID=HOST` or `ID=HOST:PORT`.
#[derive(Clone, Debug)]
pub(super) struct PreparedNode {
    pub(super) id: u32,
    pub(super) address: HostAddress,
}

impl FromStr for PreparedNode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "must have the form ID=HOST, with an ID of at least 1".to_owned();
        let (id, address) = text.split_once('=').ok_or_else(invalid)?;
        let id = id.parse::<NonZero<u32>>().map_err(|_| invalid())?.get();
        let address: HostAddress = address.parse()?;
        if address.port.is_some_and(|port| port.checked_add(2).is_none()) {
            return Err("the port is too high: a node also needs the two after it".to_owned());
        }
        Ok(Self { id, address })
    }
}

impl PreparedNode {
    /// The name of its folder and of its certificate.
    pub(super) fn name(&self) -> String {
        format!("node-{}", self.id)
    }

    pub(super) fn host(&self) -> &str {
        &self.address.host
    }

    /// For gRPC, HTTP and the Redis protocol.
    pub(super) fn ports(&self) -> [u16; 3] {
        self.address.port.map_or(DEFAULT_PORTS, |port| [port, port + 1, port + 2])
    }

    /// The node whose Redis port is at the address of this one.
    pub(super) fn with_redis_address(mut self) -> Self {
        let redis = self.address.port.filter(|port| *port != REDIS_PORT);
        self.address.port = redis.map(|port| port.saturating_sub(2));
        self
    }

    pub(super) fn grpc_address(&self) -> String {
        let [grpc, ..] = self.ports();
        self.address.with_port(grpc)
    }
}

/// Refuses nodes that share an id, a port or a data directory.
pub(super) fn check_distinct(
    nodes: &[PreparedNode],
    has_one_data_dir: bool,
) -> Result<(), CommandError> {
    let mut ids = BTreeSet::new();
    let mut sockets = BTreeSet::new();
    for node in nodes {
        if !ids.insert(node.id) {
            return Err(CommandError::usage(format!("two nodes have the id {}", node.id)));
        }
        let machine = node.address.machine();
        if let Some(port) = node.ports().into_iter().find(|port| !sockets.insert((machine, *port)))
        {
            let error =
                CommandError::usage(format!("two nodes need port {port} of {}", node.host()));
            return Err(error.with_help("give nodes on one host ports that differ by at least 3"));
        }
    }
    let machines = BTreeSet::from_iter(nodes.iter().map(|node| node.address.machine()));
    if has_one_data_dir && machines.len() < ids.len() {
        return Err(CommandError::usage("nodes on one host cannot share --data: leave it out"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_a_name_or_an_ip_address_and_perhaps_a_port() {
        for (text, address, listen) in [
            ("1=10.0.0.1", "10.0.0.1:7400", "10.0.0.1:1"),
            ("1=Store-1.example:9000", "store-1.example:9000", "0.0.0.0:1"),
            ("1=localhost", "localhost:7400", "127.0.0.1:1"),
            ("1=fd00::1", "[fd00::1]:7400", "[fd00::1]:1"),
            ("1=[fd00::1]", "[fd00::1]:7400", "[fd00::1]:1"),
            ("1=[::1]:9000", "[::1]:9000", "[::1]:1"),
        ] {
            let node: PreparedNode = text.parse().unwrap();
            assert_eq!(node.grpc_address(), address);
            assert_eq!(node.address.listen_address(1).to_string(), listen);
        }
        let hosts =
            ["", "a b", "a\"", "a\n", "-a", "0.0.0.0", "10.0.0.256", "a:0", "a:65534", "[a]"];
        let wrong = hosts.map(|host| format!("1={host}"));
        for text in wrong.iter().map(String::as_str).chain(["a", "0=a", "x=a"]) {
            assert!(text.parse::<PreparedNode>().is_err(), "{text}");
        }
    }
}
