//! Tells the gateways of a backup, so that they keep the files that it refers to.

use std::sync::Arc;

use switchboard_api::file_storage::note_backup;
use switchboard_engine::{Command, FormatFeature, planted};
use switchboard_node::{NodeValues, Replicas};
use switchboard_wire as wire;
use tokio::time::Instant;

use crate::limits::BACKUP_NOTE_INTERVAL;

/// The note of one running backup.
pub(super) struct BackupNote {
    replicas: Arc<Replicas>,
    values: Arc<NodeValues>,
    attempted_at: Option<Instant>,
}

impl BackupNote {
    pub(super) fn new(replicas: &Arc<Replicas>, values: &Arc<NodeValues>) -> Self {
        Self { replicas: replicas.clone(), values: values.clone(), attempted_at: None }
    }

    /// Writes the note unless it is fresh. Call it before each export. A failure gives a warning and
    /// does not end the backup, because a store with a full disk needs its backup most.
    pub(super) async fn renew(&mut self) -> Option<String> {
        let is_fresh = self.attempted_at.is_some_and(|at| at.elapsed() < BACKUP_NOTE_INTERVAL);
        if is_fresh || !self.may_have_files() || planted::BACKUP_NOT_NOTED.is_planted() {
            return None;
        }
        self.attempted_at = Some(Instant::now());
        let note = wire::decode_write(note_backup())?;
        let reason = match self.values.commit(Command::WriteValue(note)).await {
            Ok(_) => return None,
            Err(error) => error.to_string(),
        };
        tracing::warn!(reason, "backup not noted for the gateways");
        Some(format!(
            "gateways may delete files that this backup refers to, because the store cannot tell \
             them of it ({reason}): back up again when the store accepts writes"
        ))
    }

    fn may_have_files(&self) -> bool {
        self.replicas.read_meta(|meta| {
            let has_gateways = meta.gateways().next().is_some()
                || meta.other_gateways().any(|(_, cell)| cell.last_incarnation != 0);
            has_gateways && meta.supports(FormatFeature::Values)
        })
    }
}
