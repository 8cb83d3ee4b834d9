//! Accepts the connections of a gRPC server, with TLS if the process has certificates.
//!
//! Each handshake has a timeout, and the number of concurrent handshakes is limited. So a slow or
//! malicious client can delay the new connections of other clients, but never their calls.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use rustls::ServerConfig;
use switchboard_transport::{Credentials, TLS_READ_BUFFER_BYTES};
use tokio::{
    io::{BufReader, DuplexStream},
    net::{TcpListener, TcpStream},
    runtime,
    sync::mpsc,
    time::timeout,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::{either::Either, task::AbortOnDropHandle};
use tracing::{debug, warn};

use super::Caller;
use crate::{
    ProcessCertificate, event_loops,
    limits::{ACCEPT_RETRY_PAUSE, HANDSHAKE_MAX, HANDSHAKES_MAX, LOG_THROTTLE_INTERVAL},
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

/// Bounds of the TLS handshakes of one listener.
#[derive(Clone, Copy)]
struct HandshakeLimits {
    at_once: usize,
    duration: Duration,
}

type PlainOrTlsStream = Either<TcpStream, TlsStream<BufReader<TcpStream>>>;
pub(super) type SocketOrPipe = Either<PlainOrTlsStream, DuplexStream>;

pub(super) struct AcceptedConnection {
    pub(super) stream: SocketOrPipe,
    pub(super) caller: Caller,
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
}

/// Returns the connections of `listener`, each with the event loop of its socket. The stream never ends.
pub(super) fn accept_connections(
    listener: TcpListener,
    accepted: AcceptedCallers,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    let limits = HandshakeLimits { at_once: HANDSHAKES_MAX, duration: HANDSHAKE_MAX };
    accept_with_limits(listener, accepted, limits)
}

/// Accepts connections from this process. They are trusted, because it can read the node's data anyway.
pub(super) fn accept_pipes(
    mut pipes: mpsc::Receiver<DuplexStream>,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    stream::poll_fn(move |context| pipes.poll_recv(context)).map(|pipe| {
        let accepted =
            AcceptedConnection { stream: Either::Right(pipe), caller: Caller::trusted() };
        (event_loops::pick().id(), accepted)
    })
}

fn accept_with_limits(
    listener: TcpListener,
    accepted: AcceptedCallers,
    limits: HandshakeLimits,
) -> impl Stream<Item = (runtime::Id, AcceptedConnection)> + Send {
    let throttle = Arc::new(LogThrottle::new(LOG_THROTTLE_INTERVAL));
    stream::unfold(listener, async |listener| {
        let accept = accept_socket(&listener);
        let event_loop = event_loops::pick();
        Some(((event_loops::accept_for(&event_loop, accept).await, event_loop.id()), listener))
    })
    .map(move |((tcp, address), event_loop)| {
        let (accepted, throttle) = (accepted.clone(), throttle.clone());
        async move {
            match accept(tcp, address, &accepted, limits.duration).await {
                Ok(connection) => Some((event_loop, connection)),
                Err(refused) => {
                    refused.report(address, &throttle);
                    None
                }
            }
        }
    })
    .buffer_unordered(limits.at_once)
    .filter_map(std::future::ready)
}

/// Tries again after an error, such as too many open files.
async fn accept_socket(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_PAUSE).await,
        }
    }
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
        return Ok(AcceptedConnection { stream, caller: Caller::trusted() });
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
    Ok(AcceptedConnection { stream: Either::Left(Either::Right(stream)), caller })
}

impl RefusedConnection {
    /// The value of the label `reason` in the metric.
    fn reason(&self) -> &'static str {
        let tls_error = match self {
            Self::PlainText => return "plain_text",
            Self::Timeout(_) => return "timeout",
            Self::Certificate => return "certificate",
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
    use futures::pin_mut;
    use switchboard_transport::{KeepAlive, endpoint};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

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
        let limits = HandshakeLimits { at_once: silent.len(), duration: Duration::from_millis(20) };
        let connections = accept_with_limits(listener, accepted, limits);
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
        for mut silent in silent {
            assert_eq!(silent.read(&mut [0]).await.unwrap(), 0, "closed by the server");
        }
    }
}
