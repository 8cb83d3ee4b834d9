//! The notices of messages that no device has acknowledged in time, and the calls of their workers.

use std::time::SystemTime;

use bytes::Bytes;

use super::{Directory, error::DirectoryError, types::to_system_time};
use crate::{
    command::{DeadlineData, DeviceId},
    shard::TakeRequest,
    store::{
        ValueError,
        expiry_arguments::{TakeOptions, split_receipts},
    },
    value::{DEADLINE_NAMESPACE, ExpiryReceipt},
};

/// A message that no device of its recipient has acknowledged within its
/// [deadline](super::SendOptions::ack_within). `Debug` does not print the note.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissedDeadline {
    recipient: Bytes,
    data: DeadlineData,
    expired_at_ms: u64,
    receipt: ExpiryReceipt,
}

impl MissedDeadline {
    /// The user to whom the message was sent.
    #[must_use]
    pub fn recipient(&self) -> &[u8] {
        &self.recipient
    }

    /// The device that has sent the message.
    #[must_use]
    pub fn sender(&self) -> &DeviceId {
        &self.data.from
    }

    /// The id that the sender has chosen. If recipient, sender and id come twice, the second is a repeat.
    #[must_use]
    pub fn id(&self) -> u128 {
        u128::from_be_bytes(self.data.message_id)
    }

    /// The sender's [note](super::SendOptions::note). Empty if there was none.
    #[must_use]
    pub fn note(&self) -> &[u8] {
        &self.data.note
    }

    /// When the deadline has passed. A device may have acknowledged the message since.
    #[must_use]
    pub fn expired_at(&self) -> SystemTime {
        to_system_time(self.expired_at_ms)
    }

    /// What [`Directory::ack_expired`] needs.
    #[must_use]
    pub fn receipt(&self) -> ExpiryReceipt {
        self.receipt
    }
}

impl From<&MissedDeadline> for ExpiryReceipt {
    fn from(missed: &MissedDeadline) -> Self {
        missed.receipt
    }
}

impl From<MissedDeadline> for ExpiryReceipt {
    fn from(missed: MissedDeadline) -> Self {
        missed.receipt
    }
}

/// Builds the notice that a backend reports.
#[must_use]
pub fn missed_deadline(
    recipient: Bytes,
    data: DeadlineData,
    expired_at_ms: u64,
    receipt: ExpiryReceipt,
) -> MissedDeadline {
    MissedDeadline { recipient, data, expired_at_ms, receipt }
}

/// Checks the options of a take of missed deadlines.
pub fn check_take(options: TakeOptions) -> Result<TakeRequest, DirectoryError> {
    TakeRequest::new(DEADLINE_NAMESPACE.as_bytes(), options).map_err(convert_value_error)
}

pub(in crate::store) fn convert_value_error(error: ValueError) -> DirectoryError {
    match error {
        ValueError::OutOfRange { what, value, min, max } => {
            DirectoryError::InvalidTake { what, value, min, max }
        }
        ValueError::TakeEnded => DirectoryError::Closed,
        ValueError::ReadOnly => DirectoryError::ReadOnly,
        ValueError::Forked => DirectoryError::Forked,
        ValueError::Store(error) => error.into(),
        other => DirectoryError::Unavailable { message: other.to_string() },
    }
}

impl Directory {
    /// Returns the oldest missed deadlines that no other worker has, of all senders. If there is none, it
    /// waits for one, and returns an empty list at the end of the wait. In a cluster, it needs the role
    /// `chat`.
    ///
    /// A notice that is not [acknowledged](Self::ack_expired) comes again after its lease, for 7 days. So
    /// the work for it must be safe to repeat. If the future is dropped, no notice is lost.
    ///
    /// ```
    /// use std::time::Duration;
    /// use switchboard_engine::{Options, Store, TakeOptions};
    /// use switchboard_engine::directory::{SYSTEM_USER, SendOptions};
    ///
    /// let dir = tempfile::tempdir()?;
    /// let store = Store::open(&dir, Options::default())?;
    /// let directory = store.directory();
    /// let options = SendOptions::new().ack_within(Duration::from_millis(10)).note("order 4711");
    /// directory.send_with((SYSTEM_USER, 1), 0x5f0c_93a1, "bob", "shipped", options)?;
    ///
    /// let missed = directory.take_expired(TakeOptions::new())?; // waits for the deadline
    /// for message in &missed {
    ///     assert_eq!(message.recipient(), b"bob");
    ///     assert_eq!(message.note(), b"order 4711"); // send the e-mail here
    /// }
    /// directory.ack_expired(&missed)?;
    /// # assert_eq!(missed.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub async fn take_expired(
        &self,
        options: TakeOptions,
    ) -> Result<Vec<MissedDeadline>, DirectoryError> {
        self.backend.take_expired(check_take(options)?).await
    }

    /// Deletes notices that a worker has dealt with, also after their lease. It takes the notices or their
    /// receipts, and ignores an unknown or repeated one.
    pub async fn ack_expired(
        &self,
        receipts: impl IntoIterator<Item: Into<ExpiryReceipt>>,
    ) -> Result<(), DirectoryError> {
        for part in split_receipts(receipts) {
            self.backend.ack_expired(part).await?;
        }
        Ok(())
    }
}
