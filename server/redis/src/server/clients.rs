//! The open connections.

use std::{
    collections::BTreeMap,
    io,
    net::{Shutdown, SocketAddr},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Instant,
};

use parking_lot::{Mutex, MutexGuard};
use switchboard_process::budget::{ClientAccount, ClientBudget};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_util::sync::CancellationToken;

use crate::{RespError, limits::RESP_NAME_BYTES_MAX, results::RespResult};

#[derive(Clone)]
pub(crate) struct ClientTable {
    by_id: Arc<Mutex<BTreeMap<i64, ClientDetails>>>,
    budget: Arc<ClientBudget>,
}

pub(crate) struct ClientDetails {
    pub(crate) address: SocketAddr,
    socket: SharedSocket,
    stop: CancellationToken,
    pub(crate) connected_at: Instant,
    pub(crate) database: i64,
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) activity: Arc<ClientActivity>,
    pub(crate) account: Arc<ClientAccount>,
}

impl ClientDetails {
    /// The node's end of the connection.
    pub(crate) fn local_address(&self) -> Option<SocketAddr> {
        self.socket.lock().local_addr().ok()
    }
}

/// What changes with each command. Only the connection's own task writes it.
#[derive(Default)]
pub(crate) struct ClientActivity {
    commands: AtomicU64,
    last_command: AtomicU16,
    output_bytes: AtomicUsize,
    /// The lock is held only while the status is copied in or out.
    status: Mutex<ClientStatus>,
}

/// A connection as it was when it last read from its client.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClientStatus {
    /// `None` before the first read.
    pub(crate) read_at: Option<Instant>,
    /// The subscriptions to channels, patterns and sharded channels.
    pub(crate) subscriptions: [usize; 3],
    /// The commands after `MULTI`. `None` outside a transaction.
    pub(crate) queued_commands: Option<usize>,
    /// The bytes in the input buffer that are not parsed yet.
    pub(crate) input_bytes: usize,
    /// The unused capacity of the input buffer.
    pub(crate) free_input_bytes: usize,
    /// The arguments of a command that has not arrived whole.
    pub(crate) argument_bytes: usize,
}

impl ClientStatus {
    pub(crate) fn is_subscriber(&self) -> bool {
        self.subscriptions != [0; 3]
    }
}

/// A command's place in the table of commands, and the number of its subcommand from 1 on, or 0.
pub(crate) type FullCommandId = [u8; 2];

impl ClientActivity {
    pub(crate) fn note_command(&self, id: FullCommandId) {
        self.last_command.store(u16::from_ne_bytes(id), Relaxed);
        self.commands.store(self.commands() + 1, Relaxed);
    }

    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Relaxed)
    }

    pub(crate) fn last_command(&self) -> Option<FullCommandId> {
        (self.commands() > 0).then(|| self.last_command.load(Relaxed).to_ne_bytes())
    }

    /// Notes the bytes of replies that wait for the socket.
    pub(crate) fn set_output_bytes(&self, bytes: usize) {
        self.output_bytes.store(bytes, Relaxed);
    }

    pub(crate) fn output_bytes(&self) -> usize {
        self.output_bytes.load(Relaxed)
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, ClientStatus> {
        self.status.lock()
    }
}

/// Keeps a connection in the table until it is dropped.
pub(crate) struct ClientEntry {
    pub(crate) id: i64,
    pub(crate) address: SocketAddr,
    pub(crate) account: Arc<ClientAccount>,
    pub(crate) socket: SharedSocket,
    pub(crate) activity: Arc<ClientActivity>,
    table: ClientTable,
}

impl ClientTable {
    pub(crate) fn new(budget: Arc<ClientBudget>) -> Self {
        Self { by_id: Arc::default(), budget }
    }

    /// `stop` closes the connection after the replies that are due.
    pub(crate) fn add(
        &self,
        id: i64,
        address: SocketAddr,
        socket: SharedSocket,
        stop: CancellationToken,
    ) -> ClientEntry {
        let to_stop = stop.clone();
        let to_cut = socket.clone();
        let close = move || {
            to_stop.cancel();
            to_cut.cut();
        };
        let account = ClientAccount::open(&self.budget, format!("Redis client {address}"), close);
        let activity = Arc::new(ClientActivity::default());
        let details = ClientDetails {
            address,
            socket: socket.clone(),
            stop,
            connected_at: Instant::now(),
            database: 0,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            activity: activity.clone(),
            account: account.clone(),
        };
        self.by_id.lock().insert(id, details);
        ClientEntry { id, address, account, socket, activity, table: self.clone() }
    }

