//! State shared by the handles of a device and its task.

use std::{fmt, pin::Pin};

use parking_lot::Mutex;
use switchboard_core::protocol::DeviceProtocol;
use tokio::sync::{Notify, watch};

/// How to go offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Offline {
    /// Sends the due acknowledgements and a `Goodbye` frame, and closes the connection.
    Goodbye,
    /// Closes the connection at once, as if the network had failed.
    Drop,
}

/// The connection mode that the application has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionMode {
    Online,
    Offline(Offline),
    /// The device shuts down.
    Closed,
}

/// The last change of the mode.
#[derive(Clone, Copy, Debug)]
pub(super) struct ModeChange {
    /// Counts the changes, so that a caller can wait until its change is applied.
    pub(super) number: u64,
    pub(super) mode: ConnectionMode,
}

/// The protocol state of a device, and the notifications from the application to the task.
#[derive(Debug)]
pub(super) struct SharedDeviceState {
    /// Locked by the application and the task, for microseconds and never across an `await`.
    pub(super) protocol: Mutex<DeviceProtocol>,
    /// The last push token that the application has set.
    pub(super) push_token: watch::Sender<String>,
    /// Notified when the application has changed the protocol state.
    pub(super) protocol_changed: Notify,
    /// Notified when the application reports a change of the network.
    pub(super) network_changed: Notify,
}

pub(super) type TokenFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;
/// The function with which an application provides login tokens.
pub(super) type TokenCallback = Box<dyn Fn() -> TokenFuture + Send + Sync>;

pub(super) fn box_callback<F, T, E>(token: F) -> TokenCallback
where
    F: Fn() -> T + Send + Sync + 'static,
    T: Future<Output = Result<String, E>> + Send + 'static,
    E: fmt::Display,
{
    Box::new(move || {
        let token = token();
        Box::pin(async move { token.await.map_err(|error| error.to_string()) })
    })
}
