//! Work on the rows of messages that only [`Runtime`](crate::runtime::Runtime) does. With another
//! database, a device does not notice gaps, but its own messages are still repeated until they are
//! delivered.

use super::{LocalMessage, MessageKey, MessengerState, SendAttempt};
use crate::encryption::Stamp;

/// Belongs to one [`MessengerOutput`](super::MessengerOutput).
#[derive(Debug, Default)]
pub(crate) struct RowWork {
    /// For the messages that the output adds, or for stored ones.
    pub(crate) stamps: Vec<(MessageKey, Stamp)>,
    /// To do after the changes of the output.
    pub(crate) tasks: Vec<RowTask>,
    /// The users who have just been blocked.
    pub(crate) blocked: Vec<Vec<u8>>,
}

/// A user and the number of a device.
pub(crate) type DeviceAddress = (Vec<u8>, u16);

#[derive(Debug)]
pub(crate) enum RowTask {
    /// The message that is acknowledged with `seq` was not read. It counts as delivered only if its
    /// text was stored before.
    Unreadable { seq: u64, key: MessageKey, from_device: u16 },
    /// The sender has given up on a message.
    Withdraw { key: MessageKey, stamp: Option<Stamp> },
    /// Another device has told of a failure or a retry.
    MergeAttempt { key: MessageKey, attempt: SendAttempt },
    /// For [`MessengerState::send_earlier_ids`].
    FindEarlier { asker: DeviceAddress, message_id: [u8; 16] },
    /// Leaves a gap for each message of a chain that is not stored. `message_ids` is newest first.
    AddEarlier { from_user: Vec<u8>, message_ids: Vec<[u8; 16]> },
    /// For [`MessengerState::send_heads`].
    FindHeads { asker: DeviceAddress },
    /// Leaves a gap for each of these messages that is not stored.
    AddHeads { sender: DeviceAddress, missing: Vec<LocalMessage> },
}

impl MessengerState {
    /// Returns the work of the last call. Work is collected only after the first call of this.
    pub(crate) fn take_row_work(&mut self) -> RowWork {
        self.row_work.replace(RowWork::default()).unwrap_or_default()
    }

    pub(super) fn add_row_task(&mut self, task: RowTask) {
        if let Some(work) = &mut self.row_work {
            work.tasks.push(task);
        }
    }

    pub(super) fn store_stamp(&mut self, key: MessageKey, stamp: Stamp) {
        if let Some(work) = &mut self.row_work {
            work.stamps.push((key, stamp));
        }
    }

    /// Call it only with what a device of the message's sender has said.
    pub(super) fn learn_attempt(&mut self, key: &MessageKey, attempt: SendAttempt) {
        let is_foreign_failure = attempt.refusal.is_some() && key.from_user != self.user;
        if attempt.is_failure_or_retry() && !is_foreign_failure {
            self.add_row_task(RowTask::MergeAttempt { key: key.clone(), attempt });
        }
    }
}
