//! The input that a connection reads while its client takes no replies.
//!
//! Many clients write a whole pipeline before they read a reply. If the node stopped reading too, both
//! sides would wait for each other. So if the backlog stays full, the client gets an error.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{BufMut as _, BytesMut};
use switchboard_process::budget::{Charge, ClientBudget, TransferDirection};
use tokio::time::{Instant, Sleep, sleep};

use super::{ClientSocket, poll_input};
use crate::{
    RespError,
    limits::{RESP_BACKLOG_BYTES_MAX, RESP_BACKLOG_TIMEOUT, RESP_BUFFER_BYTES, RESP_STALL_TIMEOUT},
};

/// How often a full backlog looks whether other clients have freed memory.
const BACKLOG_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A small backlog lacks room because of other clients, so it outlasts their large ones. Its client
/// still gets the error before its pause would close the connection.
const SMALL_BACKLOG_TIMEOUT: Duration = Duration::from_secs(14);

const _: () = assert!(SMALL_BACKLOG_TIMEOUT.as_secs() < RESP_STALL_TIMEOUT.as_secs());

pub(super) enum BacklogEvent {
    /// This many bytes were read.
    Read(usize),
    /// The backlog has been full for too long, while the client has read nothing.
    Overflow(RespError),
}

pub(super) struct Backlog {
    /// An empty piece stands for the end of the input.
    pieces: VecDeque<BytesMut>,
    charge: Charge,
    /// Set while the backlog is full.
    wait: Option<BacklogWait>,
}

struct BacklogWait {
    /// Since when the client has read nothing, and its moved bytes at that time.
    since: (Instant, u64),
    retry: Pin<Box<Sleep>>,
}

impl Backlog {
    pub(super) fn new(charge: Charge) -> Self {
        Self { pieces: VecDeque::new(), charge, wait: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.pieces = VecDeque::new();
        self.recount();
    }

    /// Moves the oldest piece to `input`, and returns its length.
    pub(super) fn take_piece(&mut self, input: &mut BytesMut) -> Option<usize> {
        let piece = self.pieces.pop_front()?;
        input.extend_from_slice(&piece);
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
        self.wait = None;
        self.recount();
        Some(piece.len())
    }

    fn recount(&mut self) {
        self.charge.set_bytes(self.pieces.len() * RESP_BUFFER_BYTES);
    }

    fn budget(&self) -> &ClientBudget {
        self.charge.account().budget()
    }

    /// The first piece is always granted, so a short pipeline never overflows.
    fn has_room(&self) -> bool {
        let has_open_piece = self.pieces.back().is_none_or(|it| it.len() < RESP_BUFFER_BYTES);
        has_open_piece
            || (self.charge.bytes() <= RESP_BACKLOG_BYTES_MAX && self.budget().has_backlog_room())
    }

    /// Reads once. Stays pending after the end of the input.
    pub(super) fn poll_read(
        &mut self,
        socket: &mut Box<dyn ClientSocket>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<BacklogEvent>> {
        if self.pieces.back().is_some_and(BytesMut::is_empty) {
            return Poll::Pending;
        }
        if !self.has_room() {
            return self.poll_overflow(context).map(|error| Ok(BacklogEvent::Overflow(error)));
        }
        self.wait = None;
        let open = self.pieces.pop_back_if(|piece| piece.len() < RESP_BUFFER_BYTES);
        let mut piece = open.unwrap_or_else(|| BytesMut::with_capacity(RESP_BUFFER_BYTES));
        let room = RESP_BUFFER_BYTES - piece.len();
        let read = poll_input(socket, context, &mut (&mut piece).limit(room));
        if !piece.is_empty() {
            self.pieces.push_back(piece);
        }
        let read = ready!(read)?;
        if read == 0 {
            self.pieces.push_back(BytesMut::new());
        }
        self.recount();
        // A client that still writes its pipeline is moving, although its replies are not.
        self.charge.account().note_moved(TransferDirection::Outgoing, read);
        Poll::Ready(Ok(BacklogEvent::Read(read)))
    }

    fn poll_overflow(&mut self, context: &mut Context<'_>) -> Poll<RespError> {
        let now = Instant::now();
        let moved_bytes = self.charge.account().moved_bytes();
        let bytes_max = RESP_BACKLOG_BYTES_MAX.min(self.budget().backlog_bytes_max());
        let is_large = self.charge.bytes() >= bytes_max / 4;
        let timeout = if is_large { RESP_BACKLOG_TIMEOUT } else { SMALL_BACKLOG_TIMEOUT };
        let wait = self.wait.get_or_insert_with(|| BacklogWait {
            since: (now, moved_bytes),
            retry: Box::pin(sleep(BACKLOG_RETRY_INTERVAL)),
        });
        if wait.since.1 != moved_bytes {
            wait.since = (now, moved_bytes);
        }
        if now - wait.since.0 >= timeout {
            return Poll::Ready(RespError::new(format!(
                "ERR the pipeline is too long, and the rest was not executed: read replies before \
                 you have written {bytes_max} bytes, or fewer while other clients use this node's \
                 memory"
            )));
        }
        while wait.retry.as_mut().poll(context).is_ready() {
            wait.retry.as_mut().reset(Instant::now() + BACKLOG_RETRY_INTERVAL);
        }
        Poll::Pending
    }
}
