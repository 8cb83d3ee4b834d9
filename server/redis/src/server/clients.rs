//! The open connections, and `CLIENT`.

use std::{
    collections::BTreeMap,
    io,
    net::{Shutdown, SocketAddr},
    ops::RangeInclusive,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Instant,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use switchboard_process::budget::{ClientAccount, ClientBudget};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tokio_util::sync::CancellationToken;

use crate::{
    RespError, RespReply,
    limits::RESP_NAME_BYTES_MAX,
    replies::{quote, unknown_subcommand},
    results::RespResult,
};

#[derive(Clone)]
pub(crate) struct ClientTable {
    by_id: Arc<Mutex<BTreeMap<i64, ClientDetails>>>,
    budget: Arc<ClientBudget>,
}

struct ClientDetails {
    address: SocketAddr,
    socket: SharedSocket,
    stop: CancellationToken,
    connected_at: Instant,
    database: i64,
    name: String,
    library: String,
    library_version: String,
}

/// Keeps a connection in the table until it is dropped.
pub(crate) struct ClientEntry {
    pub(crate) id: i64,
    pub(crate) address: SocketAddr,
    pub(crate) account: Arc<ClientAccount>,
    pub(crate) socket: SharedSocket,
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
        let details = ClientDetails {
            address,
            socket: socket.clone(),
            stop: stop.clone(),
            connected_at: Instant::now(),
            database: 0,
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
        };
        let to_cut = socket.clone();
        let close = move || {
            stop.cancel();
            to_cut.cut();
        };
        let account = ClientAccount::open(&self.budget, format!("Redis client {address}"), close);
        self.by_id.lock().insert(id, details);
        ClientEntry { id, address, account, socket, table: self.clone() }
    }

    pub(crate) fn describe(&self, ids: RangeInclusive<i64>) -> RespReply {
        RespReply::Verbatim(self.by_id.lock().range(ids).map(describe).collect())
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

fn describe((id, client): (&i64, &ClientDetails)) -> String {
    let ClientDetails { address, connected_at, database, name, library, library_version, .. } =
        client;
    format!(
        "id={id} addr={address} name={name} age={} db={database} lib-name={library} \
         lib-ver={library_version}\n",
        connected_at.elapsed().as_secs()
    )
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

    /// `CLIENT`, except for `CLIENT LIST`.
    pub(crate) fn answer(&self, subcommand: &[u8], arguments: &[Bytes]) -> RespResult {
        let first = arguments.first().map(|it| quote(it).to_ascii_lowercase()).unwrap_or_default();
        match (&quote(subcommand).to_ascii_lowercase()[..], &first[..], arguments) {
            ("id", _, []) => return Ok(RespReply::Integer(self.id)),
            ("getname", _, []) => {
                let name = self.table.by_id.lock().get(&self.id).map(|it| it.name.clone());
                return Ok(RespReply::Bulk(name.filter(|it| !it.is_empty()).map(Bytes::from)));
            }
            ("info", _, []) => return Ok(self.table.describe(self.id..=self.id)),
            ("setname", _, [name]) => self.set_name(name)?,
            ("setinfo", "lib-name", [_, name]) => {
                read_word(name, "lib-name").map(|name| self.change(|it| it.library = name))?;
            }
            ("setinfo", "lib-ver", [_, text]) => {
                read_word(text, "lib-ver")
                    .map(|text| self.change(|it| it.library_version = text))?;
            }
            // Nothing is evicted, so nothing has to be spared.
            ("no-evict" | "no-touch", "on" | "off", [_]) | ("setinfo", _, [_, _]) => {}
            ("list" | "no-evict" | "no-touch", ..) => return Err(RespError::SYNTAX),
            (name @ ("id" | "getname" | "info" | "setname" | "setinfo"), ..) => {
                return Err(RespError::argument_count(&format!("client|{name}")));
            }
            (name, ..) => {
                return Err(unknown_subcommand(
                    name,
                    "ID, INFO, LIST, GETNAME, SETNAME or SETINFO",
                ));
            }
        }
        Ok(RespReply::OK)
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
