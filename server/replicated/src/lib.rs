#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod backend;
mod error;
mod formation;
mod growth;
mod options;
mod store;
mod supervisor;

pub use switchboard_admin::backup_file::BackupFileError;
#[doc(no_inline)]
pub use switchboard_engine::{
    AsyncValueWatch, AsyncValues, Batch, DeviceId, Directory, DirectoryError, DirectoryKind,
    ExpiredValue, Expiry, ExpiryReceipt, MessageKind, TakeOptions, UpdateExpiry, Value,
    ValueChange, ValueError, ValueEvent, WrongDirectory, directory, internal::AccessPolicy,
};

pub use self::{
    error::ClusterError,
    options::ClusterOptions,
    store::{NodeAlarm, ReplicatedStore},
};
