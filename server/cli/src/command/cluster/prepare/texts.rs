//! The configuration files that `cluster prepare` writes.

use std::path::Path;

use serde_json::json;
use switchboard_output::format::quote_argument;
use switchboard_process::config::CONFIG_DIR;
use switchboard_store::{hash_key, hex};

use super::address::{HostAddress, PreparedNode};

/// `keys` are API keys with their names. The file gets only their hashes.
pub(super) fn store_config(
    node: &PreparedNode,
    all: &[PreparedNode],
    data: Option<&str>,
    keys: &[(&str, &str)],
) -> String {
    let (id, name) = (node.id, node.name());
    let [grpc, http, redis] = node.ports();
    let (listen, listen_resp) =
        (node.address.listen_address(grpc), node.address.listen_address(redis));
    // Nodes on several loopback addresses of one machine need an HTTP address each.
    let http_host = if listen.ip().is_loopback() { listen.ip() } else { [127, 0, 0, 1].into() };
    let http = std::net::SocketAddr::new(http_host, http);
    let advertise = node.grpc_address();
    // JSON writes strings and their lists as TOML does.
    let data = json!(data.map_or_else(|| format!("{CONFIG_DIR}data"), str::to_owned));
    let peers = all.iter().map(|peer| format!("{}={}", peer.id, peer.grpc_address()));
    let members = match all {
        [_] => "single = true".to_owned(),
        _ => format!("peers = {}", json!(Vec::from_iter(peers))),
    };
    let hashes = keys.iter().map(|(name, key)| format!("{name}={}", hex(&hash_key(key))));
    let hashes = json!(Vec::from_iter(hashes));
    format!(
        r#"# Node {id}. `switchboard store --config FILE --print-config` shows all settings.
node_id = {id}
data = {data}

# These two count only until the cluster has formed. The keys are the passwords of the Redis port.
{members}
first_api_keys = {hashes}

# For other nodes, operators, and clients of gRPC.
listen = "{listen}"
advertise = "{advertise}"
cluster_ca = "{CONFIG_DIR}ca.pem"
cluster_cert = "{CONFIG_DIR}{name}.pem"
cluster_key = "{CONFIG_DIR}{name}.key"

# For Redis clients.
listen_resp = "{listen_resp}"
tls_resp_cert = "{CONFIG_DIR}{name}.pem"
tls_resp_key = "{CONFIG_DIR}{name}.key"

# The console, the metrics and the HTTP API, without TLS.
http = "{http}"
"#
    )
}

/// A shell script that sets the variables of operators' commands. `folder` has the certificate.
pub(super) fn operator_variables(nodes: &[PreparedNode], folder: &Path) -> String {
    let store = Vec::from_iter(nodes.iter().map(PreparedNode::grpc_address)).join(",");
    let store = quote_argument(&store);
    let folder = quote_argument(&folder.display().to_string());
    format!(
        "# For the commands of an operator. Start no server in a shell that has these variables.
export SWITCHBOARD_STORE={store}
export SWITCHBOARD_CLUSTER_CA={folder}/ca.pem
export SWITCHBOARD_CLUSTER_CERT={folder}/operator.pem
export SWITCHBOARD_CLUSTER_KEY={folder}/operator.key
"
    )
}

/// HAProxy passes TLS through, and checks each node with `PING`.
pub(super) fn haproxy_config(
    nodes: &[PreparedNode],
    balancer: &HostAddress,
    password: &str,
) -> String {
    let bind = balancer.listen_address(balancer.redis_port());
    let server = |node: &PreparedNode| {
        let [.., redis] = node.ports();
        format!("    server {} {}\n", node.name(), node.address.with_port(redis))
    };
    let servers = String::from_iter(nodes.iter().map(server));
    let has_names = nodes.iter().any(|node| node.host().parse::<std::net::IpAddr>().is_err());
    let (resolvers, resolve) = if has_names {
        (
            "resolvers system\n    parse-resolv-conf\n    hold nx 24d\n    hold timeout 24d\n\n",
            "    default-server resolvers system resolve-prefer ipv4 init-addr libc,none\n",
        )
    } else {
        ("", "")
    };
    let grpc_section = haproxy_grpc_section(nodes, balancer, resolve).unwrap_or_default();
    format!(
        r#"# Passes the TLS connections of clients to the healthy nodes. Needs HAProxy 2.4 or later.
global
    default-path config

{resolvers}listen switchboard
    bind {bind}
    mode tcp
    balance leastconn
    retries 3
    option redispatch 1
    timeout connect 2s
    timeout check 2s

    # Pools and subscribers are silent for a long time. The system notices a peer that is gone.
    timeout client 24d
    timeout server 24d
    option tcpka

    # A node that cannot serve fails PING. The password is the API key `haproxy`.
    option tcp-check
    tcp-check connect default
    tcp-check send "AUTH {password}\r\n"
    tcp-check expect string +OK
    tcp-check send "PING\r\n"
    tcp-check expect string +PONG
    tcp-check send "QUIT\r\n"
    tcp-check expect string +OK

    # The clients of a failed node are disconnected, so that they connect to another one.
    default-server check check-ssl verify required ca-file ca.pem
    default-server inter 1s fastinter 250ms fall 2 rise 2 on-marked-down shutdown-sessions
{resolve}{servers}{grpc_section}"#
    )
}

/// `None` if the balancer's machine has no port left.
fn haproxy_grpc_section(
    nodes: &[PreparedNode],
    balancer: &HostAddress,
    resolve: &str,
) -> Option<String> {
    let bind = balancer.listen_address(balancer.grpc_port(nodes)?);
    let server = |node: &PreparedNode| {
        let name = node.name();
        format!("    server {name} {} track switchboard/{name}\n", node.grpc_address())
    };
    let servers = String::from_iter(nodes.iter().map(server));
    Some(format!(
        "
# For clients of gRPC that take one address. A node is used while it passes the check above.
listen switchboard-grpc
    bind {bind}
    mode tcp
    balance leastconn
    retries 3
    option redispatch 1
    timeout connect 2s
    timeout client 24d
    timeout server 24d
    option tcpka
    default-server on-marked-down shutdown-sessions
{resolve}{servers}"
    ))
}
