//! The replies that wait for a client's socket.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use switchboard_process::{
    budget::{ClientBudget, DeliveryWatch},
    limits::BUDGET_FREE_BYTES,
};
use tokio::io::AsyncWrite as _;
use tokio_util::io::poll_write_buf;

use super::{ClientSocket, buffers};
use crate::{limits::RESP_REPLY_BYTES_MAX, session::RespSession};

/// For this many bytes that a client writes without reading, one more byte of replies may wait. So
/// commands with short replies go on running, which takes less memory than keeping them.
const INPUT_PER_WAITING_REPLY_BYTE: usize = 4;

#[derive(Default)]
pub(super) struct ReplyOutput {
    bytes: BytesMut,
    /// The longest that `bytes` has been since it was empty. It keeps that much memory.
    peak_bytes: usize,
    /// True if the last write has found the socket full.
    is_blocked: bool,
    /// The further bytes that may wait, for what the client has written meanwhile.
    granted_bytes: usize,
    delivery: DeliveryWatch,
}

impl ReplyOutput {
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.peak_bytes.max(self.bytes.len())
    }

    /// The buffer to which replies are added.
    pub(super) fn buffer(&mut self) -> &mut BytesMut {
        buffers::take_spare(&mut self.bytes);
        &mut self.bytes
    }

    /// True if no further command may run.
    pub(super) fn is_full(&self, budget: &ClientBudget) -> bool {
        let len = self.bytes.len().saturating_sub(self.granted_bytes);
        len >= BUDGET_FREE_BYTES && len >= budget.free_buffer_bytes()
    }

    pub(super) fn note_input(&mut self, bytes: usize, budget: &ClientBudget) {
        if self.is_blocked && budget.has_backlog_room() {
            let granted_bytes = self.granted_bytes + bytes / INPUT_PER_WAITING_REPLY_BYTE;
            self.granted_bytes = granted_bytes.min(RESP_REPLY_BYTES_MAX);
        }
    }

    pub(super) fn give_back_buffer(&mut self) {
        buffers::give_back(&mut self.bytes);
    }

    pub(super) fn poll_write(
        &mut self,
        socket: &mut Box<dyn ClientSocket>,
        session: &RespSession,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.peak_bytes = self.memory_bytes();
        let written = self.poll_write_all(socket, session, context);
        self.is_blocked = written.is_pending();
        if self.is_blocked {
            let client = &session.client;
            self.delivery.poll_delivery(context, &client.account, || Some(client.socket.lock()));
        }
        written
    }

    fn poll_write_all(
        &mut self,
        socket: &mut Box<dyn ClientSocket>,
        session: &RespSession,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.bytes.is_empty() {
            let written = ready!(poll_write_buf(Pin::new(socket), context, &mut self.bytes))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            session.server().totals.output_bytes.add(written);
            self.delivery.note_written(&session.client.account, written);
            self.granted_bytes = self.granted_bytes.saturating_sub(written);
        }
        self.peak_bytes = 0;
        self.granted_bytes = 0;
        buffers::free_if_large(&mut self.bytes);
        Pin::new(socket).poll_flush(context)
    }
}
