//! Signals from and to the device. They bypass the conversation, so an idle connection stays
//! compacted.

use std::time::Duration;

use switchboard_api::{
    device::v1::{SendSignal, ServerFrame, Signal, error::Code, server_frame::Frame},
    v1::ItemStatus,
    validate,
};

use super::ConnectionTask;
use crate::{clock::now, connection::CloseReason, limits::SIGNAL_WRITE_QUEUE_BYTES_MAX};

impl ConnectionTask {
    /// Passes on a signal of the device. The device gets no answer, so it does not learn whether
    /// the recipient is connected. An invalid signal ends the connection.
    pub(super) fn relay_signal(&mut self, signal: &SendSignal) -> Result<(), CloseReason> {
        validate::signal(signal).map_err(|fault| {
            let code = match fault.status() {
                ItemStatus::TooLarge => Code::TooLarge,
                _ => Code::Invalid,
            };
            CloseReason::error(code, fault.to_string(), Duration::ZERO)
        })?;
        if !self.gateway().user_limits.admit_signal(self.handle().user_and_device(), now()) {
            self.gateway().metrics.signals_rate_limited.increment(1);
        } else {
            self.gateway().metrics.signals_accepted.increment(1);
            self.gateway().signals.submit(self.handle().device_ref(), signal);
        }
        Ok(())
    }

    /// Writes a signal to the device, unless the device reads too slowly.
    pub(super) fn write_signal(&mut self, signal: Signal) {
        let frame = ServerFrame { frame: Some(Frame::Signal(signal)) };
        let has_room = self.io.socket.queued_bytes() < SIGNAL_WRITE_QUEUE_BYTES_MAX;
        if has_room && self.io.socket.queue(&frame).is_ok() {
            self.gateway().metrics.signals_delivered.increment(1);
        } else {
            self.gateway().metrics.signals_dropped.increment(1);
        }
    }
}
