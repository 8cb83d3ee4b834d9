//! Learns the schedule of a cluster's backups from its events, and says when one is overdue.

use std::time::Duration;

use switchboard_api::v1::ClusterEvent;
use switchboard_node::{EventKind, NewEvent};
use switchboard_service::format_date;

/// A backup is overdue after one and a half of the usual gaps, and this time.
const BACKUP_DELAY_MAX: Duration = Duration::from_secs(60 * 60);
/// The usual gap between backups is learned from this many, which cover two weekends of a daily job.
const BACKUP_GAPS_MAX: usize = 14;
/// The gaps count once the backups span this time.
const BACKUP_SCHEDULE_AGE_MIN: Duration = Duration::from_secs(23 * 60 * 60);
/// The gap that is assumed while the backups span less than [`BACKUP_SCHEDULE_AGE_MIN`].
const BACKUP_GAP_UNKNOWN: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Stored events have this text, so it must not change.
const SCHEDULED_TEXT: &str = "a scheduled backup is complete";

pub(crate) fn backup_event(is_scheduled: bool) -> NewEvent {
    EventKind::Backup.event(if is_scheduled { SCHEDULED_TEXT } else { "a backup is complete" })
}

/// The text of the alarm `backup`. `backups` are the events of that kind, the newest first.
pub(super) fn explain_overdue_backup(backups: &[ClusterEvent], now_ms: u64) -> Option<String> {
    let scheduled = Vec::from_iter(backups.iter().filter(|event| event.text == SCHEDULED_TEXT));
    let gap = find_usual_gap(&scheduled)?;
    let last_ms = backups.first()?.at_ms;
    let age = time_between(last_ms, now_ms);
    if age <= gap + gap / 2 + BACKUP_DELAY_MAX {
        return None;
    }
    let date = format_date((last_ms / 1_000).cast_signed());
    Some(format!(
        "the scheduled backup is overdue, and the last backup is from {date}: check the log of the \
         job that runs `switchboard backup create --keep`"
    ))
}

/// Returns `None` if no backup was scheduled.
fn find_usual_gap(scheduled: &[&ClusterEvent]) -> Option<Duration> {
    // An operator tries a new job several times in a row.
    if time_between(scheduled.last()?.first_at_ms, scheduled.first()?.at_ms)
        < BACKUP_SCHEDULE_AGE_MIN
    {
        return Some(BACKUP_GAP_UNKNOWN);
    }
    // Repeats within an hour are one event, so the gaps within an event count as none.
    let measure = |pair: &[&ClusterEvent]| time_between(pair[1].at_ms, pair[0].first_at_ms);
    let mut gaps = Vec::from_iter(scheduled.windows(2).take(BACKUP_GAPS_MAX).map(measure));
    gaps.sort_unstable();
    // A single long gap was an outage of the job. Several are a part of its schedule, like weekends.
    if gaps.len() > BACKUP_GAPS_MAX / 2 {
        gaps.pop();
    }
    Some(gaps.pop().unwrap_or_default())
}

fn time_between(earlier_ms: u64, later_ms: u64) -> Duration {
    Duration::from_millis(later_ms.saturating_sub(earlier_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    fn backup_at(hour: u64, is_scheduled: bool) -> ClusterEvent {
        let at_ms = hour * HOUR_MS;
        let text = backup_event(is_scheduled).text;
        ClusterEvent { text, first_at_ms: at_ms, at_ms, ..Default::default() }
    }

    /// How many hours after the last backup the alarm begins. `backups` has the oldest first.
    fn hours_until_alarm(backups: impl IntoIterator<Item = ClusterEvent>) -> Option<u64> {
        let mut backups = Vec::from_iter(backups);
        backups.reverse();
        let last_ms = backups.first().map_or(0, |event| event.at_ms);
        (0..2_000)
            .find(|hours| explain_overdue_backup(&backups, last_ms + hours * HOUR_MS).is_some())
    }

    fn on_days(days: impl IntoIterator<Item = u64>) -> Vec<ClusterEvent> {
        days.into_iter().map(|day| backup_at(24 * day, true)).collect()
    }

    #[test]
    fn backups_by_hand_are_never_overdue() {
        assert_eq!(hours_until_alarm([]), None);
        assert_eq!(hours_until_alarm([0, 24, 48].map(|hour| backup_at(hour, false))), None);
    }

    #[test]
    fn the_alarm_follows_the_schedule() {
        assert_eq!(hours_until_alarm(on_days(0..3)), Some(38));
        assert_eq!(hours_until_alarm(on_days([0, 7, 14])), Some(254));
        let workdays = on_days((0..26).filter(|day| day % 7 < 5));
        assert_eq!(hours_until_alarm(workdays), Some(110));
        let every_few_minutes = ClusterEvent { first_at_ms: 0, ..backup_at(30, true) };
        assert_eq!(hours_until_alarm([every_few_minutes]), Some(2));
    }

    #[test]
    fn trials_of_a_new_job_and_an_outage_are_no_schedule() {
        assert_eq!(hours_until_alarm([0, 2, 4].map(|hour| backup_at(hour, true))), Some(254));
        assert_eq!(hours_until_alarm(on_days((0..10).chain([70]))), Some(38));
    }

    #[test]
    fn a_backup_by_hand_puts_the_alarm_off_only_once() {
        let backups = on_days(0..3).into_iter().chain([backup_at(1_000, false)]);
        assert_eq!(hours_until_alarm(backups), Some(38));
    }
}
