//! A link to a store that can lose all its packets.

use std::{
    future::{pending, poll_fn},
    net::SocketAddr,
    pin::pin,
    sync::Arc,
    task::Poll,
};

use parking_lot::Mutex;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinHandle,
};

use super::FakeStore;

/// The connections that wait to be accepted. Beyond these, the kernel ignores new ones.
const BACKLOG: u32 = 16;

/// Forwards bytes between clients and a store. After `silence` it forwards nothing, but keeps its
/// connections open.
pub(crate) struct SilencingProxy {
    pub(crate) address: String,
    listener: Arc<TcpListener>,
    accepting: JoinHandle<()>,
    /// Locked while bytes are forwarded, so that none pass after `silence` has returned.
    is_silent: Arc<Mutex<bool>>,
}

impl SilencingProxy {
    pub(crate) async fn to(store: &FakeStore) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = Arc::new(socket.listen(BACKLOG).unwrap());
        let address = listener.local_addr().unwrap().to_string();
        let is_silent = Arc::new(Mutex::new(false));
        let accepting =
            tokio::spawn(accept(listener.clone(), store.shared.address, is_silent.clone()));
        Self { address, listener, accepting, is_silent }
    }

    pub(crate) fn silence(&self) {
        *self.is_silent.lock() = true;
    }

    /// Like `silence`, and a connect gets no answer either, as behind a firewall that drops packets.
    pub(crate) async fn drop_packets(&mut self) {
        self.silence();
        self.accepting.abort();
        let _ = (&mut self.accepting).await;
        for _ in 0..2 * BACKLOG {
            let mut filler = Box::pin(TcpStream::connect(self.listener.local_addr().unwrap()));
            let started = futures::poll!(&mut filler);
            tokio::spawn(async move {
                let _kept_open = (filler, started);
                pending::<()>().await;
            });
        }
    }
}

async fn accept(listener: Arc<TcpListener>, store: SocketAddr, is_silent: Arc<Mutex<bool>>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(forward(client, store, is_silent.clone()));
    }
}

async fn forward(mut client: TcpStream, store: SocketAddr, is_silent: Arc<Mutex<bool>>) {
    let mut server = TcpStream::connect(store).await.unwrap();
    let mut copy = pin!(tokio::io::copy_bidirectional(&mut client, &mut server));
    let copy_unless_silent = poll_fn(|context| {
        let is_silent = is_silent.lock();
        if *is_silent { Poll::Pending } else { copy.as_mut().poll(context) }
    });
    let _ = copy_unless_silent.await;
}
