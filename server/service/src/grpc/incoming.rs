//! Accepts the connections of a gRPC server, with TLS if the process has certificates.
//!
//! Handshakes run concurrently and count as connections of the port, and each has a timeout. So a slow
//! or malicious client delays no other.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use rustls::ServerConfig;
use switchboard_transport::{Credentials, TLS_READ_BUFFER_BYTES};
use tokio::{
    io::{BufReader, DuplexStream},
    net::TcpStream,
    runtime,
    sync::mpsc,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{either::Either, task::AbortOnDropHandle};
use tracing::{debug, warn};

use super::Caller;
use crate::{
    ProcessCertificate,
    connections::{Admission, LimitedListener},
    event_loops,
    limits::{HANDSHAKE_MAX, LOG_THROTTLE_INTERVAL},
    log_lines::LogThrottle,
};

/// Which connections a gRPC server accepts.
#[derive(Clone, Debug, Default)]
pub struct AcceptedCallers {
    /// The certificate of the server. If it is set, callers must have a certificate too.
    pub credentials: Credentials,
    /// Whether a server without certificates also accepts processes on other machines.
    pub insecure: bool,
}

type PlainOrTlsStream = Either<TcpStream, TlsStream<BufReader<TcpStream>>>;
pub(super) type SocketOrPipe = Either<PlainOrTlsStream, DuplexStream>;

pub(super) struct AcceptedConnection {
    pub(super) stream: SocketOrPipe,
    pub(super) caller: Caller,
    /// `None` for a pipe.
    pub(super) admission: Option<Admission>,
}

impl AcceptedConnection {
    fn new(stream: SocketOrPipe, caller: Caller) -> Self {
        Self { stream, caller, admission: None }
    }

    /// `None` for a pipe.
    pub(super) fn socket(&self) -> Option<&TcpStream> {
        match &self.stream {
            Either::Left(Either::Left(plain)) => Some(plain),
            Either::Left(Either::Right(tls)) => Some(tls.get_ref().0.get_ref()),
            Either::Right(_) => None,
        }
    }
}

/// Why a connection was refused.
#[derive(Debug, thiserror::Error)]
enum RefusedConnection {
    #[error("plain text from another machine needs `insecure = true` (--insecure)")]
    PlainText,
    #[error("no TLS handshake within {0:?}")]
    Timeout(Duration),
    #[error("TLS handshake failed: {0}")]
    Handshake(#[from] io::Error),
    #[error("the certificate cannot be read")]
    Certificate,
    #[error("the port is full, and the TLS handshake has not ended in time")]
    Full,
}

/// Returns the connections of `listener`, each with the event loop of its socket. The stream never ends.
pub(super) fn accept_connections(
    listener: LimitedListener,
    accepted: AcceptedCallers,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    accept_with_timeout(listener, accepted, HANDSHAKE_MAX)
}

/// Accepts connections from this process. They are trusted, because it can read the node's data anyway.
pub(super) fn accept_pipes(
    mut pipes: mpsc::Receiver<DuplexStream>,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    stream::poll_fn(move |context| pipes.poll_recv(context)).map(|pipe| {
        let accepted = AcceptedConnection::new(Either::Right(pipe), Caller::trusted());
        (event_loops::pick().id(), accepted)
    })
}

fn accept_with_timeout(
    listener: LimitedListener,
    accepted: AcceptedCallers,
    handshake_max: Duration,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    let throttle = Arc::new(LogThrottle::new(LOG_THROTTLE_INTERVAL));
    stream::unfold(listener, async |listener| {
        let event_loop = event_loops::pick();
        let socket = event_loops::accept_for(&event_loop, listener.accept()).await;
        Some(((socket, event_loop.id()), listener))
    })
    .map(move |((tcp, address, admission), event_loop)| {
        let accepted = accepted.clone();
        let throttle = throttle.clone();
        async move {
            let opened = tokio::select! {
                biased;
                opened = accept(tcp, address, &accepted, handshake_max) => opened,
                () = admission.wait_for_dismissal() => Err(RefusedConnection::Full),
            };
            match opened {
                Ok(mut connection) => {
                    connection.admission = Some(admission);
                    connection.caller.address = Some(address);
                    Some((event_loop, connection))
                }
                Err(refused) => {
                    refused.report(address, &throttle);
                    None
                }
            }
        }
    })
    // The limit of the port bounds the handshakes.
    .buffer_unordered(usize::MAX)
    .filter_map(std::future::ready)
}

async fn accept(
    tcp: TcpStream,
    address: SocketAddr,
    accepted: &AcceptedCallers,
    handshake_max: Duration,
) -> Result<AcceptedConnection, RefusedConnection> {
    // Without `TCP_NODELAY`, a small response waits until the client acknowledges the previous
    // response.
    tcp.set_nodelay(true)?;
    let Some(config) = accepted.credentials.server_config() else {
        if !accepted.insecure && !address.ip().to_canonical().is_loopback() {
            return Err(RefusedConnection::PlainText);
        }
        let stream = Either::Left(Either::Left(tcp));
        return Ok(AcceptedConnection::new(stream, Caller::trusted()));
    };
    // Each handshake runs in its own task, so that handshakes use all cores.
    let handshake = timeout(handshake_max, handshake(tcp, config));
    match AbortOnDropHandle::new(tokio::spawn(handshake)).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(_)) => Err(RefusedConnection::Timeout(handshake_max)),
        Err(error) => Err(io::Error::other(error).into()),
    }
}

