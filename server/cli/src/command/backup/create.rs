//! `backup create FILE`

use std::fs::File;
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};

use clap::Args;
use switchboard_output::format::format_id;
use switchboard_output::{CommandError, ErrorContext, OutputFormat, object, row};

use super::collect::{collect_groups, list_sources};
use super::{BUFFER_BYTES, new_progress_bar};
use crate::command::store_client::StoreArgs;

/// Back up a running cluster to a file
///
/// The backup contains everything that was acknowledged before this command. The data comes from
/// the replicas of the node given by --store, after they have caught up with their leaders. Shards
/// without a replica on this node are read from other nodes. Choose a node that leads few shards.
/// Until the file is complete, its name ends in .partial.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup create /backup/monday.sbb
  switchboard backup create /backup/monday.sbb --store 10.0.0.3:7400 \\
      --output json")]
pub(crate) struct BackupCreateArgs {
    /// File to create; must not exist
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    store: StoreArgs,
}

impl BackupCreateArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let file = self.file.display().to_string();
        let failure = format!("cannot write {file}");
        if self.file.exists() {
            return Err(CommandError::new(format!("{file} already exists"))
                .with_help("choose another file, or remove this one"));
        }
        let sources = list_sources(&self.store).await?;
        let partial_path = partial_path(&self.file);
        let out = File::create(&partial_path).context(&failure)?;
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
        let bar = new_progress_bar(None).with_message("backing up");
        let manifest = collect_groups(&self.store, sources, &mut out, &bar).await;
        bar.finish_and_clear();
        let manifest = manifest.inspect_err(|_| drop(std::fs::remove_file(&partial_path)))?;
        let out = out.get_ref();
        out.sync_all().context(&failure)?;
        let bytes = out.metadata().context(&failure)?.len();
        std::fs::rename(&partial_path, &self.file).context(&failure)?;
        sync_parent_dir(&self.file).context(&failure)?;
        let (cluster_id, shards) = (format_id(&manifest.cluster_id), manifest.shards);
        let row = row![file, shards, bytes];
        let created = object! { file, cluster_id, shards, bytes };
        output.print_row(&created, ["backup", "shards", "bytes"], row)
    }
}

/// The path of the file while it is incomplete.
fn partial_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_owned();
    name.push(".partial");
    file.with_file_name(name)
}

fn sync_parent_dir(file: &Path) -> io::Result<()> {
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
