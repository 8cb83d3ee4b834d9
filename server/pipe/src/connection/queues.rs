//! The work that waits for the task of one connection.

use std::{collections::VecDeque, task::Poll};

use tokio::sync::OwnedSemaphorePermit;

use crate::{limits::GROUP_SENDS_MAX, protocol::command::PipeMessage};

pub(super) struct SendLine {
    pub(super) message: PipeMessage,
    pub(super) memory: OwnedSemaphorePermit,
}

pub(super) struct QueuedAck {
    pub(super) seq: u64,
    pub(super) request: Option<u64>,
}

/// An empty queue keeps no buffer, because most connections are idle.
#[derive(Default)]
pub(crate) struct ConnectionQueues {
    /// Bounded by the memory of all unfinished lines.
    sends: VecDeque<SendLine>,
    /// The seqs that the gateway has got and not acknowledged, ascending. At most a window.
    handed_out: VecDeque<u64>,
    /// At most two windows: deliveries pause at one, and the gateway can acknowledge another.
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

    pub(crate) fn add_ack(&mut self, seq: u64, request: Option<u64>) -> Result<(), String> {
        if self.is_closing {
            return Ok(());
        }
        let Ok(index) = self.handed_out.binary_search(&seq) else {
            return Err(format!(
                "the message {seq} was not handed out by this connection, or is acknowledged already"
            ));
        };
        self.handed_out.remove(index);
        if self.handed_out.is_empty() {
            self.handed_out = VecDeque::new();
        }
        self.acks.push(QueuedAck { seq, request });
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        self.is_closing = true;
    }

    pub(super) fn hand_out(&mut self, seq: u64) {
        self.handed_out.push_back(seq);
    }

    /// Acknowledges a message that the gateway does not want.
    pub(super) fn discard(&mut self, seq: u64) {
        self.acks.push(QueuedAck { seq, request: None });
    }

    pub(super) fn poll_room(&self, window: usize) -> Poll<()> {
        let has_room = self.handed_out.len() < window && self.acks.len() < window;
        if has_room && !self.is_closing { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Returns `None` when the connection is closing and no send is left.
    pub(super) fn take_sends(&mut self) -> Poll<Option<Vec<SendLine>>> {
        let group = if self.sends.len() <= GROUP_SENDS_MAX {
            std::mem::take(&mut self.sends).into()
        } else {
            self.sends.drain(..GROUP_SENDS_MAX).collect()
        };
        self.offer_group(group)
    }

    /// Returns `None` when the connection is closing and no acknowledgement is left.
    pub(super) fn take_acks(&mut self) -> Poll<Option<Vec<QueuedAck>>> {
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
