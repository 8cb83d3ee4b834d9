//! The work that waits for the task of one connection.

use std::{
    collections::VecDeque,
    task::{Poll, ready},
};

use switchboard_engine::internal::directory_backend::AckTiming;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    protocol::command::PipeMessage,
    window::{AckTarget, DeliveryWindow},
};

/// The sends of one connection that are in flight together.
const GROUP_SENDS_MAX: usize = 256;
/// Acks may wait if they are for at most this part of the window.
const WAITING_ACKS_DIVISOR: usize = 16;

pub(crate) struct SendLine {
    pub(crate) message: PipeMessage,
    pub(crate) memory: OwnedSemaphorePermit,
}

pub(crate) enum QueuedAck {
    Removal {
        target: AckTarget,
        request: Option<u64>,
    },
    /// Removes nothing. Its answer still waits for the earlier removals, which may include its message.
    Surplus {
        request: u64,
        _memory: OwnedSemaphorePermit,
    },
}

impl QueuedAck {
    pub(crate) fn target(&self) -> Option<AckTarget> {
        match self {
            Self::Removal { target, .. } => Some(*target),
            Self::Surplus { .. } => None,
        }
    }

    pub(crate) fn request(&self) -> Option<u64> {
        match self {
            Self::Removal { request, .. } => *request,
            Self::Surplus { request, .. } => Some(*request),
        }
    }
}

/// What has to happen after an `ack` line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AckFollowUp {
    WakeTask,
    /// The ack is the first that waits, until [`ConnectionQueues::make_acks_due`].
    StartDelay,
    Nothing,
}

/// An empty queue keeps no buffer, because most connections are idle.
#[derive(Default)]
pub(crate) struct ConnectionQueues {
    /// Bounded by the memory of all unfinished lines.
    sends: VecDeque<SendLine>,
    handed_out: DeliveryWindow,
    /// At most three windows of removals: fetches pause at one, while two more may be handed out or
    /// discarded. The memory of all unfinished lines bounds the surplus ones.
    acks: Vec<QueuedAck>,
    are_acks_due: bool,
    /// True if a message was acknowledged since [`Self::take_progress`].
    has_progress: bool,
    /// The acks of a tab are not delayed: another worker may resume it, and must not repeat their messages.
    is_tab: bool,
    /// True after `close`. Earlier lines are still served, and later ones are ignored.
    is_closing: bool,
}

impl ConnectionQueues {
    pub(crate) fn mark_as_tab(&mut self) {
        self.is_tab = true;
    }

