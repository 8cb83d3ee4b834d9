//! The alarm `attachments`: the storage fails, or it is not the one that other gateways use.
//!
//! A gateway whose storage has a [mark](super::ownership) of this cluster names that mark in a value,
//! the *witness*, and renews it. A gateway that lacks the named mark has another storage. The witness
//! of a storage that no gateway uses any more expires.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use parking_lot::Mutex;
use switchboard_api::v1::ValueWrite;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    FileRequestError, FileService,
    ownership::{StorageOwner, witness_key},
};
use crate::limits::{
    STORAGE_CHECK_INTERVAL, STORAGE_CHECK_PAUSE, STORAGE_FAILURE_MEMORY, STORAGE_WITNESS_LIFE,
};

const ALARM: &str = "attachments";

#[derive(Default)]
pub(super) struct StorageHealth {
    /// The last request of a device that waiting would not mend. The check may miss its cause, such
    /// as the rights of one folder.
    failure: Mutex<Option<(Instant, String)>>,
    /// Starts the next check early.
    pub(super) check_soon: Notify,
}

impl FileService {
    fn describe_failure(&self, error: &io::Error) -> String {
        format!("devices cannot send or get files, because {} fails: {error}", self.chunks)
    }

    pub(super) fn note_failure(&self, error: &FileRequestError) {
        let FileRequestError::Chunks(cause) = error else { return };
        if error.is_lasting() {
            let text = self.describe_failure(cause);
            *self.health.failure.lock() = Some((Instant::now(), text.clone()));
            self.records.client.alarms().set(ALARM, Some(text));
        }
        self.health.check_soon.notify_one();
    }

    pub(crate) async fn check_regularly(self: Arc<Self>) {
        if self.records.quota_bytes == 0 {
            return;
        }
        loop {
            let is_healthy = self.check().await;
            sleep(STORAGE_CHECK_PAUSE).await;
            if is_healthy {
                _ = timeout(STORAGE_CHECK_INTERVAL, self.health.check_soon.notified()).await;
            }
        }
    }

    /// Raises or clears the alarm. Returns false if it is raised, or if the store has not answered.
    pub(super) async fn check(&self) -> bool {
        let checked = match self.chunks.check().await {
            Ok(()) => self.is_shared().await,
            Err(error) => Err(FileRequestError::Chunks(error)),
        };
        let text = match checked {
            Ok(true) => {
                let failure = self.health.failure.lock().clone();
                failure.filter(|it| it.0.elapsed() < STORAGE_FAILURE_MEMORY).map(|it| it.1)
            }
            Ok(false) => Some(format!(
                "files that were sent through other gateways are not found, because those do not \
                 use {}: give all gateways the same directory or bucket",
                self.chunks
            )),
            Err(FileRequestError::Chunks(error)) => Some(self.describe_failure(&error)),
            Err(_) => return false,
        };
        let is_healthy = text.is_none();
        self.records.client.alarms().set(ALARM, text);
        is_healthy
    }

    /// Returns false if the witness names another storage.
    async fn is_shared(&self) -> Result<bool, FileRequestError> {
        if !self.may_write_packs().await? {
            return Ok(true);
        }
        let witness = self.records.client.get_value(witness_key()).await?;
        let mut owner = self.find_owner().await?;
        if owner == StorageOwner::Unknown && self.records.has_admitted.load(Ordering::Relaxed) {
            owner = self.mark_unless_restored().await?;
        }
        let marks = self.list_marks().await?;
        let mark = match &witness {
            Some(witness) => marks.into_iter().find(|it| *it == witness.data),
            None => marks.into_iter().next(),
        };
        let Some(mark) = mark else { return Ok(witness.is_none()) };
        if owner == StorageOwner::ThisCluster {
            let renewal = ValueWrite::put(witness_key(), mark).with_ttl(STORAGE_WITNESS_LIFE);
            let renewal = renewal.expecting_version(witness.map_or(0, |it| it.version));
            self.records.client.write_values(vec![renewal]).await?;
        }
        Ok(true)
    }
}
