//! Typing and presence.

use wasm_bindgen::prelude::{JsError, wasm_bindgen};

use crate::{DeviceCore, convert::user_from_text, device_core::unix_ms, input::Input};

#[wasm_bindgen]
impl DeviceCore {
    /// Tells a user whether this device's user is typing. Call it within a transaction.
    #[wasm_bindgen(js_name = setTyping)]
    pub fn set_typing(&mut self, to: &str, is_typing: bool) {
        let output = self.messenger.set_typing(&user_from_text(to), is_typing, unix_ms());
        self.collect(output);
    }

    /// Switches presence on or off. Call it within a transaction.
    #[wasm_bindgen(js_name = allowPresence)]
    pub fn allow_presence(&mut self, is_allowed: bool) {
        let output = self.messenger.allow_presence(is_allowed, unix_ms());
        self.collect(output);
    }

    /// Replaces the users whose presence is watched. Call it within a transaction.
    #[wasm_bindgen(js_name = watchPresence)]
    pub fn watch_presence(&mut self, users: Vec<String>) -> Result<(), JsError> {
        let users = users.iter().map(|user| user_from_text(user)).collect();
        let output = self.messenger.watch_presence(users, unix_ms())?;
        self.collect(output);
        Ok(())
    }

    /// The last value of [`Self::allow_presence`].
    #[wasm_bindgen(js_name = isPresenceAllowed)]
    #[must_use]
    pub fn is_presence_allowed(&self) -> bool {
        self.messenger.is_presence_allowed()
    }

    /// Whether `user` is typing, according to the last `typing` event.
    #[wasm_bindgen(js_name = isTyping)]
    #[must_use]
    pub fn is_typing(&self, user: &str) -> bool {
        self.messenger.is_typing(&user_from_text(user))
    }

    /// Whether `user` is present, according to the last `presence` event.
    #[wasm_bindgen(js_name = isPresent)]
    #[must_use]
    pub fn is_present(&self, user: &str) -> bool {
        self.messenger.is_present(&user_from_text(user))
    }

    /// When to call [`Self::poll_signals`], in Unix milliseconds. Each transaction can change it.
    #[wasm_bindgen(js_name = signalsWakeAt)]
    #[must_use]
    pub fn signals_wake_at(&self) -> Option<f64> {
        self.messenger.signals_wake_at_ms().map(|time| time as f64)
    }

    /// Lets the next transaction repeat and expire signals.
    #[wasm_bindgen(js_name = pollSignals)]
    pub fn poll_signals(&mut self) {
        self.queued.push(Input::SignalsDue);
    }
}
