//! `backup restore`: onto one node with `--data`, or onto a cluster with `--out`.

use std::os::unix::fs::FileTypeExt as _;
use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use clap::{ArgGroup, Args};
use indicatif::ProgressBar;
use switchboard_api::v1;
use switchboard_engine::{
    Clock as _, SystemClock,
    internal::{AddApiKey, ApiKeyInfo},
};
use switchboard_output::format::{format_bytes, format_id, format_time, format_with_causes};
use switchboard_output::{CommandError, ErrorContext as _, OutputFormat, object, row, table};
use switchboard_store::{
    BackupContents, ClusterRestore, RestoreError, RestoreOptions, RestoredCluster,
    config::parse_peer, hex, limits::REPLICAS_PER_SHARD,
};

use super::{
    count_messages, describe_groups, new_progress_bar, open_backup, prepared_folder::PreparedFolder,
};

/// A backup may seem this much newer than the restore without a warning.
const CLOCK_SKEW_MS_MAX: u64 = 5_000;

const CLUSTER_ADVICE: &str = "If the backup is of a cell, its copy serves nobody yet. Unless this \
                              is a trial, end with `switchboard backup claim-files`";
const REBALANCE_ADVICE: &str = "the shards are spread by their sizes, as if all nodes had the same \
                                memory. If they differ, run `switchboard shard rebalance` once they \
                                have started";

/// Create the data directories of a new cluster from a backup
///
/// With --peers or --prepared, each node gets the directory node-ID in --out, with its share of the
/// shards. The nodes start on them as a whole cluster. The command needs the memory of one shard,
/// and disk space for up to four times the backup. With --data, one node gets all shards, and needs
/// the memory for all of them.
///
/// Verifies the backup first. Each data directory must be missing or empty. Versions, epochs and seqs
/// continue above those of the old cluster and of all earlier restores. They come from the date, so
/// the clock of this machine must be right. Gateways and chats register again. The new cluster
/// deletes no attachments until `backup claim-files`.
///
/// --data also takes the backup of an embedded `Store`, or its directory, which is only read. The node
/// then founds a cluster of one shard: with --single, or by `cluster init` with its address as --store.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("nodes").args(["peers", "prepared"])))]
#[command(after_help = "Examples:
  switchboard backup restore monday.sbb --out restored --prepared sessions
  switchboard backup restore /backup/monday.sbb --out restored \\
      --peers 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
  switchboard backup restore /backup/monday.sbb --data ./store-data
  switchboard store --data ./store-data --node-id 1 --single
  switchboard backup restore ./sessions --data ./store-data     from a `Store`

Run this command once for a cluster. The directories of two runs belong to two clusters.")]
pub(crate) struct BackupRestoreArgs {
    /// Backup file, or the directory of a closed `Store`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory to create, for one node with all shards
    #[arg(
        long,
        value_name = "DIR",
        required_unless_present_any = ["peers", "prepared", "out"],
        conflicts_with_all = ["peers", "prepared", "out", "zone"]
    )]
    data: Option<PathBuf>,
    /// Id of the node that will use --data
    #[arg(
        long,
        value_name = "N",
        default_value = "1",
        value_parser = clap::value_parser!(u64).range(1..),
        conflicts_with_all = ["peers", "prepared", "out"]
    )]
    node_id: u64,
    /// All nodes of the new cluster as ID=HOST:PORT, each with the address that it advertises
    #[arg(
        long,
        value_name = "1=A,2=A,3=A",
        value_delimiter = ',',
        value_parser = parse_peer,
        requires = "out"
    )]
    peers: Vec<v1::NodeInfo>,
    /// Folder that `cluster prepare` has written. The restore uses its addresses, and adds its
    /// passwords as API keys. That brings back a key that you have revoked
    #[arg(long, value_name = "DIR", requires = "out")]
    prepared: Option<PathBuf>,
    /// Directory for the data directories of the nodes; created if missing
    #[arg(long, value_name = "DIR", requires = "nodes")]
    out: Option<PathBuf>,
    /// Zones of the nodes as ID=ZONE; an empty ZONE means none [default: the zone that the id has
    /// in the backup]
    #[arg(long, value_name = "1=Z,2=Z,3=Z", value_delimiter = ',', value_parser = parse_zone)]
    zone: Vec<(u64, String)>,
    /// Generation of the new cluster, if a clock is or was wrong; choose one above that of every
    /// cluster that has used this data [default: from the date]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=127))]
    generation: Option<u8>,
}

fn parse_zone(text: &str) -> Result<(u64, String), String> {
    let invalid = || "must have the form ID=ZONE".to_owned();
    let (id, zone) = text.split_once('=').ok_or_else(invalid)?;
    Ok((id.parse().map_err(|_| invalid())?, zone.to_owned()))
}

