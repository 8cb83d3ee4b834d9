//! Sleeps, slow networks, files and wake-ups.

use switchboard_core::{
    Attachment,
    runtime::{Call, ContentCall, NewUpload},
};

use super::World;
use crate::device::DeviceIndex;

impl World {
    /// Lets a device look at its clock, as it does when it wakes up.
    pub fn wake(&mut self, index: DeviceIndex) {
        self.devices[index].transact(None, self.server.now_ms);
        self.oracle.observe(index, &mut self.devices[index]);
        self.run();
    }

    /// Lets a few seconds pass. Devices keep their connections.
    pub fn pause(&mut self, ms: u64) {
        self.server.now_ms += ms;
        self.run();
    }

    /// Connects a device, and stops its work as soon as it has stored a text.
    ///
    /// # Panics
    /// If the text does not arrive.
    pub fn connect_until_stored(&mut self, index: DeviceIndex, text: &str) {
        self.devices[index].connect(&mut self.server);
        while !self.stores(index, text) {
            assert!(self.exchange_once(index), "`{text}` does not arrive");
        }
    }

    /// Lets one device exchange a few frames and handle them. Returns whether it had work.
    pub fn exchange_once(&mut self, index: DeviceIndex) -> bool {
        let device = &mut self.devices[index];
        let has_frames = device.exchange_frames(&mut self.server);
        let has_inputs = device.transact(None, self.server.now_ms);
        self.oracle.observe(index, device);
        has_frames || has_inputs
    }

    /// Lets time pass while no frame travels. Only the timer of this device runs.
    pub fn stall(&mut self, index: DeviceIndex, ms: u64) {
        self.devices[index].run_timer(&mut self.server, ms);
        self.oracle.observe(index, &mut self.devices[index]);
    }

    /// Lets the storage of files fail with this error, or with `None` work again.
    pub fn set_storage_error(&mut self, code: Option<switchboard_api::device::v1::error::Code>) {
        self.server.storage_error = code;
    }

    /// Sets the clock of a device back.
    pub fn set_clock_back(&mut self, index: DeviceIndex, ms: u32) {
        self.devices[index].clock_ahead_ms -= i64::from(ms);
    }

    /// Lets time pass while a device sleeps. It notices only afterwards that its connection is gone.
    pub fn sleep(&mut self, index: DeviceIndex, ms: u64) {
        self.devices[index].drop_connection(&mut self.server);
        self.wait(ms);
        self.wake(index);
    }

    /// The person scrolls past the unread messages of a conversation.
    pub fn skip(&mut self, index: DeviceIndex, user: &str) {
        let messages = self.page(index, user).messages;
        let message_ids = messages.iter().map(|message| message.key.message_id).collect();
        self.call(index, Call::Skip { from_user: user.into(), message_ids });
    }

    /// Makes a call, and closes the application before anything has left.
    pub fn call_and_close(&mut self, index: DeviceIndex, call: Call) {
        self.devices[index].transact(Some(call), self.server.now_ms);
        self.oracle.observe(index, &mut self.devices[index]);
        self.restart(index);
    }

    /// Sends a file whose chunks count as uploaded. Returns the id of the message.
    pub fn send_file(&mut self, from: DeviceIndex, to: &'static str, caption: &str) -> [u8; 16] {
        let (id, begin) = self.choose_file(from, to, caption);
        self.call(from, Call::Content(id, begin));
        self.call(from, Call::Content(id, ContentCall::FinishUpload));
        id
    }

    /// Like [`Self::send_file`], with the calls of a queue whose application closes twice: during
    /// the upload, and before the message has left. It makes the call `meanwhile` while the file
    /// waits.
    pub fn queue_file(
        &mut self,
        from: DeviceIndex,
        to: &'static str,
        caption: &str,
        meanwhile: Option<ContentCall>,
    ) -> [u8; 16] {
        let (id, begin) = self.choose_file(from, to, caption);
        self.call_and_close(from, Call::Content(id, begin.clone()));
        if let Some(call) = meanwhile {
            self.change(from, call);
        }
        self.call(from, Call::Content(id, begin));
        self.call_and_close(from, Call::Content(id, ContentCall::FinishUpload));
        id
    }

    /// Returns the id of the message, and the call that begins its upload.
    fn choose_file(
        &mut self,
        from: DeviceIndex,
        to: &'static str,
        caption: &str,
    ) -> ([u8; 16], ContentCall) {
        let id = self.new_message_id();
        let mut file = Attachment::default();
        file.name = "a.txt".into();
        file.media_type = "text/plain".into();
        file.bytes = 1;
        let mut digest = [0; 32];
        digest[..16].copy_from_slice(&id);
        let upload = NewUpload {
            to_user: to.into(),
            file,
            caption: caption.into(),
            details: None,
            digest,
            timer_seconds: Some(self.settings(from, to).timer_seconds),
        };
        self.oracle.add_message(id, from, &self.devices[from], to, caption);
        (id, ContentCall::BeginUpload(upload.into()))
    }

    /// Whether the servers still have a file.
    #[must_use]
    pub fn has_file(&self, file: &Attachment) -> bool {
        !self.server.deleted_files.contains(&file.reference[32..48])
    }

    /// How many messages would have woken a device if it had slept.
    #[must_use]
    pub fn count_wake_ups(&self, index: DeviceIndex) -> usize {
        self.oracle.count_wake_ups(index)
    }
}
