//! The open connections, and `CLIENT`.

use std::{collections::BTreeMap, net::SocketAddr, ops::RangeInclusive, sync::Arc, time::Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::buffers::{BufferBudget, ClientBuffers};
use super::socket::SharedSocket;
use crate::{
    RespError, RespReply,
    limits::{RESP_EVICTION_PAUSE, RESP_NAME_BYTES_MAX},
    replies::{quote, unknown_subcommand},
    results::RespResult,
};

#[derive(Clone)]
pub(crate) struct ClientTable {
    by_id: Arc<Mutex<BTreeMap<i64, ClientDetails>>>,
    budget: Arc<BufferBudget>,
}

struct ClientDetails {
    buffers: Arc<ClientBuffers>,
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
    pub(crate) buffers: Arc<ClientBuffers>,
    table: ClientTable,
}

impl ClientTable {
    pub(crate) fn new(budget: Arc<BufferBudget>) -> Self {
        Self { by_id: Arc::default(), budget }
    }

    /// Keeps the buffers of all clients within their limit. Does not return.
    pub(crate) async fn enforce_buffer_limit(self) {
        loop {
            self.cut_largest(self.budget.wait_for_excess().await);
            tokio::time::sleep(RESP_EVICTION_PAUSE).await;
        }
    }

    /// Cuts connections that have at least `excess` bytes together.
    fn cut_largest(&self, mut excess: usize) {
        let clients = self.by_id.lock();
        let mut by_size = Vec::from_iter(clients.values().map(|it| (it.buffers.bytes(), it)));
        by_size.sort_unstable_by_key(|(bytes, _)| *bytes);
        while excess > 0
            && let Some((bytes @ 1.., client)) = by_size.pop()
        {
            if !client.stop.is_cancelled() {
                tracing::warn!(address = %client.address, bytes, "closing the Redis client with the largest buffers: all together are at their limit");
            }
            client.stop.cancel();
            client.socket.cut();
            excess = excess.saturating_sub(bytes);
        }
    }

    /// `stop` closes the connection after the replies that are due.
    pub(crate) fn add(
        &self,
        id: i64,
        address: SocketAddr,
        socket: SharedSocket,
        stop: CancellationToken,
    ) -> ClientEntry {
        let (connected_at, [name, library, library_version]) = (Instant::now(), Default::default());
        let buffers = ClientBuffers::new(self.budget.clone());
        let details = ClientDetails {
            buffers: buffers.clone(),
            address,
            socket,
            stop,
            connected_at,
            database: 0,
            name,
            library,
            library_version,
        };
        self.by_id.lock().insert(id, details);
        ClientEntry { id, address, buffers, table: self.clone() }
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

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::limits::RESP_BUFFER_STEP_BYTES;

    #[tokio::test]
    async fn only_the_largest_client_is_closed_and_its_running_transaction_counts() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let table = ClientTable::new(BufferBudget::new(6 * RESP_BUFFER_STEP_BYTES));
        let mut clients = Vec::new();
        for (id, size) in [(1, 2), (2, 1), (3, 2)] {
            let socket = SharedSocket::new(TcpStream::connect(address).await.unwrap());
            let client = table.add(id, address, socket, CancellationToken::new());
            client.buffers.set_own_bytes(size * RESP_BUFFER_STEP_BYTES);
            clients.push(client);
        }
        let enforce_limit = || {
            assert!(table.clone().enforce_buffer_limit().now_or_never().is_none());
            Vec::from_iter(table.by_id.lock().values().map(|it| it.stop.is_cancelled()))
        };
        drop(clients[0].buffers.charge_task(2 * RESP_BUFFER_STEP_BYTES));
        assert_eq!(enforce_limit(), [false; 3]);
        let _running = clients[1].buffers.charge_task(2 * RESP_BUFFER_STEP_BYTES);
        assert_eq!(enforce_limit(), [false, true, false]);
    }
}
