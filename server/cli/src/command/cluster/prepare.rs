//! `cluster prepare`: the certificates and the configuration of a new cluster, one folder for each
//! machine.

mod address;
mod texts;

use std::collections::BTreeSet;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap::Args;
use switchboard_output::format::quote_argument;
use switchboard_output::{CommandError, ErrorContext, OutputFormat, object};
use switchboard_process::tls::{CertificateAuthority, CertificateRequest, CertificateRole};
use switchboard_store::generate_api_key;

use self::address::{HostAddress, PreparedNode};

const OPERATOR_FOLDER: &str = "operator";
const HAPROXY_FOLDER: &str = "haproxy";
const AUTHORITY_DAYS: u32 = 3_650;
const CERTIFICATE_DAYS: u32 = 365;

/// Write the certificates and the configuration of a new cluster: a folder for each node, one for
/// the operator, and one for HAProxy
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard cluster prepare --out sessions \\
      --node 1=10.0.0.1 --node 2=10.0.0.2 --node 3=10.0.0.3
  switchboard cluster prepare --out trial \\
      --node 1=127.0.0.1:7400,2=127.0.0.1:7500,3=127.0.0.1:7600

A node has gRPC on port 7400, HTTP on 7401 of loopback, and the Redis port on 6379. With HOST:PORT,
these are PORT and the two after it. The nodes form their cluster when all of them run. The command
overwrites nothing, and only the owner can read the folders.")]
pub(crate) struct ClusterPrepareArgs {
    /// A node, with the name or IP address at which the others reach it; once for each node
    #[arg(long, value_name = "ID=HOST[:PORT]", value_delimiter = ',', num_args = 1.., required = true)]
    node: Vec<PreparedNode>,
    /// Directory for the folders; created if missing
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Where Redis clients reach HAProxy; gRPC has port 7400 there, or the one after PORT. The
    /// certificates of the nodes include this host
    #[arg(long, value_name = "HOST[:PORT]", default_value = "localhost")]
    balancer: HostAddress,
    /// Data directory on each node's machine [default: `data` in the node's folder]
    #[arg(long, value_name = "DIR")]
    data: Option<String>,
}

