//! Keeps the reports of one replica until a chat process has confirmed them. Does no I/O.

use std::{collections::VecDeque, time::Duration};

use switchboard_api::v1::ReportedEntriesResponse;
use tokio::time::Instant;

struct QueuedReport<T> {
    /// Counts the reports of this queue.
    number: u64,
    /// The entry that has caused the report.
    index: u64,
    due_at: Instant,
    report: T,
}

pub(super) struct ReportQueue<T> {
    reports: VecDeque<QueuedReport<T>>,
    len_max: usize,
    next_number: u64,
    /// This queue has had the reports of all entries after this one.
    follows_after: u64,
    last_index: u64,
    /// When a chat process last confirmed reports.
    confirmed_at: Option<Instant>,
}

impl<T: Clone> ReportQueue<T> {
    pub(super) fn new(follows_after: u64, len_max: usize) -> Self {
        let reports = VecDeque::new();
        Self {
            reports,
            len_max,
            next_number: 0,
            follows_after,
            last_index: follows_after,
            confirmed_at: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.reports.len()
    }

    pub(super) fn next_due_at(&self) -> Option<Instant> {
        self.reports.front().map(|queued| queued.due_at)
    }

    /// How long reports have been due without any confirmation.
    pub(super) fn measure_stall(&self, now: Instant) -> Duration {
        let since = self
            .next_due_at()
            .map_or(now, |due_at| due_at.max(self.confirmed_at.unwrap_or(due_at)));
        now.saturating_duration_since(since)
    }

    /// Records that the reports up to an entry may be missing.
    pub(super) fn skip_to(&mut self, index: u64) {
        self.follows_after = self.follows_after.max(index);
        self.pass_entry(index);
    }

    /// Records an entry without reports.
    pub(super) fn pass_entry(&mut self, index: u64) {
        self.last_index = self.last_index.max(index);
    }

    /// Returns how many of the oldest reports were dropped to make room.
    pub(super) fn add_entry(&mut self, index: u64, due_at: Instant, reports: Vec<T>) -> usize {
        self.pass_entry(index);
        let mut dropped = 0;
        for report in reports {
            if self.reports.len() == self.len_max {
                self.reports.pop_front();
                dropped += 1;
            }
            let number = self.next_number;
            self.reports.push_back(QueuedReport { number, index, due_at, report });
            self.next_number += 1;
        }
        dropped
    }

    /// The oldest due reports of the entries up to an index, and the number for
    /// [`Self::confirm_before`].
    pub(super) fn next_batch(
        &self,
        up_to_index: u64,
        now: Instant,
        count_max: usize,
    ) -> Option<(Vec<T>, u64)> {
        let due = self.reports.iter().take_while(|it| it.index <= up_to_index && it.due_at <= now);
        let batch = Vec::from_iter(due.take(count_max));
        let end = batch.last()?.number + 1;
        Some((batch.into_iter().map(|queued| queued.report.clone()).collect(), end))
    }

    pub(super) fn confirm_before(&mut self, number: u64, now: Instant) {
        self.confirmed_at = Some(now);
        while self.reports.pop_front_if(|queued| queued.number < number).is_some() {}
    }

    pub(super) fn progress(&self) -> ReportedEntriesResponse {
        let reported_up_to = self.reports.front().map_or(self.last_index, |it| it.index - 1);
        ReportedEntriesResponse { follows_after: self.follows_after, reported_up_to }
    }

    pub(super) fn forget_reported(&mut self, leader: &ReportedEntriesResponse) {
        let is_reported = |index| leader.follows_after < index && index <= leader.reported_up_to;
        self.reports.retain(|queued| !is_reported(queued.index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(queue: &ReportQueue<u64>, now: Instant) -> Vec<u64> {
        queue.next_batch(u64::MAX, now, usize::MAX).unwrap_or_default().0
    }

    #[test]
    fn a_follower_keeps_what_its_leader_has_not_reported_or_has_never_had() {
        let now = Instant::now();
        let mut follower = ReportQueue::new(0, 10);
        let mut leader = ReportQueue::new(1, 10);
        follower.add_entry(1, now, vec![1]);
        for index in 2..=3 {
            follower.add_entry(index, now, vec![index]);
            leader.add_entry(index, now, vec![index]);
        }
        let (_, end) = leader.next_batch(2, now, 10).unwrap();
        leader.confirm_before(end, now);
        follower.forget_reported(&leader.progress());
        assert_eq!(list(&follower, now), [1, 3]);
    }

    #[test]
    fn a_queue_stalls_only_while_due_reports_get_no_confirmation() {
        let start = Instant::now();
        let second = |count| start + Duration::from_secs(count);
        let mut queue = ReportQueue::new(0, 10);
        assert_eq!(queue.measure_stall(second(70)), Duration::ZERO);
        queue.add_entry(1, second(2), vec![1, 2]);
        assert_eq!(queue.measure_stall(second(70)), Duration::from_secs(68));
        queue.confirm_before(1, second(69));
        assert_eq!(queue.measure_stall(second(70)), Duration::from_secs(1));
    }

    #[test]
    fn a_report_waits_until_it_is_due_and_a_full_queue_drops_the_oldest() {
        let now = Instant::now();
        let later = now + Duration::from_secs(2);
        let mut queue = ReportQueue::new(0, 3);
        assert_eq!(queue.add_entry(1, now, vec![1, 2]), 0);
        assert_eq!(queue.add_entry(2, later, vec![3, 4]), 1);
        assert_eq!(list(&queue, now), [2]);
        assert_eq!(list(&queue, later), [2, 3, 4]);
    }
}
