//! `peers.json`: the cluster that a node belongs to and the addresses of its members.
//!
//! The meta group has the same data. But after a restart, a node must reach a majority of the nodes
//! before it can trust its replica of the meta group. This file gives it their addresses. The file
//! is an object:
//!
//! ```json
//! {"version": 1, "cluster_id": "<32 hex digits>",
//!  "as_of": 42, "members": [{"node_id": 1, "address": "host:port", "disk_id": "<32 hex digits>"}]}
//! ```
//! `as_of` is the log index in the meta group at which these were the members. Of two memberships
//! the one with the higher index is newer. The file is replaced as a whole (temporary file, sync,
//! rename) before the node acts as a member.

use std::{
    io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use switchboard_api::v1;
use switchboard_engine::internal::{
    NodeInfo,
    fs::{Files, read_whole, write_atomic},
};
use switchboard_raft::NodeId;

use crate::hex;

/// The file's name in the data directory.
pub(crate) const FILE_NAME: &str = "peers.json";
const VERSION: u32 = 1;
const FILE_BYTES_MAX: usize = 16 << 20;

/// Why the list of cluster members cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipFileError {
    /// The file cannot be read or written.
    #[error("cannot read or write {FILE_NAME} in the data directory")]
    Io(#[source] io::Error),
    /// The file has invalid content.
    #[error(
        "{FILE_NAME} in the data directory is damaged: {reason}; see `A file is damaged` in \
         docs/operations/repair.md"
    )]
    Damaged {
        /// What is wrong with the file.
        reason: String,
    },
    /// The task that wrote the file ended early.
    #[error("{FILE_NAME} was not written")]
    Task(#[source] tokio::task::JoinError),
}

impl MembershipFileError {
    fn from_io_error(dir: &Path, cause: io::Error) -> Self {
        let kind = cause.kind();
        Self::Io(io::Error::new(kind, ErrorInDirectory { dir: dir.to_owned(), cause }))
    }
}

/// Names the data directory, because an operator may not know its default path. The cause stays an
/// error of its own, so that the advice can depend on its code.
#[derive(Debug, thiserror::Error)]
#[error("{}", .dir.display())]
struct ErrorInDirectory {
    dir: PathBuf,
    #[source]
    cause: io::Error,
}

/// A cluster and its members.
#[derive(Clone, Debug)]
pub struct Membership {
    /// The random id that the cluster got when it was created.
    pub cluster_id: [u8; 16],
    /// The log index in the meta group at which these were the members; 0 for a new cluster.
    pub as_of: u64,
    /// The nodes of the cluster, including this one.
    pub members: Vec<NodeInfo>,
}

#[derive(Serialize, Deserialize)]
struct MembershipFile {
    version: u32,
    cluster_id: String,
    /// Absent in files written by early releases.
    #[serde(default)]
    as_of: u64,
    members: Vec<MemberInFile>,
}

#[derive(Serialize, Deserialize)]
struct MemberInFile {
    node_id: NodeId,
    address: String,
    disk_id: String,
}

impl Membership {
    /// The member with this id.
    pub fn member(&self, node_id: NodeId) -> Option<&NodeInfo> {
        self.members.iter().find(|member| member.node_id == node_id)
    }

    /// Reads a membership that another node sent; `None` if an id has the wrong length.
    pub fn from_messages(cluster_id: &[u8], as_of: u64, members: &[v1::Member]) -> Option<Self> {
        let member = |member: &v1::Member| {
            let disk_id = <[u8; 16]>::try_from(&member.disk_id[..]).ok()?;
            Some(NodeInfo { node_id: member.node_id, address: member.address.clone(), disk_id })
        };
        let members = members.iter().map(member).collect::<Option<Vec<_>>>()?;
        Some(Self { cluster_id: cluster_id.try_into().ok()?, as_of, members })
    }

    /// Converts the members to protobuf messages for another node.
    pub fn to_messages(&self) -> Vec<v1::Member> {
        let message = |member: &NodeInfo| v1::Member {
            node_id: member.node_id,
            address: member.address.clone(),
            disk_id: member.disk_id.to_vec().into(),
        };
        self.members.iter().map(message).collect()
    }

    /// Whether both memberships have the same cluster and the same members. Ignores `as_of`.
    pub fn has_same_members(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && self.members == other.members
    }

