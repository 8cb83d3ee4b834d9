//! Read receipts to send. They are repeated until a gateway accepts them.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::device::v1::Read;

use super::retry::ProbeBackoff;
use crate::limits::{ANSWER_TIMEOUT, READ_FRAMES_IN_FLIGHT_MAX, READ_IDS_MAX};

/// Ids of messages from one user, which are sent in one frame.
#[derive(Debug, Default)]
struct ReadBatch {
    from_user: Bytes,
    ids: Vec<[u8; 16]>,
    /// While the user is unreachable: when the batch is sent again.
    probe_at: Duration,
    backoff: ProbeBackoff,
}

impl ReadBatch {
    fn to_frame(&self) -> Read {
        let message_ids =
            self.ids.iter().take(READ_IDS_MAX).map(|id| Bytes::copy_from_slice(id)).collect();
        Read { to_user: self.from_user.clone(), message_ids }
    }
}

/// The read receipts that no gateway has accepted.
#[derive(Debug, Default)]
pub(super) struct ReadReceipts {
    /// Batches to send on this connection.
    waiting: VecDeque<ReadBatch>,
    /// Batches that were sent but not accepted completely.
    in_flight: VecDeque<ReadBatch>,
    /// One batch of any size for each unreachable user. They do not count as in flight.
    unreachable: VecDeque<ReadBatch>,
    /// The ids of all batches, each with the sender of the message.
    pending: HashMap<[u8; 16], Bytes>,
    /// The time at which the batches in flight are sent again.
    overdue_at: Option<Duration>,
    /// Whether a gateway has asked for a pause, which ends at `overdue_at`.
    is_paused: bool,
}

impl ReadReceipts {
    /// Adds message ids, except those that are pending already.
    pub(super) fn push(&mut self, from_user: &Bytes, ids: Vec<[u8; 16]>) {
        for id in ids {
            if self.pending.insert(id, from_user.clone()).is_some() {
                continue;
            }
            match self.waiting.back_mut() {
                Some(batch) if batch.from_user == from_user && batch.ids.len() < READ_IDS_MAX => {
                    batch.ids.push(id);
                }
                _ => self.waiting.push_back(ReadBatch {
                    from_user: from_user.clone(),
                    ids: vec![id],
                    ..<_>::default()
                }),
            }
        }
    }

    /// Returns the number of pending ids.
    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Marks all pending receipts to be sent again on a new connection.
    pub(super) fn restart(&mut self) {
        self.unreachable.iter_mut().for_each(|batch| batch.probe_at = Duration::ZERO);
        self.repeat_in_flight();
    }

    fn repeat_in_flight(&mut self) {
        while let Some(batch) = self.in_flight.pop_back() {
            self.waiting.push_front(batch);
        }
        self.overdue_at = None;
        self.is_paused = false;
    }

    /// Lets other receipts pass those for the sender of the message `id`.
    pub(super) fn mark_unreachable(&mut self, id: &[u8]) {
        let position = self.in_flight.iter().position(|it| it.ids.iter().any(|it| it == id));
        if let Some(batch) = position.and_then(|at| self.in_flight.swap_remove_back(at))
            && let Some(batch) = self.join_unreachable(batch)
        {
            self.unreachable.push_back(batch);
        }
    }

    /// Returns the batch unless its user is unreachable.
    fn join_unreachable(&mut self, batch: ReadBatch) -> Option<ReadBatch> {
        let known = self.unreachable.iter_mut().find(|it| it.from_user == batch.from_user);
        let Some(known) = known else { return Some(batch) };
        known.ids.extend_from_slice(&batch.ids);
        None
    }

    /// Pauses if `id` is that of a pending receipt. For an unreachable user, only its batch pauses.
    pub(super) fn postpone(&mut self, id: &[u8], now: Duration, pause: Duration) {
        let Some(user) = <[u8; 16]>::try_from(id).ok().and_then(|id| self.pending.get(&id)) else {
            return;
        };
        let probes = self.unreachable.len();
        match self.unreachable.iter_mut().find(|it| it.from_user == user) {
            Some(batch) => batch.probe_at = now + batch.backoff.next_pause(pause, probes),
            None => {
                self.overdue_at = Some(now + pause);
                self.is_paused = true;
            }
        }
    }

