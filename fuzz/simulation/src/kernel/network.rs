//! TCP between the hosts. Packets take a random time, and keep their order within a connection.
//!
//! A link that is cut drops packets, and their sender repeats them with growing pauses. It does so
//! even if the socket has been closed meanwhile. So a request can arrive long after its caller has
//! given up.

mod socket;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{SocketAddr, SocketAddrV4};

use switchboard_engine::internal::fs::sim::Random;

use self::socket::{Packet, Socket, SocketState};
use super::{Errno, MICROSECOND, MILLISECOND, NEVER, Nanos, SECOND};
use crate::host::Host;

const LATENCY_MIN: Nanos = 100 * MICROSECOND;
const JITTER_MAX: Nanos = 500 * MICROSECOND;
/// One packet in `SLOW_PACKET_ONE_IN` has this jitter instead.
const SLOW_JITTER_MAX: Nanos = 20 * MILLISECOND;
const SLOW_PACKET_ONE_IN: u64 = 200;
/// The first pause before a dropped packet is repeated, as in Linux. Each further pause doubles.
const RESEND_PAUSE_MIN: Nanos = 200 * MILLISECOND;
const RESEND_PAUSE_MAX: Nanos = 3 * SECOND;
/// The packets behind a repeated one follow in bursts of about this many, with a pause between them.
/// So a server can begin a late request before it reads that the request was cancelled.
const BURST_PACKETS: u64 = 3;
const BURST_PAUSE: Nanos = MILLISECOND;
/// A sender has to wait while this many of its bytes are on their way or unread.
const WINDOW_BYTES: usize = 256 << 10;
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The direction from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) from: Host,
    pub(crate) to: Host,
}

/// The place of a socket in `Network::sockets`.
pub(super) type SocketId = usize;

pub(super) struct Network {
    /// Closed sockets stay, so an id is never reused.
    sockets: Vec<Socket>,
    listeners: BTreeMap<SocketAddr, SocketId>,
    /// When the first unsent packet of a socket arrives. Has each socket at most once.
    arrivals: BinaryHeap<Reverse<(Nanos, SocketId)>>,
    cut_links: Vec<Link>,
    /// The sockets that may have become readable or writable.
    changed: Vec<SocketId>,
    random: Random,
}

