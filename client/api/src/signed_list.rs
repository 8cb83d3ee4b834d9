//! The format of a user's signed list of devices, and which changes of it the store accepts.

use prost::Message as _;
use thiserror::Error;

use crate::v1;

/// A version is usually the time of the change. It may be this far ahead of the store's clock.
const VERSION_AHEAD_MAX_MS: u64 = 24 * 60 * 60 * 1000;

/// The content of [`v1::DeviceList::signed`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct SignedList {
    /// An encoded [`ListContent`].
    #[prost(bytes = "vec", tag = "1")]
    pub list: Vec<u8>,
    /// The public Ed25519 key of the user.
    #[prost(bytes = "vec", tag = "2")]
    pub user_key: Vec<u8>,
    /// The signature of [`Self::signed_bytes`].
    #[prost(bytes = "vec", tag = "3")]
    pub signature: Vec<u8>,
}

/// What a user signs.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct ListContent {
    /// The user.
    #[prost(bytes = "vec", tag = "1")]
    pub user: Vec<u8>,
    /// Grows with each change.
    #[prost(uint64, tag = "2")]
    pub version: u64,
    /// Ascending by number.
    #[prost(message, repeated, tag = "3")]
    pub devices: Vec<ListedDevice>,
    /// The first 16 bytes of the user's earlier keys.
    #[prost(bytes = "vec", repeated, tag = "4")]
    pub replaced_keys: Vec<Vec<u8>>,
}

/// The number and the public keys of a device.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct ListedDevice {
    /// The number.
    #[prost(uint32, tag = "1")]
    pub device: u32,
    /// A Curve25519 key.
    #[prost(bytes = "vec", tag = "2")]
    pub agreement_key: Vec<u8>,
    /// An Ed25519 key.
    #[prost(bytes = "vec", tag = "3")]
    pub signing_key: Vec<u8>,
}

impl SignedList {
    /// Decodes a list, and does not check its signature. `None` if it has another format.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<(Self, ListContent)> {
        let signed = Self::decode(bytes).ok()?;
        let content = ListContent::decode(&signed.list[..]).ok()?;
        (signed.user_key.len() == 32 && signed.signature.len() == 64).then_some((signed, content))
    }

    /// Because of the prefix, the signature is not valid for anything else.
    #[must_use]
    pub fn signed_bytes(&self) -> Vec<u8> {
        [b"switchboard device list 1", &self.list[..]].concat()
    }
}

impl ListContent {
    /// The numbers of the devices.
    pub fn numbers(&self) -> impl Iterator<Item = u16> {
        self.devices.iter().filter_map(|listed| u16::try_from(listed.device).ok())
    }
}

/// What a request does besides replacing the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListRequest {
    /// Nothing. A *reset* gives the user a new key.
    Publish {
        /// Whether a reset is refused.
        forbids_reset: bool,
    },
    /// It removes this device.
    Remove(u32),
}

/// Why the store refuses a list.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ListChangeError {
    /// Higher versions would soon be used up.
    #[error("list version {version} is too high: use at most {max}")]
    VersionTooHigh {
        /// The version of the list.
        version: u64,
        /// The highest valid version.
        max: u64,
    },
    /// The list has a wrong format, signature, user or version.
    #[error("the list of devices is not validly signed for this user and version")]
    NotSigned,
    /// The request may not change the user's key.
    #[error("the list is signed with another user key, and this request may not reset the account")]
    ResetForbidden,
    /// The list is signed with an earlier key of the user.
    #[error("the list is signed with a user key that was replaced: link this device again")]
    ReplacedKey,
    /// The request removes a device that the list contains.
    #[error("the list still contains the device to remove")]
    StillListed,
}

