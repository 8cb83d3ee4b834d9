//! The stored data from which a device is opened.

use switchboard_core::{
    StoredRecord,
    messenger::{LocalMessage, MessageState},
};
use wasm_bindgen::prelude::wasm_bindgen;

/// The records of a device, and its unfinished messages in the order of storing.
#[wasm_bindgen]
#[derive(Debug, Default)]
pub struct StoredDevice {
    pub(crate) records: Vec<StoredRecord>,
    pub(crate) unfinished: Vec<LocalMessage>,
    pub(crate) unreported: Vec<LocalMessage>,
}

#[wasm_bindgen]
impl StoredDevice {
    /// Creates the state of a device that has stored nothing.
    #[wasm_bindgen(constructor)]
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a record.
    #[wasm_bindgen(js_name = addRecord)]
    pub fn add_record(&mut self, name: String, value: Vec<u8>) {
        self.records.push(StoredRecord { name, value });
    }

    /// Adds a message that is not finished. Returns false if it is damaged.
    #[wasm_bindgen(js_name = addMessage)]
    pub fn add_message(&mut self, content: &[u8], state: u8) -> bool {
        let state = MessageState::from_number(state);
        let message = state.and_then(|state| LocalMessage::decode(content, state));
        let Some(message) = message else { return false };
        match message.state {
            MessageState::Missing | MessageState::Unsupported | MessageState::Waiting => {
                self.unfinished.push(message);
            }
            MessageState::Shown => self.unreported.push(message),
            _ => {}
        }
        true
    }
}