/// What programs do with sockets.
impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            sockets: Vec::new(),
            listeners: BTreeMap::new(),
            arrivals: BinaryHeap::new(),
            cut_links: Vec::new(),
            changed: Vec::new(),
            random: Random::new(seed),
        }
    }

    pub(super) fn open(&mut self, host: Host) -> SocketId {
        let id = self.sockets.len();
        let port = FIRST_EPHEMERAL_PORT | id as u16;
        self.sockets.push(Socket::new(host, SocketAddrV4::new(host.ip(), port)));
        id
    }

    pub(super) fn bind(&mut self, id: SocketId, address: SocketAddrV4) -> Result<(), Errno> {
        let socket = &mut self.sockets[id];
        if *address.ip() != socket.host.ip() {
            return Err(Errno(libc::EADDRNOTAVAIL));
        }
        if self.listeners.contains_key(&address.into()) {
            return Err(Errno(libc::EADDRINUSE));
        }
        if address.port() != 0 {
            socket.local = address;
        }
        Ok(())
    }

    pub(super) fn listen(&mut self, id: SocketId) {
        self.sockets[id].state = SocketState::Listening;
        self.listeners.insert(self.sockets[id].local.into(), id);
    }

    pub(super) fn accept(&mut self, id: SocketId) -> Result<SocketId, Errno> {
        self.sockets[id].backlog.pop_front().ok_or(Errno(libc::EAGAIN))
    }

    /// The socket becomes writable when it is connected, or has an error.
    pub(super) fn begin_connecting(&mut self, id: SocketId, address: SocketAddrV4, now: Nanos) {
        self.sockets[id].state = SocketState::Connecting(address);
        self.send_packet(id, Packet::Connect(address), now);
    }

    pub(super) fn local_address(&self, id: SocketId) -> SocketAddrV4 {
        self.sockets[id].local
    }

    pub(super) fn peer_address(&self, id: SocketId) -> Result<SocketAddrV4, Errno> {
        let peer = self.sockets[id].peer().ok_or(Errno(libc::ENOTCONN))?;
        Ok(self.sockets[peer].local)
    }

    pub(super) fn error(&self, id: SocketId) -> Option<Errno> {
        self.sockets[id].error()
    }

    /// Returns how many of the bytes fit into the window.
    pub(super) fn write(&mut self, id: SocketId, bytes: &[u8], now: Nanos) -> Result<usize, Errno> {
        self.sockets[id].check_writable()?;
        let count = bytes.len().min(self.window_left(id));
        if count < bytes.len() {
            self.sockets[id].waits_for_window = true;
        }
        if count > 0 {
            self.send_packet(id, Packet::Data(bytes[..count].to_vec()), now);
        } else if !bytes.is_empty() {
            return Err(Errno(libc::EAGAIN));
        }
        Ok(count)
    }

    /// Returns up to `count_max` bytes, and none at the end of the stream.
    pub(super) fn peek(&mut self, id: SocketId, count_max: usize) -> Result<&[u8], Errno> {
        self.sockets[id].peek(count_max)
    }

    /// Removes bytes that [`Self::peek`] has returned.
    pub(super) fn consume(&mut self, id: SocketId, count: usize) {
        self.sockets[id].received.drain(..count);
        if let Some(peer) = self.sockets[id].peer()
            && std::mem::take(&mut self.sockets[peer].waits_for_window)
        {
            self.changed.push(peer);
        }
    }

    pub(super) fn end_reading(&mut self, id: SocketId) {
        self.sockets[id].has_read_end = true;
        self.changed.push(id);
    }

    pub(super) fn end_writing(&mut self, id: SocketId, now: Nanos) {
        if self.sockets[id].check_writable().is_ok() {
            self.sockets[id].has_written_end = true;
            self.send_packet(id, Packet::End, now);
            self.changed.push(id);
        }
    }

    pub(super) fn close(&mut self, id: SocketId, now: Nanos) {
        self.end_writing(id, now);
        let socket = &mut self.sockets[id];
        socket.is_closed = true;
        let unread = socket.received.len();
        match socket.state {
            SocketState::Listening => drop(self.listeners.remove(&socket.local.into())),
            SocketState::Connecting(_) => socket.discard_unsent(),
            SocketState::Connected(_) if unread > 0 => self.send_reset(id, now),
            SocketState::New | SocketState::Connected(_) | SocketState::Failed(_) => {}
        }
        while let Ok(unaccepted) = self.accept(id) {
            self.close(unaccepted, now);
        }
    }

    /// The flags of `epoll` that hold for the socket.
    pub(super) fn readiness(&mut self, id: SocketId) -> u32 {
        let has_window = self.window_left(id) > 0;
        let socket = &mut self.sockets[id];
        socket.waits_for_window |= !has_window;
        socket.readiness(has_window)
    }

    pub(super) fn take_changed_socket(&mut self) -> Option<SocketId> {
        self.changed.pop()
    }

    fn window_left(&self, id: SocketId) -> usize {
        let socket = &self.sockets[id];
        let unread = socket.peer().map_or(0, |peer| self.sockets[peer].received.len());
        WINDOW_BYTES.saturating_sub(socket.unsent_bytes() + unread)
    }
}

/// How packets travel.
impl Network {
    pub(super) fn next_arrival(&self) -> Nanos {
        self.arrivals.peek().map_or(NEVER, |Reverse((time, _))| *time)
    }

    pub(super) fn deliver_due(&mut self, now: Nanos) {
        while self.next_arrival() <= now
            && let Some(Reverse((_, id))) = self.arrivals.pop()
        {
            match self.deliver_first(id, now) {
                Some(next_time) => self.arrivals.push(Reverse((next_time, id))),
                None => self.sockets[id].has_arrival = false,
            }
        }
    }

    fn send_packet(&mut self, id: SocketId, packet: Packet, now: Nanos) {
        let is_slow = self.random.one_in(SLOW_PACKET_ONE_IN);
        let jitter = self.random.below(if is_slow { SLOW_JITTER_MAX } else { JITTER_MAX });
        let due = now + LATENCY_MIN + jitter;
        let socket = &mut self.sockets[id];
        socket.push_unsent(due, packet);
        if !std::mem::replace(&mut socket.has_arrival, true) {
            self.arrivals.push(Reverse((due, id)));
        }
    }

    /// The reset follows the socket's unsent packets, as it does through a proxy.
    fn send_reset(&mut self, id: SocketId, now: Nanos) {
        if !std::mem::replace(&mut self.sockets[id].has_sent_reset, true) {
            self.send_packet(id, Packet::Reset, now);
        }
    }

