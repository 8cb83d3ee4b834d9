//! The configuration of HAProxy. It passes TLS through, and checks each node with `PING`.

use std::net::IpAddr;

use super::address::{HostAddress, PreparedNode};

/// What is common to both ports.
const DEFAULTS: &str = "defaults
    mode tcp
    balance leastconn
    retries 3
    option redispatch 1
    option allbackups
    timeout connect 2s
    timeout check 2s

    # Pools and subscribers are silent for a long time. Keep-alives find a peer that is gone, and
    # keep firewalls from forgetting the connection.
    timeout client 24d
    timeout server 24d
    option tcpka
    clitcpka-idle 180s
    srvtcpka-idle 180s
";

const RESOLVERS: &str = "
# A node keeps its address while the name server fails or does not know it. HAProxy allows 24 days
# for that. Afterwards the servers `-fixed` serve, at the addresses that the system gave at the start.
resolvers system
    parse-resolv-conf
    hold nx 24d
    hold timeout 24d
    hold refused 24d
    hold other 24d
";

pub(super) struct BalancerConfig {
    pub(super) nodes: Vec<PreparedNode>,
    redis_bind: String,
    /// `None` if the balancer's machine has no port left.
    grpc_bind: Option<String>,
    password: String,
}

impl BalancerConfig {
    pub(super) fn new(nodes: &[PreparedNode], balancer: &HostAddress, password: &str) -> Self {
        let bind = |port: u16| balancer.listen_address(port).to_string();
        Self {
            nodes: nodes.to_vec(),
            redis_bind: bind(balancer.redis_port()),
            grpc_bind: balancer.grpc_port(nodes).map(bind),
            password: password.to_owned(),
        }
    }

    /// Reads what this or an earlier release has written. Fails with what the text lacks.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = || text.lines().map(str::trim);
        let login = lines().find_map(|line| line.strip_prefix("tcp-check send \"AUTH "));
        let password = login.and_then(|it| it.split_once('\\')).ok_or("a check with `AUTH`")?.0;
        let mut nodes = Vec::<PreparedNode>::new();
        for line in lines().filter_map(|line| line.strip_prefix("server node-")) {
            let words = Vec::from_iter(line.split_whitespace());
            let [id, address, options @ ..] = words.as_slice() else { continue };
            if id.ends_with("-fixed") {
                continue;
            }
            let known: PreparedNode =
                format!("{id}={address}").parse().map_err(|_| "valid servers")?;
            let Some(node) = nodes.iter_mut().find(|node| node.id == known.id) else {
                nodes.push(known.with_redis_address());
                continue;
            };
            if options.contains(&"track") && node.grpc_address() != known.grpc_address() {
                *node = known;
            }
        }
        if nodes.is_empty() {
            return Err("a line `server node-N`");
        }
        let redis_bind =
            find_bind(text, "switchboard").ok_or("a `bind` in `listen switchboard`")?;
        let grpc_bind = find_bind(text, "switchboard-grpc");
        Ok(Self { nodes, redis_bind, grpc_bind, password: password.to_owned() })
    }

    pub(super) fn render(&self) -> String {
        let Self { redis_bind, password, .. } = self;
        let resolvers = if self.nodes.iter().any(has_name) { RESOLVERS } else { "" };
        let servers = self.list_servers(|node, _| {
            let [.., redis] = node.ports();
            node.address.with_port(redis)
        });
        let grpc_section = self.render_grpc_section().unwrap_or_default();
        format!(
            r#"# Passes the TLS connections of clients to the healthy nodes. Needs HAProxy 2.4 or later.
global
    default-path config
    # After a reload, the old process checks no node. So its clients have to connect again.
    hard-stop-after 30s
{resolvers}
{DEFAULTS}
listen switchboard
    bind {redis_bind}

    # A node that cannot serve fails PING. One that only has too many clients keeps them.
    # The password is the API key `haproxy`.
    option tcp-check
    tcp-check connect default
    tcp-check send "AUTH {password}\r\nPING\r\nQUIT\r\n"
    tcp-check expect rstring "[+]PONG|-ERR max number of clients"

    # The clients of a failed node are disconnected, so that they connect to another one.
    default-server check check-ssl verify required ca-file ca.pem
    default-server inter 1s fastinter 250ms fall 2 rise 2 on-marked-down shutdown-sessions
{servers}{grpc_section}"#
        )
    }

    fn render_grpc_section(&self) -> Option<String> {
        let bind = self.grpc_bind.as_ref()?;
        let servers = self
            .list_servers(|node, name| format!("{} track switchboard/{name}", node.grpc_address()));
        Some(format!(
            "
# For clients of gRPC that take one address. A node is used while it passes the check above.
listen switchboard-grpc
    bind {bind}
    default-server on-marked-down shutdown-sessions
{servers}"
        ))
    }

    /// `describe` gets a node and the name of one of its servers.
    fn list_servers(&self, describe: impl Fn(&PreparedNode, &str) -> String) -> String {
        let mut lines = String::new();
        for node in &self.nodes {
            let mut add = |name: String, options: &str| {
                lines += &format!("    server {name} {}{options}\n", describe(node, &name));
            };
            if has_name(node) {
                add(node.name(), " init-addr libc,none resolvers system resolve-prefer ipv4");
                add(format!("{}-fixed", node.name()), " init-addr libc,none backup");
            } else {
                add(node.name(), "");
            }
        }
        lines
    }
}

/// The first address after `listen NAME`. An operator may have added other sections and addresses.
fn find_bind(text: &str, name: &str) -> Option<String> {
    let is_heading = |line: &str| line.split_whitespace().take(2).eq(["listen", name]);
    let mut section = text.lines().skip_while(|line| !is_heading(line));
    section.find_map(|line| line.trim().strip_prefix("bind ")).map(str::to_owned)
}

fn has_name(node: &PreparedNode) -> bool {
    node.host().parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_is_read_as_it_was_written() {
        let nodes = ["1=10.0.0.1", "2=db.example.org:7500", "3=[fd00::3]:6377"];
        let nodes = nodes.map(|node| node.parse().unwrap());
        let text = BalancerConfig::new(&nodes, &"lb:9000".parse().unwrap(), "sb_1").render();
        assert_eq!(BalancerConfig::parse(&text).unwrap().render(), text);
        assert_eq!(BalancerConfig::parse("").err(), Some("a check with `AUTH`"));
    }

    #[test]
    fn an_added_section_or_address_moves_no_port() {
        let nodes: [PreparedNode; 1] = ["1=10.0.0.1".parse().unwrap()];
        let text = BalancerConfig::new(&nodes, &"lb:9000".parse().unwrap(), "sb_1").render();
        let edited = text
            .replace("listen switchboard\n", "listen stats\n    bind :8404\nlisten switchboard\n")
            .replace(":9000\n", ":9000\n    bind [::1]:9000\n");
        assert_eq!(BalancerConfig::parse(&edited).unwrap().render(), text);
    }
}