/// Checks that `new` may replace the list `current`, which must have the version
/// `new.previous_version`. `is_authentic` verifies the signature of a list.
///
/// # Errors
/// See [`ListChangeError`].
pub fn check_change(
    user: &[u8],
    current: Option<&[u8]>,
    new: &v1::DeviceList,
    request: ListRequest,
    now_ms: u64,
    is_authentic: impl FnOnce(&SignedList) -> bool,
) -> Result<(), ListChangeError> {
    let require = |holds, error| if holds { Ok(()) } else { Err(error) };
    let version = new.version;
    let max = new.previous_version.saturating_add(1).max(now_ms + VERSION_AHEAD_MAX_MS);
    require(version <= max, ListChangeError::VersionTooHigh { version, max })?;
    let current = current.and_then(SignedList::parse);
    let Some((signed, content)) = SignedList::parse(&new.signed) else {
        return require(current.is_none(), ListChangeError::NotSigned);
    };
    let is_valid = content.user == user && content.version == version && is_authentic(&signed);
    require(is_valid, ListChangeError::NotSigned)?;
    if let ListRequest::Remove(device) = request {
        let is_listed = content.devices.iter().any(|listed| listed.device == device);
        require(!is_listed, ListChangeError::StillListed)?;
    }
    let Some((_, before)) = current.filter(|(it, _)| it.user_key != signed.user_key) else {
        return Ok(());
    };
    let is_replaced = |key: &Vec<u8>| signed.user_key.get(..16) == Some(key);
    require(!before.replaced_keys.iter().any(is_replaced), ListChangeError::ReplacedKey)?;
    let may_reset = request == ListRequest::Publish { forbids_reset: false };
    require(may_reset, ListChangeError::ResetForbidden)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISH: ListRequest = ListRequest::Publish { forbids_reset: false };

    /// A list of Bob with the devices 1 and 2. Key 7 is replaced.
    fn list(key: u8, version: u64) -> v1::DeviceList {
        let devices = [1, 2].map(|device| ListedDevice { device, ..<_>::default() }).into();
        let replaced_keys = vec![vec![7; 16]];
        let list = ListContent { user: "bob".into(), version, devices, replaced_keys };
        let user_key = vec![key; 32];
        let signature = vec![0; 64];
        let signed = SignedList { list: list.encode_to_vec(), user_key, signature };
        v1::DeviceList { version, signed: signed.encode_to_vec().into(), previous_version: 5 }
    }

    fn check(new: &v1::DeviceList, request: ListRequest) -> Result<(), ListChangeError> {
        check_change(b"bob", Some(&list(1, 5).signed), new, request, 0, |_| true)
    }

    #[test]
    fn only_the_key_of_the_user_removes_a_device() {
        assert_eq!(check(&list(1, 6), ListRequest::Remove(3)), Ok(()));
        assert_eq!(check(&list(1, 6), ListRequest::Remove(2)), Err(ListChangeError::StillListed));
        let other_key = check(&list(2, 6), ListRequest::Remove(3));
        assert_eq!(other_key, Err(ListChangeError::ResetForbidden));
        let forged = check_change(b"bob", None, &list(1, 6), PUBLISH, 0, |_| false);
        assert_eq!(forged, Err(ListChangeError::NotSigned));
    }

    #[test]
    fn a_reset_needs_permission_and_a_key_that_was_not_replaced() {
        assert_eq!(check(&list(2, 6), PUBLISH), Ok(()));
        let forbidden = check(&list(2, 6), ListRequest::Publish { forbids_reset: true });
        assert_eq!(forbidden, Err(ListChangeError::ResetForbidden));
        assert_eq!(check(&list(7, 6), PUBLISH), Err(ListChangeError::ReplacedKey));
    }

    #[test]
    fn an_old_list_cannot_return_under_a_higher_version() {
        let replayed = v1::DeviceList { version: 6, ..list(1, 4) };
        assert_eq!(check(&replayed, PUBLISH), Err(ListChangeError::NotSigned));
        let highest = check(&list(1, u64::MAX), PUBLISH);
        assert!(matches!(highest, Err(ListChangeError::VersionTooHigh { .. })));
    }

    #[test]
    fn a_list_in_another_format_replaces_only_such_a_list() {
        let opaque = v1::DeviceList { signed: "opaque".into(), ..list(1, 6) };
        assert_eq!(check_change(b"bob", Some(b"earlier"), &opaque, PUBLISH, 0, |_| false), Ok(()));
        assert_eq!(check(&opaque, PUBLISH), Err(ListChangeError::NotSigned));
    }
}
