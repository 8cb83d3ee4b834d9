//! Decides how many chunks of files are in flight. A text waits behind them, so they must not form a
//! queue on the link.
//!
//! Only the part of a delay that grows with the load is a queue. The rest is the distance of the
//! gateway or of its storage, and more chunks in flight make up for that.

use std::time::Duration;

use crate::limits::CHUNKS_IN_FLIGHT_MAX;

/// A chunk that waits longer than this behind others halves the number of chunks in flight.
const CHUNK_QUEUE_DELAY_MAX: Duration = Duration::from_millis(250);

/// No distance explains a longer time for one chunk, so the link is slow.
const CHUNK_DISTANCE_DELAY_MAX: Duration = Duration::from_secs(2);

/// On a slow link, this many chunks travel alone before a second one is tried again.
const CHUNKS_BETWEEN_PROBES: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct ChunkWindow {
    /// How many chunks may be in flight beside the first one.
    further_chunks: usize,
    /// The shortest delay since the last chunk that was sent alone.
    base_delay: Duration,
    /// The answers that must come before the window grows again.
    answers_until_probe: u32,
}

impl ChunkWindow {
    pub(super) fn has_room(&self, in_flight: usize) -> bool {
        in_flight <= self.further_chunks
    }

    /// `was_alone`: no other chunk was in flight when this one was sent.
    pub(super) fn count_answer(&mut self, delay: Duration, was_alone: bool) {
        self.base_delay = if was_alone { delay } else { self.base_delay.min(delay) };
        if delay > self.base_delay + CHUNK_QUEUE_DELAY_MAX {
            self.further_chunks /= 2;
            if self.further_chunks == 0 && self.base_delay > CHUNK_QUEUE_DELAY_MAX {
                self.answers_until_probe = CHUNKS_BETWEEN_PROBES;
            }
        } else if self.answers_until_probe > 0 {
            self.answers_until_probe -= 1;
        } else if self.base_delay <= CHUNK_DISTANCE_DELAY_MAX
            // The first of several chunks does not show whether the others wait.
            && (!was_alone || self.further_chunks == 0)
        {
            self.further_chunks = (self.further_chunks + 1).min(CHUNKS_IN_FLIGHT_MAX - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Sends 200 chunks over a link that needs `link_ms` for each, and answers after `distance_ms`
    /// more. Returns the mean and the highest number in flight.
    fn send(window: &mut ChunkWindow, link_ms: u64, distance_ms: u64) -> (usize, usize) {
        let mut now = 0;
        let mut link_free_at = 0;
        let mut in_flight = VecDeque::new();
        let mut sum = 0;
        let mut most = 0;
        for _ in 0..200 {
            while window.has_room(in_flight.len()) {
                link_free_at = link_free_at.max(now) + link_ms;
                in_flight.push_back((now, link_free_at + distance_ms, in_flight.is_empty()));
            }
            sum += in_flight.len();
            most = most.max(in_flight.len());
            let (sent_at, answered_at, was_alone) = in_flight.pop_front().unwrap();
            now = answered_at;
            window.count_answer(Duration::from_millis(now - sent_at), was_alone);
        }
        (sum / 200, most)
    }

    #[test]
    fn a_distance_keeps_many_chunks_in_flight_and_a_slow_link_one() {
        for distance_ms in [1, 300, 1_500] {
            assert_eq!(send(&mut <_>::default(), 5, distance_ms), (15, CHUNKS_IN_FLIGHT_MAX));
        }
        assert_eq!(send(&mut <_>::default(), 900, 50), (1, 2));
        assert_eq!(send(&mut <_>::default(), 5_000, 50), (1, 1));
    }

    #[test]
    fn the_window_follows_a_change_of_the_link() {
        let mut window = ChunkWindow::default();
        send(&mut window, 1, 1);
        assert!(send(&mut window, 1, 600).0 > 12, "the storage has become distant");
        assert!(send(&mut window, 900, 50).0 <= 2, "the link has become slow");
        assert!(send(&mut window, 1, 1).0 > 12);
    }
}
