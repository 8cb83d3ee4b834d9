//! What a restore takes from the folder that `cluster prepare` has written.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use switchboard_api::v1;
use switchboard_output::{CommandError, ErrorContext as _};
use switchboard_store::config::{parse_first_api_key, parse_peer};
use switchboard_transport::read_text_file;

/// The nodes and the API keys of a prepared cluster.
#[derive(Default)]
pub(super) struct PreparedFolder {
    pub(super) nodes: Vec<v1::NodeInfo>,
    /// Several nodes list the same key.
    pub(super) api_keys: Vec<v1::CreateApiKeyRequest>,
}

/// A part of a node's `store.toml`.
#[derive(Deserialize)]
struct NodeSettings {
    node_id: u64,
    advertise: String,
    #[serde(default)]
    peers: Vec<String>,
    #[serde(default)]
    first_api_keys: Vec<String>,
}

impl PreparedFolder {
    /// Reads `node-ID/store.toml` of each node. Warns if a founder has no folder.
    pub(super) fn read(root: &Path) -> Result<Self, CommandError> {
        let mut folder = Self::default();
        let mut founders = Vec::new();
        for path in list_node_configs(root)? {
            let name = path.display();
            let text = read_text_file(&path).context(format_args!("cannot read {name}"))?;
            let settings: NodeSettings =
                toml::from_str(&text).context(format_args!("invalid settings in {name}"))?;
            for key in &settings.first_api_keys {
                let invalid = || {
                    CommandError::new(format!(
                        "invalid `first_api_keys` in {name}: each must have the form NAME=SHA256"
                    ))
                };
                folder.api_keys.push(parse_first_api_key(key).ok_or_else(invalid)?);
            }
            founders.extend(settings.peers.iter().flat_map(|peer| parse_peer(peer)));
            let address = settings.advertise;
            folder.nodes.push(v1::NodeInfo { node_id: settings.node_id, address });
        }
        folder.warn_of_missing(root, &founders);
        Ok(folder)
    }

    fn warn_of_missing(&self, root: &Path, founders: &[v1::NodeInfo]) {
        let mut missing = BTreeSet::from_iter(founders.iter().map(|it| it.node_id));
        missing.retain(|id| self.nodes.iter().all(|node| node.node_id != *id));
        for id in missing {
            eprintln!(
                "warning: {} has no folder node-{id}, so the restored cluster lacks node {id}",
                root.display()
            );
        }
    }
}

fn list_node_configs(root: &Path) -> Result<Vec<PathBuf>, CommandError> {
    let cannot_read = format!("cannot read {}", root.display());
    let mut configs = Vec::new();
    for entry in std::fs::read_dir(root).context(&cannot_read)? {
        let entry = entry.context(&cannot_read)?;
        let name = entry.file_name();
        let id = name.to_str().and_then(|name| name.strip_prefix("node-"));
        if id.is_some_and(|id| id.parse::<NonZero<u32>>().is_ok()) {
            configs.push(entry.path().join("store.toml"));
        }
    }
    if configs.is_empty() {
        return Err(CommandError::usage(format!("{} has no folder of a node", root.display()))
            .with_help("--prepared must be the --out of `switchboard cluster prepare`"));
    }
    configs.sort();
    Ok(configs)
}