    /// Delivers or drops the first unsent packet. Returns when to try the next one, if there is one.
    fn deliver_first(&mut self, id: SocketId, now: Nanos) -> Option<Nanos> {
        self.sockets[id].first_due()?;
        if self.is_cut_off_from_peer(id) {
            let pause = &mut self.sockets[id].resend_pause;
            *pause = (2 * *pause).clamp(RESEND_PAUSE_MIN, RESEND_PAUSE_MAX);
            return Some(now + *pause);
        }
        match (self.sockets[id].pop_unsent()?, self.sockets[id].peer()) {
            (Packet::Connect(address), _) => self.establish(id, address),
            (packet, Some(peer)) => self.receive(peer, packet, now),
            (_, None) => unreachable!("a socket that fails discards its packets"),
        }
        let socket = &mut self.sockets[id];
        let next_due = socket.first_due();
        if next_due.is_none_or(|due| due > now) {
            socket.resend_pause = 0;
        }
        let ends_burst = socket.resend_pause > 0 && self.random.one_in(BURST_PACKETS);
        if ends_burst { Some(now + BURST_PAUSE) } else { next_due }
    }

    fn is_cut_off_from_peer(&self, id: SocketId) -> bool {
        let own = self.sockets[id].host;
        self.cut_links.iter().any(|link| match self.sockets[id].state {
            // The handshake needs both directions.
            SocketState::Connecting(address) => {
                let is_peer = |host: Host| host.ip() == *address.ip();
                (link.from == own && is_peer(link.to)) || (link.to == own && is_peer(link.from))
            }
            SocketState::Connected(peer) => link.from == own && link.to == self.sockets[peer].host,
            SocketState::New | SocketState::Listening | SocketState::Failed(_) => false,
        })
    }

    fn establish(&mut self, client: SocketId, address: SocketAddrV4) {
        let Some(&listener) = self.listeners.get(&address.into()) else {
            return self.fail(client, Errno(libc::ECONNREFUSED));
        };
        let server = self.open(self.sockets[listener].host);
        self.sockets[server].local = address;
        self.sockets[server].state = SocketState::Connected(client);
        self.sockets[client].state = SocketState::Connected(server);
        self.sockets[listener].backlog.push_back(server);
        self.changed.extend([listener, client]);
    }

    fn receive(&mut self, id: SocketId, packet: Packet, now: Nanos) {
        let socket = &mut self.sockets[id];
        match packet {
            _ if socket.error().is_some() => {}
            Packet::Data(_) if socket.is_closed => self.send_reset(id, now),
            Packet::Data(bytes) => socket.received.extend(bytes),
            Packet::End => socket.has_read_end = true,
            Packet::Reset => self.fail(id, Errno(libc::ECONNRESET)),
            Packet::Connect(_) => unreachable!("only a listener receives a handshake"),
        }
        self.changed.push(id);
    }

    fn fail(&mut self, id: SocketId, error: Errno) {
        self.sockets[id].state = SocketState::Failed(error);
        self.sockets[id].discard_unsent();
        self.changed.push(id);
    }
}

/// Faults.
impl Network {
    pub(super) fn cut_links(&mut self, links: &[Link]) {
        self.cut_links.extend(links);
    }

    pub(super) fn mend_links(&mut self, links: &[Link]) {
        for link in links {
            let place = self.cut_links.iter().position(|cut| cut == link);
            self.cut_links.swap_remove(place.expect("the link is cut"));
        }
    }

    /// The host has lost its memory. Its sockets answer the next packet with a reset.
    pub(super) fn discard_unsent(&mut self, host: Host) {
        for socket in self.sockets.iter_mut().filter(|socket| socket.host == host) {
            socket.discard_unsent();
            socket.has_sent_reset = false;
        }
    }

    pub(super) fn reset_connections(&mut self, host: Host) {
        for id in 0..self.sockets.len() {
            if self.sockets[id].host == host
                && let Some(peer) = self.sockets[id].peer()
            {
                self.fail(id, Errno(libc::ECONNRESET));
                self.fail(peer, Errno(libc::ECONNRESET));
            }
        }
    }

    pub(super) fn has_late_packets(&self) -> bool {
        self.arrivals.iter().any(|Reverse((_, id))| self.sockets[*id].resend_pause > 0)
    }
}
