//! Events that other tasks send to a connection.

use std::time::Duration;

use switchboard_api::{
    device::v1::{KeysLow, error::Code, redirect::Reason, server_frame::Frame},
    v1::{ConnectionRef, Message},
};

use super::{close_reason::CloseReason, conversation::ConversationInput};

/// An event for the task of a connection.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    /// An input for the conversation. The epoch of the session does not matter.
    Input(ConversationInput),
    /// A chat pushed a message for the session with this epoch.
    Push { epoch: u64, message: Message, receipt_to: Option<ConnectionRef> },
    /// Another connection has replaced the session with this epoch. `is_successor_gone` is true if
    /// the newer connection has ended too.
    Replaced { epoch: u64, is_successor_gone: bool },
    /// The login of the session with this epoch was revoked.
    Revoked { epoch: u64 },
    /// The device of the session with this epoch has few one-time keys left.
    KeysLow { epoch: u64, one_time_keys: u32 },
    /// The connection has to end.
    Close(CloseReason),
}

impl ConnectionEvent {
    /// Asks the device to connect again after `retry_after_ms`.
    pub(crate) fn redirect(reason: Reason, retry_after_ms: u64) -> Self {
        Self::Close(CloseReason::Redirect { reason, retry_after_ms })
    }

    /// Converts the event to an input for the conversation whose session has `epoch`. Returns
    /// `None` if the event is for an earlier session, and `Err` if the connection must close.
    pub(crate) fn into_input(self, epoch: u64) -> Result<Option<ConversationInput>, CloseReason> {
        match self {
            Self::Input(input) => Ok(Some(input)),
            Self::Push { epoch: event_epoch, message, receipt_to } => {
                Ok((event_epoch == epoch)
                    .then_some(ConversationInput::Push { message, receipt_to }))
            }
            Self::Replaced { epoch: event_epoch, .. } if event_epoch != epoch => Ok(None),
            Self::Replaced { is_successor_gone, .. } => {
                // If the replacing connection has already ended, the device would be left offline.
                // So it is told to reconnect.
                let reason = if is_successor_gone { Reason::LeaseLost } else { Reason::Replaced };
                Err(CloseReason::Redirect { reason, retry_after_ms: 0 })
            }
            Self::Revoked { epoch: event_epoch } if event_epoch != epoch => Ok(None),
            Self::Revoked { .. } => {
                let message = "the login was revoked";
                Err(CloseReason::error(Code::Unauthenticated, message, Duration::ZERO))
            }
            Self::KeysLow { epoch: event_epoch, one_time_keys } => {
                let notice = Frame::KeysLow(KeysLow { one_time_keys });
                Ok((event_epoch == epoch).then_some(ConversationInput::FrameForDevice(notice)))
            }
            Self::Close(reason) => Err(reason),
        }
    }
}
