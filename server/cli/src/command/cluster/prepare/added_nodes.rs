//! `cluster prepare --add`: the folders of further nodes. The balancer's configuration says which nodes
//! the cluster has.

use std::path::Path;

use switchboard_output::format::quote_argument;
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, object};
use switchboard_process::config::CONFIG_DIR;
use switchboard_process::tls::{CertificateAuthority, CertificateRequest};
use switchboard_transport::read_text_file;

use super::address::{PreparedNode, check_distinct};
use super::balancer::BalancerConfig;
use super::folders::{
    CERTIFICATE_DAYS, DraftFolders, HAPROXY_FOLDER, OPERATOR_FOLDER, write_node, write_private,
};
use super::{operator_variables, store_config};

/// What a further node takes over from an existing one.
struct NodeModel {
    balancer_hosts: Vec<String>,
    /// The setting `data`, as it is written.
    data: Option<String>,
}

pub(super) fn add_nodes(
    out: &Path,
    added: &[PreparedNode],
    data: Option<String>,
    output: OutputFormat,
) -> Result<(), CommandError> {
    let operator = out.join(OPERATOR_FOLDER);
    let haproxy = out.join(HAPROXY_FOLDER).join("haproxy.cfg");
    let mut balancer = BalancerConfig::parse(&read(&haproxy)?).map_err(|lack| {
        CommandError::new(format!("{} lacks {lack}", haproxy.display()))
            .with_help("--out must be a directory that `cluster prepare` has written")
    })?;
    let authority = CertificateAuthority::open(&operator).map_err(CommandError::new)?;
    let model = NodeModel::read(out, &balancer.nodes)?;
    let is_inherited = data.is_none();
    let data = data.or(model.data);
    let has_one_path = data.as_ref().is_some_and(|path| !path.starts_with(CONFIG_DIR));
    balancer.nodes.extend_from_slice(added);
    balancer.nodes.sort_by_key(|node| node.id);
    check_distinct(&balancer.nodes, is_inherited && has_one_path)?;
    check_distinct(added, has_one_path)?;

    let draft = DraftFolders::create(out, added.iter().map(PreparedNode::name).collect())?;
    for node in added {
        let config = store_config(node, data.as_deref(), "");
        write_node(draft.path(), &authority, node, &model.balancer_hosts, &config)?;
    }
    let home = std::path::absolute(&operator).context("invalid --out")?;
    write_private(&draft.path().join("env"), &operator_variables(&balancer.nodes, &home))?;
    write_private(&draft.path().join("haproxy.cfg"), &balancer.render())?;
    let folders = draft.publish()?;
    replace_keeping_old(&draft.path().join("env"), &operator.join("env"))?;
    replace_keeping_old(&draft.path().join("haproxy.cfg"), &haproxy)?;
    let prepared = object! { folders, certificate_days: CERTIFICATE_DAYS };
    output.print(&prepared, |_| describe_next_steps(out, added))
}

impl NodeModel {
    fn read(out: &Path, nodes: &[PreparedNode]) -> Result<Self, CommandError> {
        let Some(name) = nodes.iter().map(PreparedNode::name).find(|name| out.join(name).is_dir())
        else {
            return Err(CommandError::new(format!("{} has no folder of a node", out.display()))
                .with_help(
                    "copy `store.toml` and the certificate of one node back to its folder",
                ));
        };
        let folder = out.join(&name);
        let certificate = CertificateRequest::for_renewal(&folder.join(format!("{name}.pem")));
        // The first host is the node's own.
        let balancer_hosts =
            certificate.map_err(CommandError::new)?.hosts.into_iter().skip(1).collect();
        Ok(Self { balancer_hosts, data: read_data_setting(&folder.join("store.toml"))? })
    }
}

fn read_data_setting(path: &Path) -> Result<Option<String>, CommandError> {
    let parsed = read(path)?.parse::<toml::Table>();
    let mut config = parsed.context(format_args!("{} is not valid TOML", path.display()))?;
    match config.remove("data") {
        None => Ok(None),
        Some(toml::Value::String(data)) => Ok(Some(data)),
        Some(other) => Err(CommandError::new(format!(
            "`data` in {} is {other}, but must be a path in quotes",
            path.display()
        ))),
    }
}

fn read(path: &Path) -> Result<String, CommandError> {
    read_text_file(path).context(format_args!("cannot read {}", path.display()))
}

fn replace_keeping_old(new: &Path, path: &Path) -> Result<(), CommandError> {
    let cannot_write = format!("cannot write {}", path.display());
    if path.exists() {
        std::fs::copy(path, path.with_added_extension("old")).context(&cannot_write)?;
    }
    std::fs::rename(new, path).context(&cannot_write)
}

fn describe_next_steps(out: &Path, added: &[PreparedNode]) -> String {
    let path = |name: &str| quote_argument(&out.join(name).display().to_string());
    let mut lines =
        vec!["Copy each new folder and haproxy.cfg to their machines. Then:".to_owned()];
    for node in added {
        let config = path(&format!("{}/store.toml", node.name()));
        lines.push(format!("  switchboard store --config {config}    # on {}", node.host()));
        lines.push(format!("  switchboard node add {} {}", node.id, node.grpc_address()));
    }
    lines.push("  kill -USR2 \"$(cat haproxy.pid)\"    # or: systemctl reload haproxy".to_owned());
    lines.push(
        "If you have edited haproxy.cfg, take your changes over from haproxy.cfg.old.".to_owned(),
    );
    lines.join("\n")
}