    pub(crate) fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.has_progress)
    }

    pub(crate) fn add_send(&mut self, message: PipeMessage, memory: OwnedSemaphorePermit) {
        if !self.is_closing {
            self.sends.push_back(SendLine { message, memory });
        }
    }

    /// A seq outside the window is no error: after a reconnect, a device may still owe its ack.
    pub(crate) fn add_ack(
        &mut self,
        target: AckTarget,
        request: Option<u64>,
        memory: OwnedSemaphorePermit,
        window: usize,
    ) -> AckFollowUp {
        if self.is_closing {
            return AckFollowUp::Nothing;
        }
        let may_wait_for_refill = self.count_room(window) < window.div_ceil(2);
        if self.handed_out.acknowledge(target) {
            self.has_progress = true;
            self.acks.push(QueuedAck::Removal { target, request });
        } else if let Some(request) = request {
            self.acks.push(QueuedAck::Surplus { request, _memory: memory });
        } else {
            return AckFollowUp::Nothing;
        }
        let is_urgent = self.choose_ack_timing(window) == AckTiming::AtOnce;
        if is_urgent || may_wait_for_refill || self.is_tab {
            self.make_acks_due();
            AckFollowUp::WakeTask
        } else if self.acks.len() == 1 {
            AckFollowUp::StartDelay
        } else {
            AckFollowUp::Nothing
        }
    }

    pub(crate) fn make_acks_due(&mut self) {
        self.are_acks_due = !self.acks.is_empty();
    }

    /// At a steady load, every second commit would be for acks alone, and sends would wait behind it.
    /// So acks wait for the next send, unless the gateway or the window waits for them.
    fn choose_ack_timing(&self, window: usize) -> AckTiming {
        let is_small = self.acks.len() <= window / WAITING_ACKS_DIVISOR;
        let may_wait = is_small && self.acks.iter().all(|ack| ack.request().is_none());
        if may_wait { AckTiming::WithNextWrite } else { AckTiming::AtOnce }
    }

    pub(crate) fn close(&mut self) {
        self.is_closing = true;
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    pub(crate) fn hand_out(&mut self, seq: u64) {
        self.handed_out.hand_out(seq);
    }

    /// Acknowledges a message that the gateway does not want.
    pub(crate) fn discard(&mut self, seq: u64) {
        self.acks.push(QueuedAck::Removal { target: AckTarget::Seq(seq), request: None });
        self.make_acks_due();
    }

    /// How many messages may be handed out now.
    pub(crate) fn count_room(&self, window: usize) -> usize {
        let is_paused = self.is_closing || self.acks.len() >= window;
        if is_paused { 0 } else { window.saturating_sub(self.handed_out.len()) }
    }

    pub(crate) fn poll_room(&self, window: usize, room_min: usize) -> Poll<()> {
        if self.count_room(window) >= room_min { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns `None` when the connection is closing and no send is left.
    pub(crate) fn take_sends(&mut self) -> Poll<Option<Vec<SendLine>>> {
        let group = if self.sends.len() <= GROUP_SENDS_MAX {
            std::mem::take(&mut self.sends).into()
        } else {
            self.sends.drain(..GROUP_SENDS_MAX).collect()
        };
        self.offer_group(group)
    }

    /// Returns `None` when the connection is closing and no acknowledgement is left.
    pub(crate) fn take_acks(&mut self, window: usize) -> Poll<Option<(Vec<QueuedAck>, AckTiming)>> {
        if !self.are_acks_due && !self.is_closing {
            return Poll::Pending;
        }
        self.are_acks_due = false;
        let timing = self.choose_ack_timing(window);
        let group = std::mem::take(&mut self.acks);
        Poll::Ready(ready!(self.offer_group(group)).map(|group| (group, timing)))
    }

    fn offer_group<T>(&self, group: Vec<T>) -> Poll<Option<Vec<T>>> {
        if !group.is_empty() {
            Poll::Ready(Some(group))
        } else if self.is_closing {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::Semaphore;

    use super::*;

    const WINDOW: usize = 64;

    fn hand_out(count: u64) -> ConnectionQueues {
        let mut queues = ConnectionQueues::default();
        (1..=count).for_each(|seq| queues.hand_out(seq));
        queues
    }

    fn ack(queues: &mut ConnectionQueues, seq: u64, request: Option<u64>) -> AckFollowUp {
        let memory = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        queues.add_ack(AckTarget::Seq(seq), request, memory, WINDOW)
    }

    fn take(queues: &mut ConnectionQueues) -> Option<(usize, AckTiming)> {
        let Poll::Ready(taken) = queues.take_acks(WINDOW) else { return None };
        taken.map(|(group, timing)| (group.len(), timing))
    }

    #[test]
    fn a_few_acks_wait_until_they_are_due_or_the_connection_closes() {
        let mut queues = hand_out(3);
        assert_eq!(ack(&mut queues, 1, None), AckFollowUp::StartDelay);
        assert_eq!(ack(&mut queues, 2, None), AckFollowUp::Nothing);
        assert_eq!(take(&mut queues), None);
        queues.make_acks_due();
        assert_eq!(take(&mut queues), Some((2, AckTiming::WithNextWrite)));

        assert_eq!(ack(&mut queues, 3, None), AckFollowUp::StartDelay);
        queues.close();
        assert_eq!(take(&mut queues), Some((1, AckTiming::WithNextWrite)));
    }

    #[test]
    fn the_ack_of_a_tab_is_not_delayed() {
        let mut queues = hand_out(1);
        queues.mark_as_tab();
        assert_eq!(ack(&mut queues, 1, None), AckFollowUp::WakeTask);
        assert_eq!(take(&mut queues), Some((1, AckTiming::WithNextWrite)));
    }

    #[test]
    fn no_ack_waits_that_the_gateway_or_the_window_waits_for() {
        let mut awaited = hand_out(2);
        ack(&mut awaited, 1, None);
        assert_eq!(ack(&mut awaited, 2, Some(7)), AckFollowUp::WakeTask);
        assert_eq!(take(&mut awaited), Some((2, AckTiming::AtOnce)));

        let mut many = hand_out(5);
        for seq in 1..5 {
            assert_ne!(ack(&mut many, seq, None), AckFollowUp::WakeTask);
        }
        assert_eq!(ack(&mut many, 5, None), AckFollowUp::WakeTask);
        assert_eq!(take(&mut many), Some((5, AckTiming::AtOnce)));

        let mut full = hand_out(WINDOW as u64);
        assert_eq!(ack(&mut full, 1, None), AckFollowUp::WakeTask);
        assert_eq!(take(&mut full), Some((1, AckTiming::WithNextWrite)));
    }
}
