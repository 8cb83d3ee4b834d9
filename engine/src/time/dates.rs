//! The date is log time minus an offset. The offset is replicated, and corrections change it
//! (`docs/design/shard.md#time`).

use bytes::{BufMut, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError},
    limits::{CLOCK_SKEW_MS_MAX, LEAP_FOLLOWED_MS_MAX},
};

/// Number of corrections of the date that a group remembers.
const DATE_CORRECTIONS_MAX: usize = 16;

/// Sets how far log time is ahead of the date. No time passes, so no lifetime changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorrectDate {
    /// Log time minus Unix time, in milliseconds.
    pub offset_ms: i64,
}

impl CorrectDate {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_i64_le(self.offset_ms);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self { offset_ms: i64::from_le_bytes(reader.array()?) })
    }
}

/// Converts between the log time of a group and Unix time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Calendar {
    /// The log time and the new offset of each correction, oldest first.
    corrections: Vec<(u64, i64)>,
    /// True from a move to another cell until the next correction. The date is then that of the
    /// previous cell's clocks.
    pub(crate) is_foreign: bool,
}

impl Calendar {
    /// Log time minus Unix time. 0 if the date was never corrected.
    #[must_use]
    pub fn offset_ms(&self) -> i64 {
        self.corrections.last().map_or(0, |it| it.1)
    }

    /// The Unix time of a present or future log time.
    #[must_use]
    pub fn to_unix_ms(&self, log_time_ms: u64) -> u64 {
        subtract_offset(log_time_ms, self.offset_ms())
    }

    /// The log time of a Unix time.
    #[must_use]
    pub fn to_log_time_ms(&self, unix_ms: u64) -> u64 {
        unix_ms.saturating_add_signed(self.offset_ms())
    }

    /// The date that the group had at an earlier log time. Later corrections do not change it.
    pub(crate) fn recorded_unix_ms(&self, log_time_ms: u64) -> u64 {
        let in_force = self.corrections.iter().rfind(|it| it.0 <= log_time_ms);
        subtract_offset(log_time_ms, in_force.map_or(0, |it| it.1))
    }

    /// Converts the log times at which a message was enqueued and expires.
    pub(crate) fn convert_message(&self, enqueued_at_ms: &mut u64, expires_at_ms: &mut u64) {
        *enqueued_at_ms = self.recorded_unix_ms(*enqueued_at_ms);
        *expires_at_ms = self.to_unix_ms(*expires_at_ms);
    }

    /// Whether the Unix time `unix_ms` may lie before the log time `event_ms`, or at it.
    ///
    /// After a correction it is unknown whether the old or the new date of the event is right, so
    /// the later one counts. But an old date that is over a week ahead would hold for too long.
    /// Then a date between the correction and `now_ms` follows the event.
    pub(crate) fn may_precede(&self, unix_ms: u64, event_ms: u64, now_ms: u64) -> bool {
        let old_ms = self.recorded_unix_ms(event_ms);
        let new_ms = self.to_unix_ms(event_ms);
        let follows_correction = self.corrections.last().is_some_and(|&(at_ms, _)| {
            let latest_ms = self.to_unix_ms(now_ms).saturating_add(CLOCK_SKEW_MS_MAX);
            self.to_unix_ms(at_ms) < unix_ms && unix_ms <= latest_ms
        });
        let was_far_ahead = old_ms.saturating_sub(new_ms) > LEAP_FOLLOWED_MS_MAX;
        unix_ms <= old_ms.max(new_ms) && !(was_far_ahead && follows_correction)
    }

    /// The date of the past event `event_ms`, for a record that later corrections must not change.
    /// It follows the rules of [`Self::may_precede`].
    pub(crate) fn final_unix_ms(&self, event_ms: u64) -> u64 {
        let old_ms = self.recorded_unix_ms(event_ms);
        let new_ms = self.to_unix_ms(event_ms);
        let was_far_ahead = old_ms.saturating_sub(new_ms) > LEAP_FOLLOWED_MS_MAX;
        match self.corrections.last() {
            Some(&(corrected_at_ms, _)) if was_far_ahead => self.to_unix_ms(corrected_at_ms),
            _ => old_ms.max(new_ms),
        }
    }

    pub(crate) fn has_corrections(&self) -> bool {
        !self.corrections.is_empty()
    }

    /// The offsets that the group has had.
    pub(crate) fn offsets_ms(&self) -> impl Iterator<Item = i64> {
        self.corrections.iter().map(|it| it.1).chain([0])
    }