impl BackupRestoreArgs {
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        // The library does not know this path, and would name the data directory instead.
        let name = self.file.display();
        let metadata = self.file.metadata().context(format_args!("cannot open {name}"))?;
        let kind = metadata.file_type();
        if kind.is_fifo() || kind.is_socket() || kind.is_char_device() {
            return Err(CommandError::new(format!("{name} is not a regular file")).with_help(
                "a restore reads the backup several times, so save it as a file first",
            ));
        }
        File::open(&self.file).context(format_args!("cannot open {name}"))?;
        match (&self.data, &self.out) {
            (Some(data), _) => self.restore_onto_node(data, output),
            (None, Some(out)) => self.restore_cluster(out, output),
            (None, None) => {
                Err(CommandError::usage("give --data, or --out with --peers or --prepared"))
            }
        }
    }

    fn restore_cluster(&self, out: &Path, output: OutputFormat) -> Result<(), CommandError> {
        let PreparedFolder { nodes, api_keys } = match &self.prepared {
            Some(root) => PreparedFolder::read(root)?,
            None => PreparedFolder { nodes: self.peers.clone(), api_keys: Vec::new() },
        };
        let restore = ClusterRestore::new(&nodes, &self.zone, out).map_err(CommandError::usage)?;
        let restore = restore.with_api_keys(api_keys);
        if self.file.is_dir() {
            let error = format!("{} is a directory, not a backup file", self.file.display());
            return Err(CommandError::new(error)
                .with_help("restore the directory of an embedded `Store` with --data"));
        }
        let bar = new_progress_bar(Some(0));
        let restored = restore.run(&mut self.open_for_each_pass(&bar), self.generation);
        bar.finish_and_clear();
        let (restored, contents, layout) = restored.map_err(|error| self.explain_error(&error))?;
        self.check_clock(&restored);

        let mut node_table = table(["node", "address", "zone", "shards", "memory", "directory"]);
        let mut nodes = Vec::new();
        for node in &layout.nodes {
            let node_id = node.node_id;
            let shards = layout.groups_on(node_id).count();
            let size = contents.sum_sizes(layout.groups_on(node_id));
            let data = node.data_dir.display().to_string();
            let memory = format_bytes(size.memory_bytes);
            node_table.add_row(row![node_id, node.address, node.zone, shards, memory, data]);
            nodes.push(object! {
                node_id,
                address: node.address.clone(),
                zone: node.zone.clone(),
                shards,
                memory_bytes: size.memory_bytes,
                value_memory_bytes: size.value_bytes,
                data,
            });
        }
        let (groups, group_table) = describe_groups(&restored.groups, &contents.values);
        let api_keys = list_api_keys(&contents);
        let of_keys = describe_api_keys(&api_keys, restored.manifest.created_at_ms);
        let generation = restored.generation;
        let next_step = format!(
            "restored with generation {generation}; make each directory the `data` of its node, and \
             start all nodes. {CLUSTER_ADVICE}"
        );
        // With fewer nodes, each has all shards.
        let remarks =
            Vec::from_iter((nodes.len() > REPLICAS_PER_SHARD).then_some(REBALANCE_ADVICE));
        let mut lines = vec![group_table.to_string(), node_table.to_string(), of_keys];
        let added_api_keys =
            Vec::from_iter(layout.added_api_keys.iter().map(|key| key.name.clone()));
        lines.push(self.describe_added_keys(&layout.added_api_keys));
        lines.push(next_step);
        lines.extend(remarks.iter().map(ToString::to_string));
        let result = object! {
            api_keys,
            added_api_keys,
            nodes,
            remarks,
            cluster_id: format_id(&restored.cluster_id),
            restored_from_cluster_id: format_id(&restored.manifest.cluster_id),
            generation,
            messages: count_messages(&restored.groups),
            values: contents.values.values().sum::<u64>(),
            groups,
        };
        output.print(&result, |_| lines.join("\n"))
    }

    /// Gives the ids too, because the backup usually has keys with the same names.
    fn describe_added_keys(&self, keys: &[AddApiKey]) -> String {
        let describe =
            |key: &AddApiKey| format!("{} (id {})", key.name, hex(&ApiKeyInfo::id_of(&key.sha256)));
        let names = Vec::from_iter(keys.iter().map(describe));
        match (&self.prepared, keys) {
            (None, _) => {
                "no API key was added: the passwords of a new folder of `cluster prepare` \
                          work only with --prepared"
                    .to_owned()
            }
            (Some(root), []) => format!("{} has no API key that the backup lacks", root.display()),
            (Some(root), _) => {
                format!("added the API keys of {}: {}", root.display(), names.join(", "))
            }
        }
    }

    fn restore_onto_node(&self, data: &Path, output: OutputFormat) -> Result<(), CommandError> {
        let node_id = self.node_id;
        let options =
            RestoreOptions { data_dir: data.to_owned(), node_id, generation: self.generation };
        let bar = new_progress_bar(Some(0));
        let mut cluster_backup = None;
        let restored = if self.file.is_dir() {
            switchboard_store::restore_store_dir(&self.file, &options)
        } else {
            let open = self.open_for_each_pass(&bar);
            let restored = switchboard_store::restore(open, &options, |_| {});
            restored.map(|(restored, contents)| {
                let values = contents.values.clone();
                cluster_backup = contents.meta.is_some().then_some(contents);
                (restored, values)
            })
        };
        bar.finish_and_clear();
        let (restored, values) = restored.map_err(|error| self.explain_error(&error))?;
        self.check_clock(&restored);

        let (groups, table) = describe_groups(&restored.groups, &values);
        let data = data.display().to_string();
        let generation = restored.generation;
        let mut api_keys = Vec::new();
        let mut lines = vec![table.to_string()];
        let advice = if let Some(contents) = &cluster_backup {
            warn_of_single_node(node_id, contents);
            api_keys = list_api_keys(contents);
            lines.push(describe_api_keys(&api_keys, restored.manifest.created_at_ms));
            CLUSTER_ADVICE
        } else {
            "For several nodes, leave out --single, and run `switchboard cluster init` with this \
             node as --store"
        };
        lines.push(format!(
            "restored with generation {generation}; start the node with `switchboard store --data \
             {data} --node-id {node_id} --single`. {advice}"
        ));
        let result = object! {
            api_keys,
            data,
            node_id,
            cluster_id: format_id(&restored.cluster_id),
            restored_from_cluster_id: format_id(&restored.manifest.cluster_id),
            generation,
            messages: count_messages(&restored.groups),
            values: values.values().sum::<u64>(),
            groups,
        };
        output.print(&result, |_| lines.join("\n"))
    }

    /// The first pass over the file verifies it.
    fn open_for_each_pass(&self, bar: &ProgressBar) -> impl FnMut() -> io::Result<Box<dyn Read>> {
        let mut copy = 0;
        move || {
            bar.set_message(match copy {
                0 => "verifying".to_owned(),
                _ => format!("restoring copy {copy}"),
            });
            copy += 1;
            open_backup(&self.file, bar)
        }
    }

    fn explain_error(&self, error: &RestoreError) -> CommandError {
        let cause = format_with_causes(error);
        let failure = CommandError::new(format!("cannot restore {}: {cause}", self.file.display()));
        match error {
            RestoreError::NotCluster => failure.with_help("use --data instead of --out"),
            RestoreError::NoSpace { .. } => failure.with_help(
                "nothing was written: choose another --out, or mount a disk at each node-ID in it",
            ),
            RestoreError::Verify(_) => failure.with_help(
                "check that this is a whole file of `switchboard backup create`, and not of a \
                 later release",
            ),
            _ => failure,
        }
    }

    fn check_clock(&self, restored: &RestoredCluster) {
        let created_at_ms = restored.manifest.created_at_ms;
        if self.generation.is_none() && SystemClock.unix_ms() + CLOCK_SKEW_MS_MAX < created_at_ms {
            eprintln!(
                "warning: the backup is from {}, which is in this machine's future. If its clock is \
                 wrong, correct it and restore again, or versions may be lower than earlier ones",
                format_time(created_at_ms)
            );
        }
    }
}

fn warn_of_single_node(node_id: u64, contents: &BackupContents) {
    let size = contents.sum_sizes(contents.sizes.keys().copied());
    eprintln!(
        "warning: node {node_id} gets all shards. They need about {} of memory, of which {} are \
         values. `--peers … --out DIR` divides them among several nodes",
        format_bytes(size.memory_bytes),
        format_bytes(size.value_bytes)
    );
    eprintln!(
        "warning: node {node_id} must be among the `peers` of each node that has this setting. \
         Otherwise those nodes found a second, empty cluster when they start without data"
    );
}

fn list_api_keys(contents: &BackupContents) -> Vec<String> {
    let keys = contents.meta.iter().flat_map(|meta| meta.api_keys());
    let mut names = Vec::from_iter(keys.map(|key| key.name.clone()));
    names.sort();
    names
}

fn describe_api_keys(names: &[String], backup_ms: u64) -> String {
    let date = format_time(backup_ms);
    let restored = match names {
        [] => "the backup has no API key".to_owned(),
        _ => format!("these API keys work, even if they were revoked later: {}", names.join(", ")),
    };
    format!("{restored}. API keys that were created after {date} are gone")
}
