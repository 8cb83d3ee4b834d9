//! The frames that a device exchanges with its gateway.

use std::time::Duration;

use prost::Message as _;
use switchboard_api::device::v1::{
    ClientFrame, Goodbye, Hello, Ping, Renew, ServerFrame, client_frame::Frame, server_frame,
};
use switchboard_core::protocol::{Disconnect, KeyStatus};
use wasm_bindgen::prelude::{JsValue, wasm_bindgen};

use crate::{
    DeviceCore,
    convert::{self, new_object},
};

#[wasm_bindgen(typescript_custom_section)]
const TYPES: &str = r#"
/** The answer to a login token. Times are by the clock of the gateway. Errors may be empty. */
export type LoginAnswer = { tokenExpiresAt: number } & (
  | { kind: "welcome"; keepaliveMs: number; serverTime: number; pushTokenError: string }
  | { kind: "renewed"; error: string }
);
"#;

/// Methods for the gateway connection. `now_ms` is the time since the page was loaded.
#[wasm_bindgen]
impl DeviceCore {
    /// Encodes `Hello`, the first frame of a connection. An empty `push_token` removes the stored
    /// one.
    #[must_use]
    pub fn hello(&self, token: String, push_token: Option<String>) -> Vec<u8> {
        encode(Frame::Hello(Hello {
            user: self.messenger.user().to_vec().into(),
            device: self.messenger.device().into(),
            token,
            forget_push_token: push_token.as_deref() == Some(""),
            push_token: push_token.unwrap_or_default(),
            accepts_signals: true,
            accepts_direct_receipts: true,
            ..Hello::default()
        }))
    }

    /// Handles a frame of the gateway. Returns the settings of the connection after `Welcome` and
    /// `Renewed`. Throws a `ConnectionEnd` if the gateway ends the connection.
    #[wasm_bindgen(js_name = receiveFrame, unchecked_return_type = "LoginAnswer | undefined")]
    pub fn receive_frame(&mut self, frame: &[u8], now_ms: f64) -> Result<JsValue, JsValue> {
        let end = |end: &Disconnect| convert::disconnect_to_js(end);
        let frame = ServerFrame::decode(frame)
            .map_err(|error| end(&Disconnect::temporary(format!("not a frame: {error}"))))?;
        match frame.frame {
            Some(server_frame::Frame::Welcome(welcome)) => {
                self.protocol.set_key_status(KeyStatus {
                    one_time_keys: welcome.one_time_keys,
                    device_list_version: welcome.device_list_version,
                });
                let (epoch, backlog) = (welcome.epoch, welcome.backlog);
                self.protocol.start_connection(epoch, backlog, welcome.server_time_ms);
                if welcome.accepts_signals {
                    self.protocol.enable_signals();
                }
                Ok(new_object(&[
                    ("kind", "welcome".into()),
                    ("serverTime", (welcome.server_time_ms as f64).into()),
                    ("pushTokenError", welcome.push_token_error.into()),
                    ("keepaliveMs", welcome.keepalive_ms.into()),
                    ("tokenExpiresAt", (welcome.token_expires_at_ms as f64).into()),
                ]))
            }
            Some(server_frame::Frame::Renewed(renewed)) => Ok(new_object(&[
                ("kind", "renewed".into()),
                ("error", renewed.error.map(|error| error.message).unwrap_or_default().into()),
                ("tokenExpiresAt", (renewed.token_expires_at_ms as f64).into()),
            ])),
            _ => {
                let received = self.protocol.receive_frame(frame, ms_to_duration(now_ms));
                received.map_err(|disconnect| end(&disconnect))?;
                Ok(JsValue::UNDEFINED)
            }
        }
    }

    /// Handles the end of the connection.
    pub fn disconnected(&mut self, reason: &str) {
        self.protocol.end_connection(&Disconnect::temporary(reason));
    }

    /// The next frame to send, if there is one.
    #[wasm_bindgen(js_name = nextFrame)]
    pub fn next_frame(&mut self, now_ms: f64) -> Option<Vec<u8>> {
        self.protocol.next_frame(ms_to_duration(now_ms)).map(|frame| frame.encode_to_vec())
    }

    /// When to call [`Self::next_frame`] again if nothing else happens.
    #[wasm_bindgen(js_name = wakeAt)]
    #[must_use]
    pub fn wake_at(&self) -> Option<f64> {
        self.protocol.wake_at().map(|time| time.as_secs_f64() * 1000.0)
    }

    /// Encodes a `Ping` frame, which keeps the connection alive.
    #[must_use]
    pub fn ping() -> Vec<u8> {
        encode(Frame::Ping(Ping::default()))
    }

    /// Encodes the frame that replaces the login token of the connection.
    #[must_use]
    pub fn renew(token: String) -> Vec<u8> {
        encode(Frame::Renew(Renew { token }))
    }

    /// Encodes `Goodbye`, the last frame of a connection.
    #[must_use]
    pub fn goodbye() -> Vec<u8> {
        encode(Frame::Goodbye(Goodbye {}))
    }
}

fn encode(frame: Frame) -> Vec<u8> {
    ClientFrame { frame: Some(frame) }.encode_to_vec()
}

fn ms_to_duration(now_ms: f64) -> Duration {
    Duration::try_from_secs_f64(now_ms / 1000.0).unwrap_or_default()
}