    pub(crate) fn correct(&mut self, now_ms: u64, CorrectDate { offset_ms }: CorrectDate) {
        self.is_foreign = false;
        if offset_ms == self.offset_ms() {
            return;
        }
        if self.corrections.len() == DATE_CORRECTIONS_MAX {
            // The second offset takes over the period of the first.
            self.corrections[0].1 = self.corrections.remove(1).1;
        }
        self.corrections.push((now_ms, offset_ms));
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_slice(&[self.is_foreign.into(), self.corrections.len() as u8]);
        for (at_ms, offset_ms) in &self.corrections {
            out.put_u64_le(*at_ms);
            out.put_i64_le(*offset_ms);
        }
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let is_foreign = reader.bool("foreign date flag")?;
        let count = reader.u8()?;
        if usize::from(count) > DATE_CORRECTIONS_MAX {
            return Err(DecodeError::Range { what: "date corrections", at: reader.offset() });
        }
        let read = |_| Ok((reader.u64()?, CorrectDate::decode(reader)?.offset_ms));
        let corrections = (0..count).map(read).collect::<Result<_, DecodeError>>()?;
        Ok(Self { corrections, is_foreign })
    }
}

/// Keeps 0, which stands for no time, and turns no other time into 0.
pub(crate) fn subtract_offset(log_time_ms: u64, offset_ms: i64) -> u64 {
    if log_time_ms == 0 { 0 } else { log_time_ms.saturating_sub_signed(offset_ms).max(1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn the_bytes_of_a_calendar_stay() {
        let mut calendar = Calendar::default();
        calendar.correct(258, CorrectDate { offset_ms: -2 });
        let mut out = BytesMut::new();
        calendar.encode(&mut out);
        assert_eq!(out[..], [0, 1, 2, 1, 0, 0, 0, 0, 0, 0, 254, 255, 255, 255, 255, 255, 255, 255]);
        assert_eq!(Calendar::decode(&mut ByteReader::new(out.freeze())), Ok(calendar));
    }

    #[test]
    fn the_bytes_of_a_correction_stay() {
        let mut builder = crate::command::EntryBuilder::with_capacity(1, 0);
        builder.push(&crate::command::Command::CorrectDate(CorrectDate { offset_ms: -2 })).unwrap();
        assert!(builder.finish().ends_with(&[1, 0, 5, 254, 255, 255, 255, 255, 255, 255, 255]));
    }

    #[test]
    fn only_the_latest_corrections_are_kept() {
        let mut calendar = Calendar::default();
        (1..=100).for_each(|n| calendar.correct(1_000 * n, CorrectDate { offset_ms: n as i64 }));
        assert_eq!(calendar.corrections.len(), DATE_CORRECTIONS_MAX);
        let dates = [999, 1_000, 99_500].map(|ms| calendar.recorded_unix_ms(ms));
        assert_eq!(dates, [999, 915, 99_401]);
    }

    #[test]
    fn a_clock_that_is_set_back_revives_no_revoked_token() {
        // Issued at 9:20 and revoked at 9:30. At 10:00, the clock is set to 9:00.
        let mut calendar = Calendar::default();
        let issued_ms = 9 * HOUR_MS + HOUR_MS / 3;
        calendar.correct(10 * HOUR_MS, CorrectDate { offset_ms: HOUR_MS as i64 });
        let revoked_ms = 9 * HOUR_MS + HOUR_MS / 2;
        assert!(calendar.may_precede(issued_ms, revoked_ms, 11 * HOUR_MS));
        assert!(!calendar.may_precede(revoked_ms + 1, revoked_ms, 11 * HOUR_MS));
        assert_eq!(calendar.final_unix_ms(revoked_ms), revoked_ms);
    }

    #[test]
    fn a_revocation_under_a_clock_that_was_a_year_ahead_locks_no_user_out() {
        const YEAR_MS: u64 = 365 * 24 * HOUR_MS;
        let mut calendar = Calendar::default();
        let revoked_ms = YEAR_MS + 9 * HOUR_MS;
        calendar.correct(revoked_ms + HOUR_MS, CorrectDate { offset_ms: YEAR_MS as i64 });
        let is_revoked = |ms| calendar.may_precede(ms, revoked_ms, revoked_ms + 2 * HOUR_MS);
        // Issued before the revocation by a right clock and by the wrong one, and after it.
        let issued = [8 * HOUR_MS, revoked_ms - 1, 11 * HOUR_MS];
        assert_eq!(issued.map(is_revoked), [true, true, false]);
        assert_eq!(calendar.final_unix_ms(revoked_ms), 10 * HOUR_MS);
    }
}
