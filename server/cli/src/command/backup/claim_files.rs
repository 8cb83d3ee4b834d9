//! `backup claim-files`

use clap::Args;
use switchboard_api::{file_storage::claim_key, v1::ValueWrite};
use switchboard_output::{CommandError, OutputFormat, object};

use crate::command::store_client::StoreArgs;

/// Give the storage of attachments to a restored cluster
///
/// Until then, the gateways of a restored cluster read and write files but delete none. At their
/// next sweep they mark the storage as their own, and any other cluster stops deleting. Files that
/// this cluster does not know are deleted after `attachments.backup_days`.
///
/// Never run this for a trial: the copy would delete the files of the real cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard backup claim-files --store 10.0.0.1:7400")]
pub(crate) struct BackupClaimFilesArgs {
    #[command(flatten)]
    store: StoreArgs,
}

impl BackupClaimFilesArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        self.store.connect().await?.write_value(ValueWrite::put(claim_key(), "")).await?;
        output.print(
            &object! { claimed: true },
            |_| "the gateways of this cluster take the storage of attachments at their next sweep",
        )
    }
}
