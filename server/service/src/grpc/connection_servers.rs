//! Gives each connection a server of tonic, on the event loop of its socket. tonic spawns the tasks
//! of a connection where its server runs, and closes connections gracefully only with their server.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::pending,
    io,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::{Stream, StreamExt as _, stream};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    runtime,
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tonic::transport::{Error, Server, server::Connected};

use super::{
    Caller,
    dispatch::Dispatcher,
    incoming::{AcceptedConnection, SocketOrPipe},
    outage::ClientConnection,
    silence::SilenceWatch,
};
use crate::{
    Readiness,
    budget::{ClientAccount, ClientBudget, DeliveryWatch},
    event_loops,
};

/// How long calls in flight may take to end after the caller's certificate has expired.
const EXPIRED_CALLS_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) struct ConnectionServers {
    pub(super) server: Server,
    pub(super) dispatcher: Dispatcher,
    pub(super) budget: Option<Arc<ClientBudget>>,
    pub(super) ping_interval: Duration,
    pub(super) readiness: Readiness,
    pub(super) shutdown: CancellationToken,
}

impl ConnectionServers {
    /// Serves until `shutdown` is cancelled and all calls have ended.
    pub(super) async fn serve(
        self,
        incoming: impl Stream<Item = (runtime::Id, AcceptedConnection)>,
    ) -> Result<(), Error> {
        let event_loops: HashMap<_, _> = event_loops::all()
            .into_iter()
            .map(|event_loop| (event_loop.id(), event_loop))
            .collect();
        let server_end = CancellationToken::new();
        let _ends_connections_on_drop = server_end.clone().drop_guard();
        let mut servers = JoinSet::new();
        {
            // The end of this block closes the listener.
            let mut incoming = pin!(incoming);
            loop {
                tokio::select! {
                    biased;
                    () = self.shutdown.cancelled() => break,
                    Some(ended) = servers.join_next() => ended.unwrap_or(Ok(()))?,
                    Some((event_loop, connection)) = incoming.next() => {
                        let serving = self.serve_connection(connection, &server_end);
                        servers.spawn_on(serving, &event_loops[&event_loop]);
                    }
                }
            }
        }
        while let Some(ended) = servers.join_next().await {
            ended.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    fn serve_connection(
        &self,
        mut accepted: AcceptedConnection,
        server_end: &CancellationToken,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let spare_slot = accepted.admission.as_ref().map(|it| it.spare_slot().cloned());
        let client = spare_slot.map(|spare| ClientConnection::new(&self.readiness, spare));
        accepted.caller.connection.clone_from(&client);
        let certificate_life = accepted.caller.remaining_certificate_life();
        let closed = CancellationToken::new();
        let cut = server_end.child_token();
        if client.is_some()
            && let Some(budget) = &self.budget
        {
            let name = format!("gRPC client {}", accepted.caller.name().unwrap_or("in plain text"));
            let cut = cut.clone();
            accepted.caller.account = Some(ClientAccount::open(budget, name, move || cut.cancel()));
        }
        let connection = ServedConnection::new(
            accepted,
            self.ping_interval,
            cut.clone(),
            closed.clone().drop_guard(),
        );
        let close = self.shutdown.child_token();
        let supervision = supervise(client, certificate_life, close.clone(), cut);
        let server_close = closed.clone();
        let close = async move {
            server_close.run_until_cancelled(close.cancelled()).await;
        };
        // The server would close its connection at the end of this stream.
        let only_connection =
            stream::iter([Ok::<_, Infallible>(connection)]).chain(stream::pending());
        let server = self.server.clone();
        let serving =
            server.serve_with_incoming_shutdown(self.dispatcher.clone(), only_connection, close);
        async move { tokio::join!(serving, closed.run_until_cancelled(supervision)).0 }
    }
}

/// Cancels `close` to send HTTP/2's GOAWAY, after which calls in flight go on. Cancels `cut` to end
/// them too.
///
/// The life of a certificate is measured from the handshake. So a system clock that jumps does not
/// cut a node off from its cluster.
async fn supervise(
    client: Option<Arc<ClientConnection>>,
    certificate_life: Duration,
    close: CancellationToken,
    cut: CancellationToken,
) {
    let Some(client) = client else { return };
    let close_if_unwanted = async {
        client.wait_until_unwanted().await;
        close.cancel();
        pending().await
    };
    let close_at_expiry = async {
        sleep(certificate_life).await;
        close.cancel();
        sleep(EXPIRED_CALLS_TIME_MAX).await;
    };
    tokio::select! {
        () = close_if_unwanted => {}
        () = close_at_expiry => {}
        () = client.wait_for_dismissal() => {}
    }
    cut.cancel();
}

/// A connection that its server can cut, and that ends with its server.
///
/// tonic runs each connection in a task of its own, which outlives the server until the client answers.
/// That task holds the handlers, so a silent client would keep the data directory locked.
pub(super) struct ServedConnection {
    accepted: AcceptedConnection,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    delivery: DeliveryWatch,
    ping_interval: Duration,
    /// Started by the first wait, so that its timer belongs to the connection's event loop.
    silence: Option<SilenceWatch>,
    _reports_close: DropGuard,
}

impl ServedConnection {
    pub(super) fn new(
        accepted: AcceptedConnection,
        ping_interval: Duration,
        cut: CancellationToken,
        reports_close: DropGuard,
    ) -> Self {
        let cut = Box::pin(cut.cancelled_owned());
        Self {
            accepted,
            cut,
            delivery: DeliveryWatch::default(),
            ping_interval,
            silence: None,
            _reports_close: reports_close,
        }
    }

    /// Polls a read or a write. Once the connection is cut, it fails instead of waiting.
    fn poll_stream<T>(
        &mut self,
        context: &mut Context<'_>,
        poll_io: impl FnOnce(Pin<&mut SocketOrPipe>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        match poll_io(Pin::new(&mut self.accepted.stream), context) {
            Poll::Pending => {
                if self.poll_is_client_lost(context) {
                    return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                }
                let end = self.cut.as_mut().poll(context);
                end.map(|()| Err(io::ErrorKind::ConnectionAborted.into()))
            }
            ready => ready,
        }
    }

    /// Also measures the pace of the client. Only a connection with an account is watched.
    fn poll_is_client_lost(&mut self, context: &mut Context<'_>) -> bool {
        let Some(account) = &self.accepted.caller.account else { return false };
        if account.is_sending() {
            self.delivery.poll_delivery(context, account, || self.accepted.socket());
        }
        let silence = self.silence.get_or_insert_with(|| SilenceWatch::new(self.ping_interval));
        silence.poll_is_lost(context, || account.count_undelivered(self.accepted.socket()?))
    }

    fn note_written(&mut self, result: &Poll<io::Result<usize>>) {
        let Some(account) = &self.accepted.caller.account else { return };
        let Poll::Ready(Ok(bytes)) = result else { return };
        self.delivery.note_written(account, *bytes);
        self.silence.iter_mut().for_each(|silence| silence.note_written(*bytes));
    }
}

impl Connected for ServedConnection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.accepted.caller.clone()
    }
}

impl AsyncRead for ServedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = self.poll_stream(context, |stream, context| stream.poll_read(context, buffer));
        if result.is_ready() {
            self.silence.iter_mut().for_each(SilenceWatch::note_read);
        }
        result
    }
}

impl AsyncWrite for ServedConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = self.poll_stream(context, |stream, context| stream.poll_write(context, bytes));
        self.note_written(&result);
        result
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = self
            .poll_stream(context, |stream, context| stream.poll_write_vectored(context, slices));
        self.note_written(&result);
        result
    }

    fn is_write_vectored(&self) -> bool {
        self.accepted.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_stream(context, |stream, context| stream.poll_shutdown(context))
    }
}
