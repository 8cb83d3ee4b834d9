//! The work that waits for the task of one connection.

use std::{collections::VecDeque, task::Poll};

use tokio::sync::OwnedSemaphorePermit;

use crate::{
    protocol::command::PipeMessage,
    window::{AckTarget, DeliveryWindow},
};

/// The sends of one connection that are in flight together.
const GROUP_SENDS_MAX: usize = 256;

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

/// An empty queue keeps no buffer, because most connections are idle.
#[derive(Default)]
pub(crate) struct ConnectionQueues {
    /// Bounded by the memory of all unfinished lines.
    sends: VecDeque<SendLine>,
    handed_out: DeliveryWindow,
    /// At most three windows of removals: fetches pause at one, while two more may be handed out or
    /// discarded. The memory of all unfinished lines bounds the surplus ones.
    acks: Vec<QueuedAck>,
    /// True after `close`. Earlier lines are still served, and later ones are ignored.
    is_closing: bool,
}

impl ConnectionQueues {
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
    ) {
        if self.is_closing {
            return;
        }
        if self.handed_out.acknowledge(target) {
            self.acks.push(QueuedAck::Removal { target, request });
        } else if let Some(request) = request {
            self.acks.push(QueuedAck::Surplus { request, _memory: memory });
        }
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
    pub(crate) fn take_acks(&mut self) -> Poll<Option<Vec<QueuedAck>>> {
        let group = std::mem::take(&mut self.acks);
        self.offer_group(group)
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
