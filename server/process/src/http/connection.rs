//! One connection of an HTTP port, as its stream, its listener and its requests share it.

use std::{
    future::{pending, poll_fn},
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, OnceLock, Weak},
    task::{Context, Poll},
};

use axum::{extract::ConnectInfo, http::request::Parts};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use switchboard_service::{
    CertificateRole,
    budget::{ClientAccount, ClientBudget},
    connections::{Admission, SpareSlot},
};
use tokio::{io::ReadBuf, net::TcpStream, time::Instant};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The connection on which a request has come.
#[derive(Clone, Debug)]
pub struct HttpConnection(Arc<SharedConnection>);

#[derive(Debug)]
pub(super) struct SharedConnection {
    peer: SocketAddr,
    /// Set if the port was full when the connection came.
    spare_slot: Option<Arc<SpareSlot>>,
    /// The lock is held for one read or write.
    state: Mutex<SocketState>,
    /// Ends the task that serves the connection.
    closed: CancellationToken,
    account: OnceLock<Arc<ClientAccount>>,
}

#[derive(Debug)]
struct SocketState {
    /// `None` once the connection is closed or detached.
    socket: Option<(TcpStream, Admission)>,
    active_at: Instant,
    has_request: bool,
    is_write_blocked: bool,
}

/// A connection that has left its HTTP server.
#[derive(Debug)]
pub struct DetachedConnection {
    /// It belongs to no runtime, and does not block.
    pub socket: std::net::TcpStream,
    /// The address of the client.
    pub peer: SocketAddr,
    /// The request that the server has read from the socket, and has not answered.
    pub request: Vec<u8>,
}

/// Keeps a connection from counting as idle.
pub(super) struct RequestInProgress<'a>(&'a SharedConnection);

impl Drop for RequestInProgress<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.has_request = false;
        state.active_at = Instant::now();
    }
}

impl HttpConnection {
    pub(super) fn new(socket: TcpStream, peer: SocketAddr, admission: Admission) -> Self {
        let spare_slot = admission.spare_slot().cloned();
        let state = SocketState {
            socket: Some((socket, admission)),
            active_at: Instant::now(),
            has_request: false,
            is_write_blocked: false,
        };
        Self(Arc::new(SharedConnection {
            peer,
            spare_slot,
            state: Mutex::new(state),
            closed: CancellationToken::new(),
            account: OnceLock::new(),
        }))
    }

    /// `None` for a request that has not come through [`serve`](super::serve).
    #[must_use]
    pub fn of_request(request: &Parts) -> Option<&Self> {
        request.extensions.get::<ConnectInfo<Self>>().map(|info| &info.0)
    }

    /// Checks that the port has room for the connection of a caller with this role.
    ///
    /// # Errors
    /// UNAVAILABLE if the port is full.
    pub fn admit_as(&self, role: CertificateRole) -> Result<(), Status> {
        match &self.0.spare_slot {
            Some(spare) if !spare.try_admit_as(role) => Err(spare.refuse()),
            _ => Ok(()),
        }
    }

    /// Takes the socket from the server, for another one that answers `request`. The response of the
    /// handler is not sent. The request must have no body.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn detach(&self, request: &Parts) -> io::Result<DetachedConnection> {
        let (socket, _) = self.0.state.lock().socket.take().ok_or(io::ErrorKind::NotConnected)?;
        let Parts { method, uri, version, headers, .. } = request;
        let mut request = format!("{method} {uri} {version:?}\r\n").into_bytes();
        for (name, value) in headers {
            request.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        request.extend(b"\r\n");
        Ok(DetachedConnection { socket: socket.into_std()?, peer: self.0.peer, request })
    }

    /// Resolves when the client has closed its sending side, or the connection has failed. Call it
    /// only from a handler of HTTP/1: a socket wakes one task, which must be that of the server.
    pub async fn wait_for_end_of_input(&self) {
        let peeked = poll_fn(|context| match self.lock_socket() {
            Some(socket) => socket.poll_peek(context, &mut ReadBuf::new(&mut [0])),
            None => Poll::Ready(Ok(0)),
        });
        // The client has sent its next request, behind which no end can be seen.
        if peeked.await.is_ok_and(|bytes| bytes > 0) {
            pending().await
        }
    }

    /// The address of the client, or of its proxy.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.0.peer
    }

    /// The account of this connection in `budget`, which may close it at any time.
    #[must_use]
    pub fn account(&self, budget: &Arc<ClientBudget>) -> &Arc<ClientAccount> {
        self.0.account.get_or_init(|| {
            let closed = self.0.closed.clone();
            let name = format!("HTTP client {}", self.0.peer);
            ClientAccount::open(budget, name, move || closed.cancel())
        })
    }

    /// `None` until a request has needed the account.
    pub(super) fn opened_account(&self) -> Option<&Arc<ClientAccount>> {
        self.0.account.get()
    }

    pub(super) fn closed(&self) -> &CancellationToken {
        &self.0.closed
    }

    pub(super) fn lock_socket(&self) -> Option<MappedMutexGuard<'_, TcpStream>> {
        let state = self.0.state.lock();
        MutexGuard::try_map(state, |state| state.socket.as_mut().map(|(socket, _)| socket)).ok()
    }

    pub(super) fn downgrade(&self) -> Weak<SharedConnection> {
        Arc::downgrade(&self.0)
    }

    pub(super) fn came_to_full_port(&self) -> bool {
        self.0.spare_slot.is_some()
    }

    pub(super) fn begin_request(&self) -> RequestInProgress<'_> {
        self.0.state.lock().has_request = true;
        RequestInProgress(&self.0)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.idle_since().is_some()
    }

    pub(super) fn set_write_blocked(&self, is_blocked: bool) {
        self.0.state.lock().is_write_blocked = is_blocked;
    }

    /// Polls a read or a write. Fails if the socket is gone.
    pub(super) fn poll_socket<T>(
        &self,
        context: &mut Context<'_>,
        poll_io: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.0.state.lock();
        let (socket, _) = state.socket.as_mut().ok_or(io::ErrorKind::ConnectionAborted)?;
        let result = poll_io(Pin::new(socket), context);
        if result.is_ready() {
            state.active_at = Instant::now();
        }
        result
    }
}

impl SocketState {
    fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.socket.is_some() && !self.has_request && !self.is_write_blocked;
        is_idle.then_some(self.active_at)
    }
}

impl SharedConnection {
    /// `None` while a request is being answered.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        self.state.lock().idle_since()
    }

    /// Frees the socket and its slot at once, unless the connection was used after `idle_since`.
    pub(super) fn close_if_idle(&self, idle_since: Instant) {
        let mut state = self.state.lock();
        if state.idle_since() == Some(idle_since) {
            state.socket = None;
            self.closed.cancel();
        }
    }
}
