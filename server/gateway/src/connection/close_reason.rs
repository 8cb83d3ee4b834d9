//! Why the gateway closes a connection, and the last frame that the device gets.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Error, Redirect, error::Code, redirect::Reason, server_frame::Frame},
    v1::CellRoute,
};

/// Why a connection ends.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum CloseReason {
    /// The device sent a Goodbye, closed the connection or stopped responding.
    DeviceGone,
    /// The device gets an error.
    Error(Error),
    /// The device has to connect again, or has connected elsewhere.
    Redirect { reason: Reason, retry_after_ms: u64 },
    /// The device has to connect to this cell.
    Home(Arc<CellRoute>),
}

impl CloseReason {
    pub(crate) fn error(code: Code, message: impl Into<String>, retry_after: Duration) -> Self {
        Self::Error(Error {
            code: code.into(),
            message: message.into(),
            retry_after_ms: u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX),
            message_id: Bytes::new(),
        })
    }

    /// Returns the last frame to send to the device, if there is one.
    pub(crate) fn into_frame(self) -> Option<Frame> {
        match self {
            Self::DeviceGone => None,
            Self::Error(error) => Some(Frame::Error(error)),
            Self::Redirect { reason, retry_after_ms } => Some(Frame::Redirect(Redirect {
                retry_after_ms,
                reason: reason.into(),
                ..Redirect::default()
            })),
            Self::Home(cell) => Some(Frame::Redirect(Redirect {
                reason: Reason::Home.into(),
                home_urls: cell.device_urls.clone(),
                ..Redirect::default()
            })),
        }
    }

    /// Whether the store still accepts acknowledgements for the session.
    pub(crate) fn keeps_session_valid(&self) -> bool {
        let lost = [Reason::Replaced, Reason::LeaseLost];
        !matches!(self, Self::Redirect { reason, .. } if lost.contains(reason))
    }

    /// Whether the session is released as soon as the connection ends.
    ///
    /// A redirected device gets time to replace its session, so that it does not seem to be offline.
    /// If a chat process pushes a message meanwhile, the gateway finds no connection for the push and
    /// releases the session.
    pub(crate) fn releases_session(&self) -> bool {
        !matches!(self, Self::Redirect { .. } | Self::Home(_))
    }
}
