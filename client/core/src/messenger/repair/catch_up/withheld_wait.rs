//! Limits how long withheld messages wait for the device to catch up.
//!
//! The wait needs no connection. Its start is stored, so it continues after a restart, and all
//! processes of a device agree on its end. It runs by the device's clock, because a process knows
//! the servers' time only after a login.

use super::CatchUp;
use crate::{limits::WITHHELD_WAIT_MS, messenger::io::MessengerIo};

impl CatchUp {
    pub(crate) fn start_withheld_wait(&mut self, io: &mut MessengerIo) {
        self.set_withheld_since(io.now_ms(), io);
    }

    pub(crate) fn end_withheld_wait(&mut self, io: &mut MessengerIo) {
        self.set_withheld_since(0, io);
    }

    fn set_withheld_since(&mut self, since_ms: u64, io: &mut MessengerIo) {
        if self.memory.withheld_since_ms != since_ms {
            self.memory.withheld_since_ms = since_ms;
            self.store(io);
        }
    }

    /// How much of the wait is left when the device's clock shows `now_ms`.
    pub(crate) fn withheld_wait_ms(&self, now_ms: u64) -> u64 {
        let since_ms = self.memory.withheld_since_ms;
        // A start in the future means that the clock was set back.
        if since_ms == 0 || since_ms > now_ms {
            return 0;
        }
        WITHHELD_WAIT_MS.saturating_sub(now_ms - since_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encryption::StoredRecord, messenger::repair::catch_up::RECORD_NAME};

    fn load(value: &[u8]) -> CatchUp {
        let record = StoredRecord { name: RECORD_NAME.to_owned(), value: value.to_vec() };
        let mut catch_up = CatchUp::default();
        catch_up.add_record(&record).unwrap();
        catch_up
    }

    #[test]
    fn messages_that_release_0_5_has_withheld_wait_no_longer() {
        let awaits_device_2 = [90, 8, 2, 0, 0, 0, 0, 0, 0, 0, 96, 100];
        assert_eq!(load(&awaits_device_2).withheld_wait_ms(50), 0);
    }

    #[test]
    fn the_stored_form_is_stable() {
        let since_100_ms = [104, 100];
        assert_eq!(load(&since_100_ms).withheld_wait_ms(1_100), WITHHELD_WAIT_MS - 1_000);
    }
}
