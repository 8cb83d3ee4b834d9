//! The name of a file at the store, and its folder. No byte from a device reaches a path unencoded.

use bytes::Bytes;
use switchboard_api::{v1::ValueRef, validate};

use super::FileRequestError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FileName {
    pub(super) owner: Bytes,
    pub(super) id: [u8; 16],
    pub(super) is_backup: bool,
}

impl FileName {
    pub(super) fn new(owner: Bytes, id: &[u8], is_backup: bool) -> Result<Self, FileRequestError> {
        validate::user(&owner).or(Err(FileRequestError::Invalid("the owner is not a user id")))?;
        let id = id.try_into().or(Err(FileRequestError::Invalid("an id has 16 bytes")))?;
        Ok(Self { owner, id, is_backup })
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.is_backup { "backup" } else { "attachment" }
    }

    pub(super) fn record(&self) -> ValueRef {
        let namespace = format!("switchboard.{}", self.kind()).into();
        ValueRef { key: format_hex(&self.id).into(), namespace, user: self.owner.clone() }
    }

    /// `GROUP/KIND-OWNER-ID`. The 256 groups keep each listing short.
    pub(super) fn folder(&self) -> String {
        let owner = format_hex(&self.owner);
        let id = format_hex(&self.id);
        format!("{}/{}-{owner}-{id}", &id[..2], self.kind())
    }

    /// `None` for a folder that no gateway has made.
    pub(super) fn from_folder(group: &str, folder: &str) -> Option<Self> {
        let (kind, rest) = folder.split_once('-')?;
        let (owner, id) = rest.split_once('-')?;
        let name = Self::new(parse_hex(owner)?.into(), &parse_hex(id)?, kind == "backup").ok()?;
        (name.folder() == format!("{group}/{folder}")).then_some(name)
    }
}

pub(super) fn format_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_hex(digits: &str) -> Option<Vec<u8>> {
    let pairs = (0..digits.len()).step_by(2);
    pairs.map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok()).collect()
}