impl ClusterPrepareArgs {
    pub(super) fn run(mut self, output: OutputFormat) -> Result<(), CommandError> {
        self.node.sort_by_key(|node| node.id);
        self.check_nodes()?;
        let mut folders = Vec::from_iter(self.node.iter().map(PreparedNode::name));
        folders.extend([OPERATOR_FOLDER, HAPROXY_FOLDER].map(str::to_owned));
        let paths = Vec::from_iter(folders.iter().map(|folder| self.out.join(folder)));
        if let Some(taken) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
            let error = CommandError::new(format!("{} already exists", taken.display()));
            return Err(error.with_help("nothing was written: choose another directory with --out"));
        }
        let cannot_write = format!("cannot write to {}", self.out.display());
        std::fs::create_dir_all(&self.out).context(&cannot_write)?;
        // After a failure, no half of a cluster is left.
        let draft = tempfile::tempdir_in(&self.out).context(&cannot_write)?;
        for folder in &folders {
            DirBuilder::new()
                .mode(0o700)
                .create(draft.path().join(folder))
                .context(&cannot_write)?;
        }
        self.write_files(draft.path())?;
        for (folder, path) in folders.iter().zip(&paths) {
            std::fs::rename(draft.path().join(folder), path).context(&cannot_write)?;
        }
        let prepared = object! { folders: paths, certificate_days: CERTIFICATE_DAYS };
        output.print(&prepared, |_| self.describe_next_steps())
    }

    fn check_nodes(&self) -> Result<(), CommandError> {
        let (mut ids, mut sockets) = (BTreeSet::new(), BTreeSet::new());
        for node in &self.node {
            if !ids.insert(node.id) {
                return Err(CommandError::usage(format!("--node has the id {} twice", node.id)));
            }
            let machine = node.address.machine();
            if let Some(port) =
                node.ports().into_iter().find(|port| !sockets.insert((machine, *port)))
            {
                let error =
                    CommandError::usage(format!("two nodes need port {port} of {}", node.host()));
                return Err(
                    error.with_help("give nodes on one host ports that differ by at least 3")
                );
            }
        }
        let host = &self.balancer.host;
        let port = self.balancer.redis_port();
        if sockets.contains(&(self.balancer.machine(), port)) {
            let error =
                CommandError::usage(format!("HAProxy and a node both need port {port} of {host}"));
            return Err(error.with_help("give HAProxy another port with --balancer HOST:PORT"));
        }
        let Some(data) = &self.data else { return Ok(()) };
        // A node that starts in another directory would seem to have lost its disk.
        if !data.starts_with('/') {
            return Err(CommandError::usage(format!("--data `{data}` is not an absolute path")));
        }
        let machines = BTreeSet::from_iter(self.node.iter().map(|node| node.address.machine()));
        if machines.len() < ids.len() {
            return Err(CommandError::usage("nodes on one host cannot share --data: leave it out"));
        }
        Ok(())
    }

    fn write_files(&self, root: &Path) -> Result<(), CommandError> {
        let operator = root.join(OPERATOR_FOLDER);
        let authority = CertificateAuthority::create(&operator, "Switchboard CA", AUTHORITY_DAYS)
            .map_err(CommandError::new)?;
        let ca =
            std::fs::read_to_string(authority.certificate()).context("cannot read the new CA")?;
        let issue = |folder: &Path, name: &str, role, hosts| {
            let (roles, days) = (vec![role], CERTIFICATE_DAYS);
            let request = CertificateRequest { name: name.to_owned(), roles, hosts, days };
            authority
                .issue(&request)
                .and_then(|it| it.save(folder, name))
                .map_err(CommandError::new)
        };
        let new_key = || generate_api_key().context("cannot create a password");
        let (password, check_password) = (new_key()?, new_key()?);

        let keys = [("redis", password.as_str()), ("haproxy", check_password.as_str())];
        for node in &self.node {
            let folder = root.join(node.name());
            let hosts = [vec![node.host().to_owned()], self.balancer.certificate_hosts()].concat();
            issue(&folder, &node.name(), CertificateRole::Node, hosts)?;
            write_private(&folder.join("ca.pem"), &ca)?;
            let config = texts::store_config(node, &self.node, self.data.as_deref(), &keys);
            write_private(&folder.join("store.toml"), &config)?;
        }

        issue(&operator, "operator", CertificateRole::Operator, Vec::new())?;
        write_private(&operator.join("redis-password"), &format!("{password}\n"))?;
        let home = std::path::absolute(self.out.join(OPERATOR_FOLDER)).context("invalid --out")?;
        write_private(&operator.join("env"), &texts::operator_variables(&self.node, &home))?;

        let haproxy = root.join(HAPROXY_FOLDER);
        write_private(&haproxy.join("ca.pem"), &ca)?;
        let config = texts::haproxy_config(&self.node, &self.balancer, &check_password);
        write_private(&haproxy.join("haproxy.cfg"), &config)
    }

    fn describe_next_steps(&self) -> String {
        let path = |name: &str| quote_argument(&self.out.join(name).display().to_string());
        let mut lines = vec!["Copy each folder to its machine, and start there:".to_owned()];
        for node in &self.node {
            let config = path(&format!("{}/store.toml", node.name()));
            lines.push(format!("  switchboard store --config {config}    # on {}", node.host()));
        }
        let (host, port) = (&self.balancer.host, self.balancer.redis_port());
        lines.extend([
            format!("  haproxy -f {}    # on {host}", path("haproxy/haproxy.cfg")),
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

/// Writes a new file that only its owner can read.
fn write_private(path: &Path, text: &str) -> Result<(), CommandError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.context(format_args!("cannot write {}", path.display()))
}
