//! The file that marks a node whose shard comes from an embedded store, and is on no other node yet.
//!
//! ```text
//!  empty: the import is unfinished ─▶ filled: this node must found the cluster ─▶ removed
//! ```
//! Any other founder would create an empty shard with the same id.

use std::io;

use switchboard_engine::internal::fs::{read_whole, write_atomic};
use switchboard_engine::internal::owner::IMPORT_FILE;
use switchboard_engine::{FileError, LogOpenError};

use super::NodeOptions;
use crate::NodeId;

const TITLE: &str = "switchboard store import v1";
const FILE_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ImportMark {
    Absent,
    Unfinished,
    Imported {
        /// The only voter of the shard.
        node_id: NodeId,
        /// Equal on nodes that have imported the same state.
        import_id: u128,
    },
}

impl ImportMark {
    pub(crate) fn read(node: &NodeOptions) -> Result<Self, LogOpenError> {
        let file = node.data_dir.join(IMPORT_FILE);
        match read_whole(&*node.files, &file, FILE_BYTES_MAX) {
            Ok(bytes) => Self::decode(&bytes).ok_or_else(|| LogOpenError::Corrupt {
                dir: node.data_dir.clone(),
                file,
                offset: 0,
                what: "it does not describe an import".to_owned(),
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Absent),
            Err(error) => Err(FileError { action: "read", path: file, error: error.into() }.into()),
        }
    }

    /// Replaces the mark durably. Blocks the calling thread.
    pub(crate) fn write(self, node: &NodeOptions) -> Result<(), LogOpenError> {
        let NodeOptions { files, data_dir, .. } = node;
        let path = data_dir.join(IMPORT_FILE);
        let written = match self.encode() {
            Some(text) => write_atomic(&**files, data_dir, IMPORT_FILE, text.as_bytes()),
            None => files.remove(&path).and_then(|()| files.sync_dir(data_dir)),
        };
        Ok(written.map_err(|error| FileError { action: "write", path, error: error.into() })?)
    }

    pub(crate) fn import_id(self) -> Option<u128> {
        match self {
            Self::Imported { import_id, .. } => Some(import_id),
            Self::Absent | Self::Unfinished => None,
        }
    }

    fn encode(self) -> Option<String> {
        match self {
            Self::Absent => None,
            Self::Unfinished => Some(String::new()),
            Self::Imported { node_id, import_id } => {
                Some(format!("{TITLE}\n{node_id}\n{import_id:032x}\n"))
            }
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        match str::from_utf8(bytes).ok()?.lines().collect::<Vec<_>>()[..] {
            [] => Some(Self::Unfinished),
            [TITLE, node_id, import_id] => Some(Self::Imported {
                node_id: node_id.parse().ok()?,
                import_id: u128::from_str_radix(import_id, 16).ok()?,
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_has_the_documented_text() {
        let text = "switchboard store import v1\n3\n000000000000000000000000000000ff\n";
        let mark = ImportMark::Imported { node_id: 3, import_id: 255 };
        assert_eq!(mark.encode().as_deref(), Some(text));
        assert_eq!(ImportMark::decode(text.as_bytes()), Some(mark));
        assert_eq!(ImportMark::decode(text.replace("v1", "v2").as_bytes()), None);
    }
}