async fn handshake(
    tcp: TcpStream,
    config: Arc<ServerConfig>,
) -> Result<AcceptedConnection, RefusedConnection> {
    let tcp = BufReader::with_capacity(TLS_READ_BUFFER_BYTES, tcp);
    let stream = TlsAcceptor::from(config).accept(tcp).await?;
    let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let caller = certificates.first().and_then(|certificate| ProcessCertificate::read(certificate));
    let caller = Caller::certified(caller.ok_or(RefusedConnection::Certificate)?);
    Ok(AcceptedConnection::new(Either::Left(Either::Right(stream)), caller))
}

impl RefusedConnection {
    /// The value of the label `reason` in the metric.
    fn reason(&self) -> &'static str {
        let tls_error = match self {
            Self::PlainText => return "plain_text",
            Self::Timeout(_) => return "timeout",
            Self::Certificate => return "certificate",
            Self::Full => return "full",
            Self::Handshake(error) => error.get_ref().and_then(|error| error.downcast_ref()),
        };
        match tls_error {
            Some(rustls::Error::PeerIncompatible(_)) => "tls_version",
            Some(rustls::Error::InvalidCertificate(_) | rustls::Error::NoCertificatesPresented) => {
                "certificate"
            }
            Some(rustls::Error::AlertReceived(_)) => "refused_by_client",
            Some(_) => "protocol",
            None => "closed",
        }
    }

    fn report(&self, address: SocketAddr, throttle: &LogThrottle) {
        let reason = self.reason();
        metrics::counter!("switchboard_grpc_connections_refused_total", "reason" => reason)
            .increment(1);
        // Health checks of load balancers only connect and close, so they cause no warning.
        if reason != "closed" && throttle.allows_line() {
            warn!(%address, "connection refused: {self}");
        } else {
            debug!(%address, "connection refused: {self}");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, pin_mut};
    use switchboard_transport::{KeepAlive, endpoint};
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use crate::connections::{PortRule, ServerPorts};

    /// Longest wait for any condition.
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn credentials() -> Credentials {
        let dir = tempfile::tempdir().unwrap();
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let certificate = dir.path().join("store.pem");
        let key = dir.path().join("store.key");
        std::fs::write(&certificate, issued.cert.pem()).unwrap();
        std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();
        Credentials::load(&certificate, &certificate, &key).unwrap()
    }

    #[tokio::test]
    async fn an_oversized_handshake_is_refused_without_a_wait_for_its_rest() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        // One record with the header of a ClientHello that claims to have 16 MiB.
        client.write_all(&[0x16, 3, 1, 0, 4, 1, 0xff, 0xff, 0xff]).await.unwrap();
        let (tcp, address) = listener.accept().await.unwrap();
        let accepted = AcceptedCallers { credentials: credentials(), insecure: false };
        let Err(refused) = accept(tcp, address, &accepted, TIMEOUT).await else {
            panic!("the connection was accepted");
        };
        assert_eq!(refused.reason(), "protocol", "{refused}");
    }

    #[tokio::test]
    async fn slow_handshakes_end_and_make_room_for_others() {
        let credentials = credentials();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connect = async || TcpStream::connect(address).await.unwrap();
        let silent = [connect().await, connect().await];
        let accepted = AcceptedCallers { credentials: credentials.clone(), insecure: false };
        let rule = PortRule { connections_max: silent.len(), ..PortRule::GRPC };
        let listener = ServerPorts::default().limit(listener, rule);
        let connections = accept_with_timeout(listener, accepted, Duration::from_millis(20));
        pin_mut!(connections);
        let keep_alive = KeepAlive { interval: TIMEOUT, timeout: TIMEOUT };
        let client = endpoint(&address.to_string(), TIMEOUT, keep_alive, &credentials).unwrap();
        // On a busy machine, this client may be too slow as well.
        let client = tokio::spawn(async move {
            loop {
                let _channel = client.connect().await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        assert!(timeout(TIMEOUT, connections.next()).await.expect("a connection").is_some());
        client.abort();
        let all_closed = async {
            for mut silent in silent {
                assert_eq!(silent.read(&mut [0]).await.unwrap(), 0, "closed by the server");
            }
        };
        connections.take_until(timeout(TIMEOUT, all_closed).map(Result::unwrap)).count().await;
    }
}
