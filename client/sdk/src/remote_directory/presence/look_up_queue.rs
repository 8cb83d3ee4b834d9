//! The watched users that have to be located. Does no I/O.
//!
//! A user has at most one look-up in flight, so an older answer never replaces a newer one.

use std::collections::{BTreeMap, HashMap, VecDeque, hash_map::Entry};

use bytes::Bytes;
use tokio::time::Instant;

use crate::lane::Lane;

/// Look-ups in flight for the watches of the directory, in each lane.
const WATCH_LOOK_UPS_IN_FLIGHT_MAX: usize = 4_096;

/// One attempt to locate a user.
pub(super) struct LookUpJob {
    pub(super) user: Bytes,
    /// Later subscriptions need a look-up that begins after them.
    pub(super) last_subscription: u64,
    /// The start of the first attempt, if the earlier ones have failed.
    pub(super) started_at: Instant,
    lane: Lane,
}

struct PendingLookUp {
    /// False from the start of an attempt until the user changes again.
    is_needed: bool,
    started_at: Option<Instant>,
}

#[derive(Default)]
struct LaneLookUps {
    waiting: VecDeque<Bytes>,
    in_flight: usize,
}

impl LaneLookUps {
    fn has_job(&self) -> bool {
        !self.waiting.is_empty() && self.in_flight < WATCH_LOOK_UPS_IN_FLIGHT_MAX
    }
}

/// Each pending user is in one place: waiting, in flight or paused. So the watched users bound it.
#[derive(Default)]
pub(super) struct LookUpQueue {
    pending: HashMap<Bytes, PendingLookUp>,
    lanes: BTreeMap<Lane, LaneLookUps>,
    /// Failed look-ups wait here, so that a shard without a leader delays no other.
    paused: Vec<(Bytes, Lane)>,
}

impl LookUpQueue {
    pub(super) fn push(&mut self, user: &Bytes, lane: Lane) {
        match self.pending.entry(user.clone()) {
            Entry::Occupied(pending) => pending.into_mut().is_needed = true,
            Entry::Vacant(place) => {
                place.insert(PendingLookUp { is_needed: true, started_at: None });
                self.lanes.entry(lane).or_default().waiting.push_back(user.clone());
            }
        }
    }

    pub(super) fn has_job(&self) -> bool {
        self.lanes.values().any(LaneLookUps::has_job)
    }

    /// Starts as many look-ups as may be in flight. Drops the users that are no longer watched.
    pub(super) fn start_jobs(
        &mut self,
        last_subscription: u64,
        is_watched: impl Fn(&Bytes) -> bool,
    ) -> Vec<LookUpJob> {
        let mut jobs = Vec::new();
        for (lane, look_ups) in &mut self.lanes {
            while look_ups.has_job()
                && let Some(user) = look_ups.waiting.pop_front()
            {
                if !is_watched(&user) {
                    self.pending.remove(&user);
                } else if let Some(pending) = self.pending.get_mut(&user) {
                    pending.is_needed = false;
                    look_ups.in_flight += 1;
                    let started_at = pending.started_at.take().unwrap_or_else(Instant::now);
                    jobs.push(LookUpJob { user, last_subscription, started_at, lane: *lane });
                }
            }
        }
        jobs
    }

    /// Queues the user again if it has changed during the look-up.
    pub(super) fn finish(&mut self, job: &LookUpJob) {
        self.lanes.entry(job.lane).or_default().in_flight -= 1;
        if self.pending.remove(&job.user).is_some_and(|pending| pending.is_needed) {
            self.push(&job.user, job.lane);
        }
    }

    /// Repeats the look-up after [`Self::resume_paused`]. `None` counts its time anew.
    pub(super) fn pause(&mut self, job: &LookUpJob, started_at: Option<Instant>) {
        self.lanes.entry(job.lane).or_default().in_flight -= 1;
        self.pending.insert(job.user.clone(), PendingLookUp { is_needed: true, started_at });
        self.paused.push((job.user.clone(), job.lane));
    }

    /// Queues each pending user again. No look-up may be in flight.
    pub(super) fn repeat_all(&mut self, lane_of: impl Fn(&Bytes) -> Lane) {
        for user in std::mem::take(self).pending.keys() {
            self.push(user, lane_of(user));
        }
    }

    pub(super) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    pub(super) fn resume_paused(&mut self) {
        for (user, lane) in std::mem::take(&mut self.paused) {
            self.lanes.entry(lane).or_default().waiting.push_back(user);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start_jobs(queue: &mut LookUpQueue) -> Vec<LookUpJob> {
        queue.start_jobs(0, |_| true)
    }

    #[test]
    fn a_change_during_a_look_up_causes_one_more_after_it() {
        let mut queue = LookUpQueue::default();
        let bob = Bytes::from("bob");
        queue.push(&bob, Lane::HOME);
        queue.push(&bob, Lane::HOME);
        let first = start_jobs(&mut queue);
        assert_eq!(first.len(), 1);
        queue.push(&bob, Lane::HOME);
        assert!(!queue.has_job());
        queue.finish(&first[0]);
        let second = start_jobs(&mut queue);
        queue.finish(&second[0]);
        assert!(!queue.has_job() && queue.pending.is_empty());
    }

    #[test]
    fn neither_a_full_lane_nor_a_failing_user_delays_others() {
        let mut queue = LookUpQueue::default();
        for number in 0..=WATCH_LOOK_UPS_IN_FLIGHT_MAX {
            queue.push(&number.to_string().into(), Lane::other(0));
        }
        let jobs = start_jobs(&mut queue);
        assert_eq!(jobs.len(), WATCH_LOOK_UPS_IN_FLIGHT_MAX);
        queue.push(&"bob".into(), Lane::HOME);
        assert_eq!(start_jobs(&mut queue)[0].user, "bob");

        queue.pause(&jobs[0], Some(jobs[0].started_at));
        let next = start_jobs(&mut queue);
        assert_eq!(next[0].user, WATCH_LOOK_UPS_IN_FLIGHT_MAX.to_string());
        queue.finish(&next[0]);
        assert!(!queue.has_job());
        queue.resume_paused();
        let repeated = start_jobs(&mut queue).remove(0);
        assert_eq!((&repeated.user, repeated.started_at), (&jobs[0].user, jobs[0].started_at));
    }
}