    /// Loads the membership from a data directory; `None` if the node belongs to no cluster.
    pub(crate) fn load(
        files: &dyn Files,
        data_dir: &Path,
    ) -> Result<Option<Self>, MembershipFileError> {
        match read_whole(files, &data_dir.join(FILE_NAME), FILE_BYTES_MAX) {
            Ok(bytes) => Self::parse(&bytes).map(Some),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(MembershipFileError::from_io_error(data_dir, error)),
        }
    }

    /// Saves the membership durably.
    pub fn save(&self, files: &dyn Files, dir: &Path) -> Result<(), MembershipFileError> {
        let written = self.to_json().and_then(|json| write_atomic(files, dir, FILE_NAME, &json));
        written.map_err(|error| MembershipFileError::from_io_error(dir, error))
    }

    fn to_json(&self) -> io::Result<Vec<u8>> {
        let member = |member: &NodeInfo| MemberInFile {
            node_id: member.node_id,
            address: member.address.clone(),
            disk_id: hex(&member.disk_id),
        };
        let members = self.members.iter().map(member).collect();
        let cluster_id = hex(&self.cluster_id);
        let as_of = self.as_of;
        let file = MembershipFile { version: VERSION, cluster_id, as_of, members };
        Ok(serde_json::to_vec_pretty(&file)?)
    }

    fn parse(bytes: &[u8]) -> Result<Self, MembershipFileError> {
        let damaged = |reason: String| MembershipFileError::Damaged { reason };
        let file: MembershipFile =
            serde_json::from_slice(bytes).map_err(|error| damaged(error.to_string()))?;
        if file.version != VERSION {
            return Err(damaged(format!("unknown version {}", file.version)));
        }
        let id = |text: &str| {
            parse_id(text).ok_or_else(|| damaged(format!("`{text}` is not 32 hex digits")))
        };
        let member = |member: MemberInFile| {
            let disk_id = id(&member.disk_id)?;
            Ok(NodeInfo { node_id: member.node_id, address: member.address, disk_id })
        };
        let members = file.members.into_iter().map(member).collect::<Result<_, _>>()?;
        Ok(Self { cluster_id: id(&file.cluster_id)?, as_of: file.as_of, members })
    }
}

fn parse_id(text: &str) -> Option<[u8; 16]> {
    // The digits are checked separately, because `from_str_radix` accepts a leading sign.
    let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_hex {
        return None;
    }
    let number = u128::from_str_radix(text, 16).ok()?;
    Some(number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::fs::RealFiles;

    use super::*;

    fn membership() -> Membership {
        let member = |node_id| NodeInfo {
            node_id,
            address: format!("127.0.0.1:{node_id}"),
            disk_id: [node_id as u8; 16],
        };
        let members = (1..=3).map(member).collect();
        Membership { cluster_id: *b"0123456789abcdef", as_of: 7, members }
    }

    #[test]
    fn a_saved_membership_is_loaded_again() {
        let dir = tempfile::tempdir().unwrap();
        assert!(Membership::load(&RealFiles, dir.path()).unwrap().is_none());
        membership().save(&RealFiles, dir.path()).unwrap();
        let loaded = Membership::load(&RealFiles, dir.path()).unwrap().expect("the file exists");
        assert!(loaded.has_same_members(&membership()) && loaded.as_of == 7);
        assert_eq!(membership().member(3).map(|member| member.node_id), Some(3));
    }

    #[test]
    fn the_error_for_an_unreadable_file_names_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join(FILE_NAME)).unwrap();
        let Err(MembershipFileError::Io(cause)) = Membership::load(&RealFiles, dir.path()) else {
            panic!("a directory cannot be read as a file");
        };
        assert!(cause.to_string().contains(dir.path().to_str().unwrap()), "{cause}");
    }

    #[test]
    fn a_damaged_file_is_refused() {
        let bytes = membership().to_json().unwrap();
        let text = String::from_utf8(bytes).unwrap();
        for damaged in [
            text.replace("\"version\": 1", "\"version\": 2"),
            text.replace("30313233", "3031323"),
            text.replace("30313233", "+0313233"),
            text[..text.len() / 2].to_owned(),
        ] {
            let parsed = Membership::parse(damaged.as_bytes());
            assert!(matches!(parsed, Err(MembershipFileError::Damaged { .. })));
        }
    }
}