    /// Returns the next frame to send, if one may be sent now.
    pub(super) fn next_to_send(&mut self, now: Duration) -> Option<Read> {
        if let Some(batch) = self.unreachable.iter_mut().find(|it| it.probe_at <= now) {
            batch.probe_at = now + ANSWER_TIMEOUT;
            return Some(batch.to_frame());
        }
        if self.is_paused || self.in_flight.len() >= READ_FRAMES_IN_FLIGHT_MAX {
            return None;
        }
        let batch = loop {
            let next = self.waiting.pop_front()?;
            if let Some(batch) = self.join_unreachable(next) {
                break batch;
            }
        };
        let read = batch.to_frame();
        self.in_flight.push_back(batch);
        self.overdue_at.get_or_insert(now + ANSWER_TIMEOUT);
        Some(read)
    }

    /// The next frames that were not sent on this connection.
    pub(super) fn unsent(&self) -> impl Iterator<Item = Read> {
        self.waiting.iter().take(READ_FRAMES_IN_FLIGHT_MAX).map(ReadBatch::to_frame)
    }

    /// Removes accepted ids. Returns the ids that were pending.
    pub(super) fn accept(&mut self, ids: &[Bytes], now: Duration) -> Vec<[u8; 16]> {
        let accepted: Vec<[u8; 16]> = ids
            .iter()
            .filter_map(|id| <[u8; 16]>::try_from(id.as_ref()).ok())
            .filter(|id| self.pending.remove(id).is_some())
            .collect();
        for queue in [&mut self.in_flight, &mut self.unreachable, &mut self.waiting] {
            queue.retain_mut(|batch| {
                // A gateway accepts whole frames.
                if batch.ids.first().is_some_and(|id| !self.pending.contains_key(id)) {
                    batch.ids.retain(|id| self.pending.contains_key(id));
                    batch.probe_at = now;
                }
                !batch.ids.is_empty()
            });
        }
        if !self.is_paused {
            self.overdue_at = (!self.in_flight.is_empty()).then(|| now + ANSWER_TIMEOUT);
        }
        accepted
    }

    /// Marks all pending receipts to be sent again if an answer is overdue.
    pub(super) fn restart_if_overdue(&mut self, now: Duration) {
        if self.overdue_at.is_some_and(|at| at <= now) {
            self.repeat_in_flight();
        }
    }

    /// Returns when an answer is overdue, or a probe is due.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        let probes = self.unreachable.iter().map(|batch| batch.probe_at).filter(|at| !at.is_zero());
        probes.chain(self.overdue_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(range: std::ops::Range<u16>) -> Vec<[u8; 16]> {
        range.map(|n| u128::from(n).to_be_bytes()).collect()
    }

    fn sent_ids(reads: &mut ReadReceipts, now: Duration) -> Vec<usize> {
        std::iter::from_fn(|| reads.next_to_send(now).map(|read| read.message_ids.len())).collect()
    }

    fn as_bytes(ids: &[[u8; 16]]) -> Vec<Bytes> {
        ids.iter().map(|id| Bytes::copy_from_slice(id)).collect()
    }

    #[test]
    fn receipts_are_sent_in_batches_until_they_are_accepted() {
        let now = Duration::from_secs(1);
        let mut reads = ReadReceipts::default();
        let bob = Bytes::from_static(b"bob");
        reads.push(&bob, ids(0..300));
        reads.push(&bob, ids(0..300));
        assert_eq!(reads.len(), 300);
        assert_eq!(sent_ids(&mut reads, now), [256, 44]);
        assert_eq!(reads.accept(&as_bytes(&ids(0..256)), now).len(), 256);
        reads.restart();
        assert_eq!(sent_ids(&mut reads, now), [44]);
        assert_eq!(sent_ids(&mut reads, now + ANSWER_TIMEOUT), [] as [usize; 0]);
        reads.restart_if_overdue(now + ANSWER_TIMEOUT);
        assert_eq!(sent_ids(&mut reads, now + ANSWER_TIMEOUT), [44]);
        assert_eq!(reads.accept(&as_bytes(&ids(0..300)), now).len(), 44);
        assert_eq!(reads.len(), 0);
        assert_eq!(reads.wake_at(), None);
    }
}
