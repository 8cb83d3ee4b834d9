//! A device that stays connected, and its handle for the application.
//!
//! ```text
//! application ── Device ─┬─ SharedDeviceState ─┬─ DeviceTask ── Connection ── gateway
//!                        └─ ModeChange ────────┘
//! ```

mod task;
#[cfg(test)]
mod tests;

use std::{fmt, future::Future, pin::Pin, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::{
    device::v1::{key_request, key_response},
    validate::ValidationError,
};
use switchboard_core::{
    protocol::{
        Accepted, Callback, DeviceProtocol, DeviceStats, Event, KeyStatus, Outgoing, SendError,
        SendOptions,
    },
    runtime::Input,
};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use self::task::DeviceTask;
use crate::options::DeviceOptions;

/// A device that stays connected. Clones are handles to the same device, which shuts down when the
/// last handle is dropped.
///
/// ```no_run
/// use switchboard_device::{Device, DeviceOptions, Event, Outgoing, new_message_id};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let gateways = vec!["127.0.0.1:7410".parse()?];
/// let (alice, mut events) = Device::start(DeviceOptions::new("alice", 1, gateways));
/// let accepted = alice.send(Outgoing {
///     message_id: new_message_id(),
///     to_user: "bob".into(),
///     to_device: 0,
///     ttl_ms: 0,
///     body: "hello".into(),
/// });
/// println!("durable at {}", accepted.await?.at_ms);
/// while let Some(event) = events.recv().await {
///     if let Event::Message(message) = event {
///         println!("{:?}", message.body);
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Device {
    shared: Arc<SharedDeviceState>,
    mode_change: watch::Sender<ModeChange>,
    /// The sequence number of the last `ModeChange` that the task has applied; `u64::MAX` after the
    /// task has ended.
    applied_change: watch::Receiver<u64>,
}

impl Device {
    /// Starts a device. The application must receive the events: while the channel is full, nothing
    /// is read from the gateway.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn start(options: DeviceOptions) -> (Self, mpsc::Receiver<Event>) {
        Self::start_task(options, None)
    }

    /// Like [`Device::start`], but asks `token` for the login token, for example from the back end
    /// of the application. `options.token` is not used.
    ///
    /// `token` is called before each login, and again before the token expires, so that the device
    /// stays connected. It may return the same token again while that token is valid. If it fails,
    /// it is called again after a pause.
    ///
    /// ```no_run
    /// # use switchboard_device::{Device, DeviceOptions};
    /// # async fn fetch(url: &str) -> Result<String, std::io::Error> { Ok(url.into()) }
    /// # fn example(options: DeviceOptions) {
    /// let (alice, events) =
    ///     Device::start_with_tokens(options, || fetch("https://example.org/login-token"));
    /// # }
    /// ```
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    pub fn start_with_tokens<F, T, E>(
        options: DeviceOptions,
        token: F,
    ) -> (Self, mpsc::Receiver<Event>)
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display,
    {
        Self::start_task(options, Some(box_callback(token)))
    }

    fn start_task(
        options: DeviceOptions,
        tokens: Option<TokenCallback>,
    ) -> (Self, mpsc::Receiver<Event>) {
        let mut protocol = DeviceProtocol::new(options.manual_ack, options.seen_max);
        protocol.set_ignores_signals(true);
        let shared = Arc::new(SharedDeviceState {
            protocol: Mutex::new(protocol),
            push_token: watch::Sender::new(String::new()),
            protocol_changed: Notify::new(),
            network_changed: Notify::new(),
        });
        let mode = if options.start_online {
            ConnectionMode::Online
        } else {
            ConnectionMode::Offline(Offline::Drop)
        };
        let (mode_change, changes) = watch::channel(ModeChange { number: 0, mode });
        let (applied, applied_change) = watch::channel(0);
        let (event_sender, events) = mpsc::channel(options.events_max.max(1));
        let shared_state = Arc::clone(&shared);
        let task = DeviceTask::new(options, tokens, shared_state, changes, applied, event_sender);
        tokio::spawn(task.run());
        (Self { shared, mode_change, applied_change }, events)
    }

    /// Adds a message to the outbox at once, even while the device is offline.
    ///
    /// The message is repeated until a gateway accepts it or refuses it permanently. Messages to
    /// one user are stored in the order of the calls. The returned future resolves with the result,
    /// and need not be polled.
    pub fn send(
        &self,
        outgoing: Outgoing,
    ) -> impl Future<Output = Result<Accepted, SendError>> + Send + use<> {
        self.send_with(outgoing, SendOptions::default())
    }

    /// Like [`Device::send`], but the other devices of this user get a copy.
    ///
    /// The copy has the same id and body, and this device as its sender. A copy does not name the
    /// recipient, so put the recipient into the body. The id must be a UUIDv7, as returned by
    /// [`crate::new_message_id`].
    pub fn send_and_copy(
        &self,
        outgoing: Outgoing,
    ) -> impl Future<Output = Result<Accepted, SendError>> + Send + use<> {
        self.send_with(outgoing, SendOptions { to_own_devices: true, ..SendOptions::default() })
    }

    /// Like [`Device::send`], with options.
    pub fn send_with(
        &self,
        outgoing: Outgoing,
        options: SendOptions,
    ) -> impl Future<Output = Result<Accepted, SendError>> + Send + use<> {
        self.request(move |protocol, on_result| protocol.send(outgoing, options, on_result))
    }

    /// Asks the store about public keys or the access list, or submits a report. The request is
    /// repeated until a gateway has answered it.
    pub fn send_key_request(
        &self,
        request: key_request::Request,
    ) -> impl Future<Output = Result<key_response::Response, SendError>> + Send + use<> {
        self.request(|protocol, on_response| protocol.send_key_request(request, on_response))
    }

    /// Starts a request at once. The returned future resolves with its result.
    fn request<T: Send + 'static, F>(
        &self,
        start: F,
    ) -> impl Future<Output = Result<T, SendError>> + Send + use<T, F>
    where
        F: FnOnce(&mut DeviceProtocol, Callback<Result<T, SendError>>),
    {
        let (result_sender, result) = oneshot::channel();
        if self.mode_change.borrow().mode != ConnectionMode::Closed {
            let on_result = Callback::new(|result| {
                // The application may have dropped the future.
                let _ = result_sender.send(result);
            });
            start(&mut self.shared.protocol.lock(), on_result);
            self.shared.protocol_changed.notify_one();
        }
        async move { result.await.unwrap_or(Err(SendError::Closed)) }
    }

    /// Lets `switchboard-messenger` pass the actions of a transaction to the protocol.
    #[doc(hidden)]
    pub fn with_protocol<T>(&self, run: impl FnOnce(&mut DeviceProtocol) -> T) -> T {
        let result = run(&mut self.shared.protocol.lock());
        self.shared.protocol_changed.notify_one();
        result
    }

    /// Reports messages of `from_user` as read. The report is repeated until a gateway accepts it.
    pub fn read(&self, from_user: &Bytes, ids: Vec<[u8; 16]>) {
        self.shared.protocol.lock().read(from_user, ids);
        self.shared.protocol_changed.notify_one();
    }

    /// Reports received signals as [`Event::Signal`] from now on. Without this call, they are
    /// dropped.
    pub fn receive_signals(&self) {
        self.shared.protocol.lock().set_ignores_signals(false);
    }

    /// Sends a signal to the connected devices of a user, which get [`Event::Signal`]. A signal is
    /// never stored, wakes no device and may be lost. While this device is offline, it is dropped.
    ///
    /// # Errors
    /// When the user id is invalid or the body has more than 512 bytes.
    pub fn signal(&self, to_user: Bytes, body: Bytes) -> Result<(), ValidationError> {
        self.shared.protocol.lock().signal(to_user, body)?;
        self.shared.protocol_changed.notify_one();
        Ok(())
    }

    /// Whether the device was started with [`DeviceOptions::manual_ack`].
    #[must_use]
    pub fn has_manual_ack(&self) -> bool {
        self.shared.protocol.lock().has_manual_ack()
    }

    /// Acknowledges the message or the receipt with this seq, which the application has stored.
    /// Needed only with [`DeviceOptions::manual_ack`] and after [`Device::hold_receipts`].
    pub fn acknowledge(&self, seq: u64) {
        self.shared.protocol.lock().acknowledge(seq);
        self.shared.protocol_changed.notify_one();
    }

    /// Turns off the automatic acknowledgement of receipts. The application must then acknowledge
    /// them with [`Device::acknowledge`]. For applications that store receipts.
    pub fn hold_receipts(&self) {
        self.shared.protocol.lock().hold_receipts();
    }

    /// Disconnects until [`Device::go_online`] is called. Returns when the connection is closed.
    /// The outbox and the ids of received messages are kept.
    pub async fn go_offline(&self, how: Offline) {
        self.apply_mode(ConnectionMode::Offline(how)).await;
    }

    /// Connects again, even after the device was replaced or refused.
    pub fn go_online(&self) {
        self.set_mode(ConnectionMode::Online);
    }

    /// Whether the device is connected or tries to connect, as far as the application decides.
    #[doc(hidden)]
    #[must_use]
    pub fn wants_connection(&self) -> bool {
        self.mode_change.borrow().mode == ConnectionMode::Online
    }

    /// Changes the push token, without waiting for the gateway. The gateway gets the token with the
    /// next login, so a connected device connects again. With an empty token, the device is not
    /// woken up any more, for example because its user has signed out. Then wait for the next
    /// [`Event::Online`] before you shut the device down.
    ///
    /// If the token cannot be stored, the application gets [`Event::PushTokenRefused`].
    pub async fn set_push_token(&self, token: impl Into<String>) {
        self.shared.push_token.send_replace(token.into());
    }

    /// Reports that the network may have changed. A QUIC connection continues from a new socket.
    /// Other connections are not affected.
    pub fn network_changed(&self) {
        self.shared.network_changed.notify_one();
    }

    /// Disconnects and stops the device. Unanswered messages fail with [`SendError::Closed`].
    pub async fn shutdown(&self) {
        self.apply_mode(ConnectionMode::Closed).await;
    }

    /// Returns the state of this device's public keys at the store, as of the last login.
    #[must_use]
    pub fn key_status(&self) -> KeyStatus {
        self.shared.protocol.lock().key_status()
    }

    /// The number with which the device has last logged in; 0 before that. A device that was
    /// started with the number 0 has got it from the gateway, and must be started with it from now
    /// on.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.shared.protocol.lock().login().device
    }

    #[doc(hidden)]
    #[must_use]
    pub fn to_input(&self, event: Event) -> Input {
        Input::from_event(event, &self.shared.protocol.lock())
    }

    /// Returns counters of this device.
    #[must_use]
    pub fn stats(&self) -> DeviceStats {
        self.shared.protocol.lock().stats()
    }

    /// Requests a connection mode. The request is ignored once shutdown has begun. Returns the
    /// sequence number of the newest `ModeChange`, which callers can wait for.
    fn set_mode(&self, mode: ConnectionMode) -> u64 {
        self.mode_change.send_modify(|change| {
            if change.mode != ConnectionMode::Closed {
                *change = ModeChange { number: change.number + 1, mode };
            }
        });
        self.mode_change.borrow().number
    }

    /// Changes the mode and waits until the task has applied the change.
    async fn apply_mode(&self, mode: ConnectionMode) {
        let number = self.set_mode(mode);
        let mut applied_change = self.applied_change.clone();
        // An error means that the task has ended. Then the connection is closed too.
        let _ = applied_change.wait_for(|applied| *applied >= number).await;
    }
}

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
enum ConnectionMode {
    Online,
    Offline(Offline),
    /// The device shuts down.
    Closed,
}

/// The last change of the mode.
#[derive(Clone, Copy, Debug)]
struct ModeChange {
    /// Counts the changes, so that a caller can wait until its change is applied.
    number: u64,
    mode: ConnectionMode,
}

/// The protocol state of a device, and the notifications from the application to the task.
#[derive(Debug)]
struct SharedDeviceState {
    /// Locked by the application and the task, for microseconds and never across an `await`.
    protocol: Mutex<DeviceProtocol>,
    /// The last push token that the application has set.
    push_token: watch::Sender<String>,
    /// Notified when the application has changed the protocol state.
    protocol_changed: Notify,
    /// Notified when the application reports a change of the network.
    network_changed: Notify,
}

type TokenFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;
/// The function with which an application provides login tokens.
type TokenCallback = Box<dyn Fn() -> TokenFuture + Send + Sync>;

fn box_callback<F, T, E>(token: F) -> TokenCallback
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
