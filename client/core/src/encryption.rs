//! Encryption between devices. `docs/encryption.md` describes what it protects.
//!
//! ```text
//!  UserKey ── signs ──▶ DeviceList ── names ──▶ DeviceIdentity, one for each device of a user
//!                                                    │
//!  Keyring: the private keys of one device, and a ratchet for each other device
//!    seal(content, devices) ──▶ envelope ──▶ open(envelope) ──▶ content
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `keyring` | the keys of a device: it encrypts and decrypts |
//! | `ratchets` | the encryption sessions with one other device |
//! | `envelope`, `content` | the format of an encrypted message, and of what it contains and a report discloses |
//! | `extension` | further fields of the content, with which devices find lost messages |
//! | `signal` | the format and the keys of an encrypted signal |
//! | `compression` | makes texts shorter |
//! | `padding` | hides the length of a message |
//! | `device_list` | the devices of a user, signed with the user's key |
//! | `cipher` | encrypts the database and the backup; the recovery key |
//! | `identity` | the public keys of a device, and the number that two users compare |

mod cipher;
mod compression;
mod content;
mod device_list;
mod envelope;
mod error;
mod extension;
mod identity;
mod keyring;
mod padding;
mod ratchets;
mod signal;

pub(crate) use crate::text_ids::format_hex as hex;
pub use cipher::Cipher;
pub(crate) use cipher::{RecoveryKey, random_bytes};
pub use content::{Content, ContentKind, HistoryPart, KnownContact, UserKeyTransfer};
pub(crate) use content::{DetailedText, FrankingTag, encode_proof};
pub use device_list::{DeviceList, SignedDeviceList, UserKey};
pub use envelope::{MessageHeader, is_envelope};
pub(crate) use envelope::{has_unknown_version, is_for_one_device};
pub use error::{DeviceListError, OpenError, SealError, SessionError, StoredStateError};
pub(crate) use extension::{
    EarlierMessages, Extension, Head, Heads, KeyPrefix, Notice, Stamp, TimerSetting, TimerStart,
    TimerStarts, Unblock, Unblocks, Withdrawal, key_prefix,
};
pub use identity::SafetyNumber;
pub use identity::{DeviceIdentity, OneTimeKey};
pub use keyring::{Keyring, StoredRecord};
pub(crate) use signal::{SignalContent, SignalKind};
