//! The connector of a device, for `ts/connection.ts`. `elapsed_ms` is the time since the page was
//! loaded.

use std::time::Duration;

use js_sys::Array;
use prost::Message as _;
use switchboard_api::device::v1::ServerFrame;
use switchboard_core::{
    connection::{Command, Now},
    limits::EVENTS_BEFORE_SIGNAL_MAX,
    protocol::Event,
    runtime::Input,
};
use wasm_bindgen::prelude::{JsValue, wasm_bindgen};

use crate::{
    DeviceCore,
    convert::{bytes_to_js, connection_event_to_js, new_object, unix_ms},
};

#[wasm_bindgen(typescript_custom_section)]
const TYPES: &str = r#"
/** What the connection has to do. */
export type Command =
  | { kind: "requestToken" | "close" }
  | { kind: "open"; value: string }
  | { kind: "send"; value: Uint8Array<ArrayBuffer> };
"#;

fn now(elapsed_ms: f64) -> Now {
    Now { elapsed: Duration::from_millis(elapsed_ms as u64), unix_ms: unix_ms() }
}

#[wasm_bindgen]
impl DeviceCore {
    /// Connects now, also after the connection was stopped.
    pub fn start(&mut self) {
        self.connector.start();
    }

    /// Skips the pause before the next attempt.
    #[wasm_bindgen(js_name = retryNow)]
    pub fn retry_now(&mut self) {
        self.connector.retry_now();
    }

    /// Says goodbye, and disconnects.
    pub fn stop(&mut self) {
        self.connector.stop(&mut self.protocol, true);
    }

    /// An empty token removes the stored one.
    #[wasm_bindgen(js_name = setPushToken)]
    pub fn set_push_token(&mut self, token: String) {
        self.connector.set_push_token(&mut self.protocol, token);
    }

    /// `text` is the login token, or why there is none.
    #[wasm_bindgen(js_name = receiveToken)]
    pub fn receive_token(&mut self, is_token: bool, text: String, elapsed_ms: f64) {
        let token = if is_token { Ok(text) } else { Err(text) };
        self.connector.receive_token(&mut self.protocol, token, now(elapsed_ms));
    }

    /// Call it when the socket is open.
    pub fn opened(&mut self, elapsed_ms: f64) {
        self.connector.opened(now(elapsed_ms));
    }

    /// Handles a binary message of the socket.
    #[wasm_bindgen(js_name = receiveFrame)]
    pub fn receive_frame(&mut self, frame: &[u8], elapsed_ms: f64) {
        match ServerFrame::decode(frame) {
            Ok(frame) => self.connector.receive_frame(&mut self.protocol, frame, now(elapsed_ms)),
            Err(error) => self.fail(&format!("not a frame: {error}"), false, elapsed_ms),
        }
    }

    /// Handles a failure of the socket or the network.
    pub fn fail(&mut self, reason: &str, is_fatal: bool, elapsed_ms: f64) {
        self.connector.fail(&mut self.protocol, reason, is_fatal, now(elapsed_ms));
    }

    /// Call it until it returns nothing: after each other call, and at `wakeAt`.
    #[wasm_bindgen(js_name = nextCommand, unchecked_return_type = "Command | undefined")]
    pub fn next_command(&mut self, elapsed_ms: f64) -> JsValue {
        let now = now(elapsed_ms);
        let mut command = self.connector.next_command(&mut self.protocol, now);
        if command.is_none() && self.connector.is_online() {
            command = self.protocol.next_frame(now.elapsed).map(Command::Send);
        }
        let (kind, value) = match command {
            None => return JsValue::UNDEFINED,
            Some(Command::RequestToken) => ("requestToken", JsValue::UNDEFINED),
            Some(Command::Open(address)) => ("open", address.into()),
            Some(Command::Send(frame)) => ("send", bytes_to_js(&frame.encode_to_vec())),
            // A WebSocket always writes its remaining frames.
            Some(Command::Close | Command::Abort) => ("close", JsValue::UNDEFINED),
        };
        new_object(&[("kind", kind.into()), ("value", value)])
    }

    /// When the next command is due, on the scale of `elapsed_ms`.
    #[wasm_bindgen(js_name = wakeAt)]
    pub fn wake_at(&self) -> Option<f64> {
        self.connector.wake_at(&self.protocol).map(|at| at.as_secs_f64() * 1000.0)
    }

    /// Queues what has arrived for the next transaction. Returns the events about the connection,
    /// which do not wait for one.
    #[wasm_bindgen(js_name = takeConnectionEvents, unchecked_return_type = "unknown[]")]
    pub fn take_connection_events(&mut self) -> Array {
        let events = Array::new();
        let mut inbox = self.inbox.lock();
        while let Some(event) = self.protocol.take_event() {
            if let Some(event) = connection_event_to_js(&event) {
                events.push(&event);
            }
            if inbox.len() < EVENTS_BEFORE_SIGNAL_MAX || !matches!(event, Event::Signal { .. }) {
                inbox.push_back(Input::from_event(event, &self.protocol));
            }
        }
        events
    }
}
