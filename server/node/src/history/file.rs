//! The file `events.json` (`docs/file-format.md`).

use std::{io, path::Path};

use serde::{Deserialize, Serialize};
use switchboard_api::v1::ClusterEvent;
use switchboard_engine::internal::fs::{Files, read_whole, write_atomic};

/// Maximum size of the file of events.
const EVENTS_FILE_BYTES_MAX: usize = 16 << 20;

pub(super) const FILE_NAME: &str = "events.json";
const VERSION: u32 = 1;

#[derive(Debug, thiserror::Error)]
pub enum HistoryFileError {
    #[error("cannot read or write {FILE_NAME} in the data directory: {0}")]
    Io(#[from] io::Error),
    #[error("{FILE_NAME} in the data directory is damaged: {0}")]
    Damaged(#[from] serde_json::Error),
    #[error("{FILE_NAME} in the data directory has the unknown version {0}")]
    UnknownVersion(u32),
}

#[derive(Serialize, Deserialize)]
struct EventsFile<Events> {
    version: u32,
    events: Events,
}

#[derive(Serialize, Deserialize)]
struct StoredEvent(#[serde(with = "EventFields")] ClusterEvent);

#[derive(Serialize, Deserialize)]
#[serde(remote = "ClusterEvent")]
struct EventFields {
    node_id: u64,
    kind: String,
    text: String,
    caller: String,
    api_key_id: String,
    error: String,
    first_at_ms: u64,
    at_ms: u64,
    count: u64,
}

pub(super) fn read(
    files: &dyn Files,
    data_dir: &Path,
) -> Result<Vec<ClusterEvent>, HistoryFileError> {
    let bytes = match read_whole(files, &data_dir.join(FILE_NAME), EVENTS_FILE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read?,
    };
    let file: EventsFile<serde_json::Value> = serde_json::from_slice(&bytes)?;
    if file.version != VERSION {
        return Err(HistoryFileError::UnknownVersion(file.version));
    }
    let stored: Vec<StoredEvent> = serde_json::from_value(file.events)?;
    Ok(stored.into_iter().map(|StoredEvent(event)| event).collect())
}

pub(super) fn write(
    files: &dyn Files,
    data_dir: &Path,
    events: Vec<ClusterEvent>,
) -> Result<(), HistoryFileError> {
    let events = Vec::from_iter(events.into_iter().map(StoredEvent));
    let json = serde_json::to_vec(&EventsFile { version: VERSION, events })?;
    Ok(write_atomic(files, data_dir, FILE_NAME, &json)?)
}