    /// Joins the lines that `describe` gives for all clients.
    pub(crate) fn describe_all(
        &self,
        describe: impl Fn(i64, &ClientDetails) -> Option<String>,
    ) -> String {
        self.by_id.lock().iter().filter_map(|(id, client)| describe(*id, client)).collect()
    }

    /// `None` if there is no such client.
    pub(crate) fn describe(
        &self,
        id: i64,
        describe: fn(i64, &ClientDetails) -> String,
    ) -> Option<String> {
        self.by_id.lock().get(&id).map(|client| describe(id, client))
    }

    /// Cuts the chosen connections without their replies, and returns their number. They leave the
    /// table at once, although their tasks may first finish a command.
    pub(crate) fn kill(&self, mut is_chosen: impl FnMut(i64, &ClientDetails) -> bool) -> usize {
        let killed = Vec::from_iter(self.by_id.lock().extract_if(.., |id, it| is_chosen(*id, it)));
        for (_, client) in &killed {
            client.stop.cancel();
            client.socket.cut();
        }
        killed.len()
    }

    pub(crate) fn close_all(&self) {
        self.by_id.lock().values().for_each(|client| client.stop.cancel());
    }

    /// Cuts the connections that should have closed.
    pub(crate) fn cut_closing(&self) {
        let clients = self.by_id.lock();
        clients.values().filter(|it| it.stop.is_cancelled()).for_each(|it| it.socket.cut());
    }

    pub(crate) fn count(&self) -> usize {
        self.by_id.lock().len()
    }
}

impl Drop for ClientEntry {
    fn drop(&mut self) {
        self.table.by_id.lock().remove(&self.id);
    }
}

/// A line of `CLIENT LIST` separates its words by spaces.
fn read_word(word: &[u8], what: &str) -> RespResult<String> {
    if !word.iter().all(u8::is_ascii_graphic) || word.len() > RESP_NAME_BYTES_MAX {
        let error = format!("ERR {what} cannot contain spaces, newlines or special characters.");
        return Err(RespError::new(error));
    }
    Ok(String::from_utf8_lossy(word).into_owned())
}

impl ClientEntry {
    fn change(&self, change: impl FnOnce(&mut ClientDetails)) {
        self.table.by_id.lock().entry(self.id).and_modify(change);
    }

    pub(crate) fn set_name(&self, name: &[u8]) -> RespResult<()> {
        read_word(name, "Client names").map(|name| self.change(|it| it.name = name))
    }

    pub(crate) fn set_database(&self, number: i64) {
        self.change(|it| it.database = number);
    }

    /// `None` until the client has set one.
    pub(crate) fn name(&self) -> Option<String> {
        let name = self.table.by_id.lock().get(&self.id).map(|it| it.name.clone());
        name.filter(|name| !name.is_empty())
    }

    pub(crate) fn set_library(&self, name: &[u8]) -> RespResult<()> {
        read_word(name, "lib-name").map(|name| self.change(|it| it.library = name))
    }

    pub(crate) fn set_library_version(&self, text: &[u8]) -> RespResult<()> {
        read_word(text, "lib-ver").map(|text| self.change(|it| it.library_version = text))
    }
}

/// The socket of a client, which another thread can cut.
///
/// Clones share the socket, and need no further file descriptor. The lock is held for one system call.
#[derive(Clone)]
pub(crate) struct SharedSocket(Arc<Mutex<TcpStream>>);

impl SharedSocket {
    pub(crate) fn new(socket: TcpStream) -> Self {
        Self(Arc::new(Mutex::new(socket)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, TcpStream> {
        self.0.lock()
    }

    /// Ends the connection, even if its event loop hangs in a write to the disk.
    pub(crate) fn cut(&self) {
        // This fails if the connection has ended already.
        let _ = socket2::SockRef::from(&*self.0.lock()).shutdown(Shutdown::Both);
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for SharedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0.lock()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0.lock()).poll_shutdown(context)
    }
}
