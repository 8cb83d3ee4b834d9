//! A hash over all events of a run, in order. Two runs are identical if their hashes are equal.

use std::fmt::Write;

/// An FNV-1a hash over the description of each event.
#[derive(Clone, Debug)]
pub struct EventTrace {
    hash: u64,
    pub events: u64,
}

impl Default for EventTrace {
    fn default() -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, events: 0 }
    }
}

impl EventTrace {
    pub fn add(&mut self, event: std::fmt::Arguments<'_>) {
        self.events += 1;
        // Writing to a hash cannot fail.
        let _ = self.write_fmt(event);
    }

    pub fn hash(&self) -> u64 {
        self.hash
    }
}

impl Write for EventTrace {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for byte in text.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        Ok(())
    }
}
