//! One socket: its state, and the bytes that wait in each direction.

use std::collections::VecDeque;
use std::net::SocketAddrV4;

use super::SocketId;
use crate::host::Host;
use crate::kernel::{Errno, Nanos};

pub(super) enum Packet {
    Connect(SocketAddrV4),
    Data(Vec<u8>),
    End,
    Reset,
}

#[derive(Clone, Copy)]
pub(super) enum SocketState {
    New,
    Listening,
    Connecting(SocketAddrV4),
    /// Has the socket at the other end.
    Connected(SocketId),
    Failed(Errno),
}

pub(super) struct Socket {
    pub(super) host: Host,
    pub(super) local: SocketAddrV4,
    pub(super) state: SocketState,
    /// The connections that a listener has yet to accept.
    pub(super) backlog: VecDeque<SocketId>,
    pub(super) received: VecDeque<u8>,
    pub(super) has_read_end: bool,
    pub(super) has_written_end: bool,
    pub(super) has_sent_reset: bool,
    pub(super) is_closed: bool,
    /// True if the socket has to be woken when its peer reads.
    pub(super) waits_for_window: bool,
    /// True while the network's queue of arrivals has this socket.
    pub(super) has_arrival: bool,
    /// The last pause before a dropped packet was repeated. 0 once the socket has caught up.
    pub(super) resend_pause: Nanos,
    /// The packets that have not arrived yet, each with the earliest time of its arrival.
    unsent: VecDeque<(Nanos, Packet)>,
    unsent_bytes: usize,
}

impl Socket {
    pub(super) fn new(host: Host, local: SocketAddrV4) -> Self {
        Self {
            host,
            local,
            state: SocketState::New,
            backlog: VecDeque::new(),
            received: VecDeque::new(),
            has_read_end: false,
            has_written_end: false,
            has_sent_reset: false,
            is_closed: false,
            waits_for_window: false,
            has_arrival: false,
            resend_pause: 0,
            unsent: VecDeque::new(),
            unsent_bytes: 0,
        }
    }

    pub(super) fn peer(&self) -> Option<SocketId> {
        if let SocketState::Connected(peer) = self.state { Some(peer) } else { None }
    }

    pub(super) fn error(&self) -> Option<Errno> {
        if let SocketState::Failed(error) = self.state { Some(error) } else { None }
    }

    pub(super) fn check_writable(&self) -> Result<(), Errno> {
        match self.state {
            SocketState::Connected(_) if self.has_written_end => Err(Errno(libc::EPIPE)),
            SocketState::Connected(_) => Ok(()),
            SocketState::Connecting(_) => Err(Errno(libc::EAGAIN)),
            SocketState::Failed(error) => Err(error),
            SocketState::New | SocketState::Listening => Err(Errno(libc::ENOTCONN)),
        }
    }

    pub(super) fn peek(&mut self, count_max: usize) -> Result<&[u8], Errno> {
        if self.received.is_empty() && !self.has_read_end {
            return Err(self.error().unwrap_or(Errno(libc::EAGAIN)));
        }
        let received = self.received.make_contiguous();
        Ok(&received[..received.len().min(count_max)])
    }

    /// The flags of `epoll`.
    pub(super) fn readiness(&self, has_window: bool) -> u32 {
        let mut flags = 0;
        if !self.received.is_empty() || !self.backlog.is_empty() {
            flags |= libc::EPOLLIN;
        }
        if self.peer().is_some() && (has_window || self.has_written_end) {
            flags |= libc::EPOLLOUT;
        }
        if self.has_read_end {
            flags |= libc::EPOLLIN | libc::EPOLLRDHUP;
        }
        if self.has_read_end && self.has_written_end {
            flags |= libc::EPOLLHUP;
        }
        if self.error().is_some() {
            flags |= libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLERR | libc::EPOLLHUP;
        }
        flags.cast_unsigned()
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    pub(super) fn first_due(&self) -> Option<Nanos> {
        self.unsent.front().map(|(due, _)| *due)
    }

    pub(super) fn push_unsent(&mut self, due: Nanos, packet: Packet) {
        if let Packet::Data(bytes) = &packet {
            self.unsent_bytes += bytes.len();
        }
        self.unsent.push_back((due, packet));
    }

    pub(super) fn pop_unsent(&mut self) -> Option<Packet> {
        let (_, packet) = self.unsent.pop_front()?;
        if let Packet::Data(bytes) = &packet {
            self.unsent_bytes -= bytes.len();
        }
        Some(packet)
    }

    pub(super) fn discard_unsent(&mut self) {
        self.unsent.clear();
        self.unsent_bytes = 0;
        self.resend_pause = 0;
    }
}
