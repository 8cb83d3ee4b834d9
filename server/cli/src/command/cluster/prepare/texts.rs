//! The configuration files that `cluster prepare` writes.

use std::path::Path;

use serde_json::json;
use switchboard_output::format::quote_argument;
use switchboard_process::config::CONFIG_DIR;
use switchboard_store::{hash_key, hex};

use super::address::PreparedNode;

/// The settings with which `all` nodes found their cluster. `keys` are API keys with their names. The
/// file gets only their hashes.
pub(super) fn founding_settings(all: &[PreparedNode], keys: &[(&str, &str)]) -> String {
    let peers = all.iter().map(|peer| format!("{}={}", peer.id, peer.grpc_address()));
    // JSON writes strings and their lists as TOML does.
    let members = match all {
        [_] => "single = true".to_owned(),
        _ => format!("peers = {}", json!(Vec::from_iter(peers))),
    };
    let hashes = keys.iter().map(|(name, key)| format!("{name}={}", hex(&hash_key(key))));
    let hashes = json!(Vec::from_iter(hashes));
    format!(
        "
# These two count only until the cluster has formed. The keys are the passwords of the Redis port.
{members}
first_api_keys = {hashes}
"
    )
}

/// `founding` is empty for a node that joins a cluster.
pub(super) fn store_config(node: &PreparedNode, data: Option<&str>, founding: &str) -> String {
    let id = node.id;
    let name = node.name();
    let [grpc, http, redis] = node.ports();
    let listen = node.address.listen_address(grpc);
    let listen_resp = node.address.listen_address(redis);
    // Nodes on several loopback addresses of one machine need an HTTP address each.
    let http_host = if listen.ip().is_loopback() { listen.ip() } else { [127, 0, 0, 1].into() };
    let http = std::net::SocketAddr::new(http_host, http);
    let advertise = node.grpc_address();
    let data = json!(data.map_or_else(|| format!("{CONFIG_DIR}data"), str::to_owned));
    format!(
        r#"# Node {id}. `switchboard store --config FILE --print-config` shows all settings.
node_id = {id}
data = {data}
{founding}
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
