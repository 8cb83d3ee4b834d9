//! Tells a restored device which messages were delivered or read after the backup's last update.
//! Their receipts and read notices went only to the devices that the user had at that time.

use crate::{
    encryption::Head,
    limits::IDS_PER_NOTICE_MAX,
    messenger::{
        io::MessengerIo,
        local_message::{LocalMessage, MessageKey, MessageState},
        output::{MessengerEvent, RowTask},
    },
};

/// Adds the state of a message to `progress`, if it was delivered or read, and the list has room.
pub(crate) fn add_progress(message: &LocalMessage, progress: &mut Vec<Head>) {
    use MessageState::{Delivered, Read, ReadReported, Shown};
    let has_progress = matches!(message.state, Delivered | Read | Shown | ReadReported);
    if has_progress && progress.len() < IDS_PER_NOTICE_MAX {
        progress.push(Head {
            message_id: message.key.message_id.to_vec(),
            conversation: message.conversation.clone(),
            state: message.state as u32,
            ..Head::default()
        });
    }
}

/// Raises the states of these messages, also of those that have yet to arrive.
pub(crate) fn accept_progress(progress: &[Head], io: &mut MessengerIo) {
    use MessageState::{Delivered, Read, ReadReported, Shown};
    for head in progress.iter().take(IDS_PER_NOTICE_MAX) {
        let Some(&message_id) = head.message_id.first_chunk() else { continue };
        let user = &head.conversation;
        let (key, state) = match MessageState::from_number(head.state as u8) {
            Some(state @ (Delivered | Read)) => {
                io.raise_sent_state(user.clone(), message_id, state);
                (io.own_key(message_id), state)
            }
            // The other device sends the read receipt.
            Some(Shown | ReadReported) => {
                io.raise_received_state(user, &[message_id], ReadReported);
                io.emit(MessengerEvent::ReadOnOtherDevice {
                    conversation: user.clone(),
                    message_ids: vec![message_id],
                });
                (MessageKey { from_user: user.clone(), message_id }, ReadReported)
            }
            _ => continue,
        };
        io.add_row_task(RowTask::KeepProgress { conversation: user.clone(), key, state });
    }
}
