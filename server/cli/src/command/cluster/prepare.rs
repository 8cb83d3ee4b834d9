//! `cluster prepare`: the certificates and the configuration of a new cluster, one folder for each
//! machine.

mod added_nodes;
mod address;
mod balancer;
mod folders;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat, format::quote_argument, object,
};
use switchboard_process::{
    config::CONFIG_DIR,
    tls::{CertificateAuthority, CertificateRole},
};
use switchboard_store::{generate_api_key, hash_key, hex};

use self::{
    address::{HostAddress, PreparedNode, check_distinct},
    balancer::BalancerConfig,
    folders::{
        CERTIFICATE_DAYS, DraftFolders, HAPROXY_FOLDER, OPERATOR_FOLDER, issue, write_node,
        write_private,
    },
};

const AUTHORITY_DAYS: u32 = 3_650;

/// Write the certificates and the configuration of a new cluster: a folder for each node, one for
/// the operator, and one for HAProxy; or with --add, those of further nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster prepare --out sessions \\
      --node 1=10.0.0.1 --node 2=10.0.0.2 --node 3=10.0.0.3
  switchboard cluster prepare --out trial \\
      --node 1=127.0.0.1:7400,2=127.0.0.1:7500,3=127.0.0.1:7600
  switchboard cluster prepare --out sessions --add 4=10.0.0.4

A node has gRPC on port 7400, HTTP on 7401 of loopback, and the Redis port on 6379. With HOST:PORT,
these are PORT and the two after it. The nodes form their cluster when all of them run. Only the
owner can read the folders. The command overwrites nothing, except that --add writes haproxy.cfg and
env again, and keeps the previous ones as .old.")]
pub(crate) struct ClusterPrepareArgs {
    /// A node, with the name or IP address at which the others reach it; once for each node
    #[arg(long, value_name = "ID=HOST[:PORT]", value_delimiter = ',', num_args = 1.., required_unless_present = "add")]
    node: Vec<PreparedNode>,
    /// A further node for the cluster in --out; once for each node
    #[arg(long, value_name = "ID=HOST[:PORT]", value_delimiter = ',', num_args = 1.., conflicts_with_all = ["node", "balancer"])]
    add: Vec<PreparedNode>,
    /// Directory for the folders; created if missing
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Where Redis clients reach HAProxy; gRPC has port 7400 there, or the one after PORT. The
    /// certificates of the nodes include this host
    #[arg(long, value_name = "HOST[:PORT]", default_value = "localhost")]
    balancer: HostAddress,
    /// Data directory on each node's machine [default: `data` in the node's folder; with --add,
    /// that of the other nodes]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
}

impl ClusterPrepareArgs {
    pub(super) fn run(mut self, output: OutputFormat) -> Result<(), CommandError> {
        // A node that starts in another directory would seem to have lost its disk.
        if let Some(data) = self.data.as_ref().filter(|data| !data.starts_with('/')) {
            return Err(CommandError::usage(format!("--data `{data}` is not an absolute path")));
        }
        if !self.add.is_empty() {
            return added_nodes::add_nodes(&self.out, &self.add, self.data, output);
        }
        self.node.sort_by_key(|node| node.id);
        self.check_nodes()?;
        let mut folders = Vec::from_iter(self.node.iter().map(PreparedNode::name));
        folders.extend([OPERATOR_FOLDER, HAPROXY_FOLDER].map(str::to_owned));
        let draft = DraftFolders::create(&self.out, folders)?;
        self.write_files(draft.path())?;
        let paths = draft.publish()?;
        let prepared = object! { folders: paths, certificate_days: CERTIFICATE_DAYS };
        output.print(&prepared, |_| self.describe_next_steps())
    }

    fn check_nodes(&self) -> Result<(), CommandError> {
        check_distinct(&self.node, self.data.is_some())?;
        let host = &self.balancer.host;
        let port = self.balancer.redis_port();
        let mut neighbours =
            self.node.iter().filter(|it| it.address.machine() == self.balancer.machine());
        if neighbours.any(|node| node.ports().contains(&port)) {
            let error =
                CommandError::usage(format!("HAProxy and a node both need port {port} of {host}"));
            return Err(error.with_help("give HAProxy another port with --balancer HOST:PORT"));
        }
        Ok(())
    }

    fn write_files(&self, root: &Path) -> Result<(), CommandError> {
        let operator = root.join(OPERATOR_FOLDER);
        let authority = CertificateAuthority::create(&operator, "Switchboard CA", AUTHORITY_DAYS)
            .map_err(CommandError::new)?;
        let ca =
            std::fs::read_to_string(authority.certificate()).context("cannot read the new CA")?;
        let new_key = || generate_api_key().context("cannot create a password");
        let password = new_key()?;
        let check_password = new_key()?;

        let keys = [("redis", password.as_str()), ("haproxy", check_password.as_str())];
        let founding = founding_settings(&self.node, &keys);
        for node in &self.node {
            let config = store_config(node, self.data.as_deref(), &founding);
            write_node(root, &authority, node, &self.balancer.certificate_hosts(), &config)?;
        }

        issue(&authority, &operator, "operator", CertificateRole::Operator, Vec::new())?;
        write_private(&operator.join("redis-password"), &format!("{password}\n"))?;
        let home = std::path::absolute(self.out.join(OPERATOR_FOLDER)).context("invalid --out")?;
        write_private(&operator.join("env"), &operator_variables(&self.node, &home))?;

        let haproxy = root.join(HAPROXY_FOLDER);
        write_private(&haproxy.join("ca.pem"), &ca)?;
        let config = BalancerConfig::new(&self.node, &self.balancer, &check_password).render();
        write_private(&haproxy.join("haproxy.cfg"), &config)
    }

    fn describe_next_steps(&self) -> String {
        let path = |name: &str| quote_argument(&self.out.join(name).display().to_string());
        let mut lines = vec!["Copy each folder to its machine, and start there:".to_owned()];
        for node in &self.node {
            let config = path(&format!("{}/store.toml", node.name()));
            lines.push(format!("  switchboard store --config {config}    # on {}", node.host()));
        }
        let host = &self.balancer.host;
        let port = self.balancer.redis_port();
        lines.extend([
            format!(
                "  haproxy -W -p haproxy.pid -f {}    # on {host}",
                path("haproxy/haproxy.cfg")
            ),
            "Then connect:".to_owned(),
            format!(
                "  REDISCLI_AUTH=$(cat {}) redis-cli -h {host} -p {port} --tls --cacert {}",
                path("operator/redis-password"),
                path("operator/ca.pem")
            ),
            format!("For the commands of an operator: . {}", path("operator/env")),
            format!(
                "Keep {} off the servers. The certificates are valid for {CERTIFICATE_DAYS} days.",
                path("operator/ca.key")
            ),
        ]);
        lines.join("\n")
    }
}

/// The settings with which `all` nodes found their cluster. `keys` are API keys with their names. The
/// file gets only their hashes.
fn founding_settings(all: &[PreparedNode], keys: &[(&str, &str)]) -> String {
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
fn store_config(node: &PreparedNode, data: Option<&str>, founding: &str) -> String {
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
fn operator_variables(nodes: &[PreparedNode], folder: &Path) -> String {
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
