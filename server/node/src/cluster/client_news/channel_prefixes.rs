//! Describes any number of channels in a few bytes.

use bytes::Bytes;

use crate::limits::{CHANNEL_PREFIX_BYTES_MAX, CHANNEL_PREFIXES_MAX};

/// Covers every channel that was added, and others that begin like one of them.
///
/// Locks often have a channel each. When the prefixes become too many, they are shortened.
#[derive(Clone, Debug, Default)]
pub struct ChannelPrefixes {
    /// No prefix begins with another one.
    prefixes: Vec<Bytes>,
}

impl ChannelPrefixes {
    pub fn covers(&self, channel: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| channel.starts_with(prefix))
    }

    /// True if a covered channel may begin with `start`, such as the literal start of a pattern.
    pub fn overlaps(&self, start: &[u8]) -> bool {
        self.covers(start) || self.prefixes.iter().any(|prefix| prefix.starts_with(start))
    }

    pub(super) fn add_all(&mut self, channels: &[Bytes]) {
        for channel in channels {
            self.add_prefix(channel, CHANNEL_PREFIX_BYTES_MAX);
            while self.prefixes.len() > CHANNEL_PREFIXES_MAX {
                self.shorten();
            }
        }
    }

    pub(super) fn as_slice(&self) -> &[Bytes] {
        &self.prefixes
    }

    fn add_prefix(&mut self, channel: &[u8], bytes_max: usize) {
        let start = &channel[..channel.len().min(bytes_max)];
        if !self.covers(start) {
            self.prefixes.retain(|prefix| !prefix.starts_with(start));
            self.prefixes.push(Bytes::copy_from_slice(start));
        }
    }

    fn shorten(&mut self) {
        let longest = self.prefixes.iter().map(Bytes::len).max().unwrap_or(0);
        for prefix in std::mem::take(&mut self.prefixes) {
            self.add_prefix(&prefix, longest / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_channels(channels: impl Iterator<Item = String>) -> ChannelPrefixes {
        let channels = Vec::from_iter(channels.map(Bytes::from));
        let mut prefixes = ChannelPrefixes::default();
        prefixes.add_all(&channels);
        assert!(channels.iter().all(|channel| prefixes.covers(channel)));
        assert!(prefixes.as_slice().len() <= CHANNEL_PREFIXES_MAX);
        prefixes
    }

    #[test]
    fn the_channels_of_many_locks_do_not_cover_those_of_other_libraries() {
        let prefixes = add_channels((0..1_000).map(|n| format!("redisson_lock__channel:{{{n}}}")));
        assert!(!prefixes.covers(b"socket.io#/#"));
        assert!(!prefixes.overlaps(b"socket.io#"));
        for pattern_start in ["", "redisson_", "redisson_lock__channel:{7"] {
            assert!(prefixes.overlaps(pattern_start.as_bytes()), "{pattern_start}");
        }
    }

    #[test]
    fn channels_without_a_common_start_are_covered_too() {
        add_channels(('A'..='z').map(|letter| format!("{letter}-channel")));
        assert!(!ChannelPrefixes::default().overlaps(b""));
    }
}
