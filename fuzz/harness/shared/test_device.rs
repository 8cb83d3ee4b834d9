//! A device for tests. Test binaries include this file with `#[path]`.

#![allow(dead_code, reason = "each test binary uses a part")]

use std::time::Duration;

use bytes::Bytes;
use switchboard_device::{Device, DeviceOptions, Event, GatewayAddress, Incoming, Outgoing};
use switchboard_harness::with_timeout;
use tokio::sync::mpsc;

/// A device of the client library, and its events.
pub(crate) struct TestDevice {
    pub(crate) device: Device,
    pub(crate) events: mpsc::Receiver<Event>,
    pub(crate) user: Bytes,
}

impl TestDevice {
    /// Starts device 1 of a user. It waits at most half a second before it reconnects.
    pub(crate) fn start(user: &str, gateways: Vec<GatewayAddress>) -> Self {
        Self::start_with(user, gateways, |_| {})
    }

    pub(crate) fn start_with(
        user: &str,
        gateways: Vec<GatewayAddress>,
        change: impl FnOnce(&mut DeviceOptions),
    ) -> Self {
        let mut options = DeviceOptions::new(user.to_owned(), 1, gateways);
        options.backoff.1 = Duration::from_millis(500);
        change(&mut options);
        Self::from_options(options)
    }

    pub(crate) fn from_options(options: DeviceOptions) -> Self {
        let user = options.user.clone();
        let (device, events) = Device::start(options);
        Self { device, events, user }
    }

    pub(crate) async fn next_event(&mut self) -> Event {
        with_timeout("an event", self.events.recv()).await.expect("the device has ended")
    }

    /// Waits for the first event for which `pick` returns `Some`, and returns that value. Earlier
    /// events are dropped.
    pub(crate) async fn wait_for<T>(
        &mut self,
        what: &str,
        mut pick: impl FnMut(Event) -> Option<T>,
    ) -> T {
        with_timeout(what, async {
            loop {
                if let Some(found) = pick(self.events.recv().await.expect("the device has ended")) {
                    return found;
                }
            }
        })
        .await
    }

    /// Waits until the device has logged in. Returns the epoch of the session and the number of
    /// messages in the mailbox.
    pub(crate) async fn wait_until_online(&mut self) -> (u64, u64) {
        self.wait_for("a welcome", |event| match event {
            Event::Online { epoch, backlog, .. } => Some((epoch, backlog)),
            _ => None,
        })
        .await
    }

    pub(crate) async fn wait_for_backlog(&mut self) {
        self.wait_for("the delivered backlog", |event| {
            matches!(event, Event::Drained).then_some(())
        })
        .await;
    }

    pub(crate) async fn next_message(&mut self) -> Incoming {
        self.wait_for("a message", |event| match event {
            Event::Message(message) => Some(message),
            _ => None,
        })
        .await
    }

    /// Sends a message with this text, and waits until the server has accepted it.
    pub(crate) async fn send_and_wait(&self, to: impl AsRef<[u8]>, text: &str) {
        self.device.send(outgoing(switchboard_device::new_message_id(), to, text)).await.unwrap();
    }

    /// Queues a message with this text. Returns its id.
    pub(crate) fn send_text(&self, to: &str, text: &str) -> [u8; 16] {
        let message_id = switchboard_device::new_message_id();
        drop(self.device.send(outgoing(message_id, to, text)));
        message_id
    }
}

pub(crate) fn outgoing(message_id: [u8; 16], to: impl AsRef<[u8]>, text: &str) -> Outgoing {
    Outgoing {
        message_id,
        to_user: Bytes::copy_from_slice(to.as_ref()),
        to_device: 0,
        ttl_ms: 0,
        body: Bytes::copy_from_slice(text.as_bytes()),
    }
}
