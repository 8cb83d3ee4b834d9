//! Accepts the connections of Redis clients.

use std::{io, net::SocketAddr, ops::RangeFrom, sync::Arc, time::Duration};

use switchboard_node::StoreNode;
use switchboard_process::{
    connections::{Admission, LimitedListener, PortRule},
    event_loops,
    tls::Identity,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use crate::{
    commands, connection, limits,
    server::{
        RespServer, StepOrder, clients::SharedSocket, passwords::RespPasswords, stats::CommandStats,
    },
    session::RespSession,
};

/// When a node goes out of service, its connections get this long for the replies that are due.
const RESP_CLOSE_WAIT: Duration = Duration::from_secs(1);
/// How often the files of the certificate are checked for changes.
const RESP_CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const PORT_RULE: PortRule = PortRule {
    name: "Redis",
    connections_max: limits::RESP_CONNECTIONS_MAX,
    files_divisor: limits::RESP_FILES_DIVISOR,
    advice: "look for a leak with `CLIENT LIST`, or add nodes",
};

/// Accepts the connections of Redis clients.
pub struct RespListener {
    listener: TcpListener,
    identity: Option<Arc<Identity>>,
    needs_key: bool,
    passwords: Option<Arc<RespPasswords>>,
    order: StepOrder,
}

impl RespListener {
    /// Serves only TLS if there is an `identity`. Clients must log in if `needs_key`, or if there are
    /// `passwords`.
    pub fn new(
        listener: TcpListener,
        identity: Option<Arc<Identity>>,
        needs_key: bool,
        passwords: Option<RespPasswords>,
        order: StepOrder,
    ) -> Self {
        Self { listener, identity, needs_key, passwords: passwords.map(Arc::new), order }
    }

    /// Serves until the shutdown. Returns the bound address.
    pub fn start(self, store: &Arc<StoreNode>) -> io::Result<SocketAddr> {
        let address = self.listener.local_addr()?;
        let tasks = store.shutdown.background();
        let mut tls = None;
        if let Some(identity) = self.identity.clone() {
            tls = Some(
                Arc::new(identity.server_config_with_tls12().map_err(io::Error::other)?).into(),
            );
            tasks.start("redis_certificate", identity, |identity| {
                identity.reload_on_change(RESP_CERTIFICATE_CHECK_INTERVAL)
            });
        }
        if let Some(passwords) = self.passwords.clone() {
            tasks.start("redis_passwords", passwords, RespPasswords::reload_on_change);
        }
        let listener = store.health.ports.limit(self.listener, PORT_RULE);
        let stats = CommandStats::new(commands::list_names(), store.values.clone());
        let server = RespServer::new(
            store.clone(),
            self.needs_key,
            self.passwords,
            address.port(),
            listener.limit().clone(),
            self.order,
            stats,
        );
        tasks.start("redis_outages", server.clone(), close_during_outages);
        let acceptor = RespAcceptor { listener, server, tls, client_ids: 1.. };
        tasks.start_borrowing("redis_listener", acceptor, |acceptor| Box::pin(acceptor.run()));
        Ok(address)
    }
}

struct RespAcceptor {
    listener: LimitedListener,
    server: Arc<RespServer>,
    tls: Option<TlsAcceptor>,
    client_ids: RangeFrom<i64>,
}

impl RespAcceptor {
    async fn run(&mut self) {
        let Self { listener, server, tls, client_ids } = self;
        for id in client_ids {
            let event_loop = event_loops::pick();
            let (socket, address, admission) =
                event_loops::accept_for(&event_loop, listener.accept()).await;
            if let Admission::Spare(spare) = admission {
                server.totals.rejected_connections.add(1);
                listener.limit().note_full();
                let refusal = refuse(socket, tls.clone(), explain_refusal(server));
                event_loop.spawn(async move {
                    tokio::select! {
                        _ = refusal => {}
                        () = spare.wait_for_dismissal() => {}
                    }
                });
                continue;
            }
            server.totals.connections.add(1);
            let Ok(socket) = prepare(socket) else { continue };
            // A child token has a lock of its own, which the connections of other loops do not share.
            let stop = server.store.shutdown.token().child_token();
            let client = server.clients.add(id, address, socket.clone(), stop.clone());
            let mut session = RespSession::new(server.clone(), client, stop);
            if let Some(reason) = server.store.health.explain_outage() {
                session.close_with(RespSession::out_of_service(&reason));
            }
            let tls = tls.clone();
            let guard = server.store.shutdown.hold();
            let values = server.store.values.clone();
            event_loop.spawn(async move {
                values.traffic().add_redis_client();
                let connections = metrics::gauge!("switchboard_store_resp_connections");
                connections.increment(1);
                if let Err(error) = serve(socket, tls, session).await {
                    tracing::debug!(id, %error, "connection of a Redis client ended");
                }
                connections.decrement(1);
                values.traffic().remove_redis_client();
                drop(admission);
                drop(values);
                drop(guard);
            });
        }
    }
}

/// The health check of a balancer accepts a node that is only full, so that its clients stay.
fn explain_refusal(server: &RespServer) -> &'static str {
    match server.store.health.explain_failed_check() {
        None => "-ERR max number of clients reached\r\n",
        Some(_) => "-TRYAGAIN this node is full and out of service\r\n",
    }
}

async fn refuse(socket: TcpStream, tls: Option<TlsAcceptor>, reply: &str) -> io::Result<()> {
    match tls {
        Some(tls) => reply_and_close(Box::pin(tls.accept(socket)).await?, reply).await,
        None => reply_and_close(socket, reply).await,
    }
}

async fn reply_and_close(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    reply: &str,
) -> io::Result<()> {
    socket.write_all(reply.as_bytes()).await?;
    socket.shutdown().await?;
    // Closing with unread commands would reset the connection, and could lose the reply.
    tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
}

/// Clients open a new connection only if theirs breaks. That is how they get to another node.
async fn close_during_outages(server: Arc<RespServer>) {
    loop {
        server.store.health.wait_for_outage().await;
        server.clients.close_all();
        sleep(RESP_CLOSE_WAIT).await;
        server.clients.cut_closing();
    }
}

fn prepare(socket: TcpStream) -> io::Result<SharedSocket> {
    socket.set_nodelay(true)?;
    // Pools keep connections idle for hours, so only the system can tell that a client is gone.
    let probes = socket2::TcpKeepalive::new().with_time(limits::RESP_KEEP_ALIVE);
    socket2::SockRef::from(&socket).set_tcp_keepalive(&probes)?;
    Ok(SharedSocket::new(socket))
}

async fn serve(
    socket: SharedSocket,
    tls: Option<TlsAcceptor>,
    session: RespSession,
) -> io::Result<()> {
    match tls {
        Some(tls) => {
            let socket =
                timeout(limits::RESP_LOGIN_TIMEOUT, Box::pin(tls.accept(socket))).await??;
            connection::serve(Box::new(socket), session).await
        }
        None => connection::serve(Box::new(socket), session).await,
    }
}
