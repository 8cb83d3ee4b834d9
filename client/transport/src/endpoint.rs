//! Connections to other processes, and to a server in the same process. Pings detect that the other
//! process is gone.

use std::{
    io,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use tokio::{
    io::{DuplexStream, duplex},
    sync::mpsc,
};
use tonic::{
    codegen::Service,
    transport::{Channel, Error, Uri},
};

use crate::{
    ConnectionCheck, Credentials,
    connector::{ConnectFailure, TimedConnector},
};

/// Maximum number of bytes that wait in each direction of a pipe.
const PIPE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of pipes that wait to be accepted.
const UNACCEPTED_PIPES_MAX: usize = 4;
/// The largest window of HTTP/2. The windows of the streams bound a client's memory.
///
/// `h2` closes a connection whose unread small frames cost more than half of this window, at up to
/// 255 bytes each. It also counts the late responses to cancelled calls.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// HTTP/2 pings on a connection that receives no data. A process that has lost its power or its
/// network does not close its connections, so only an unanswered ping shows that the process is
/// gone.
#[derive(Debug, Clone, Copy)]
pub struct KeepAlive {
    /// How long a connection receives no data before a ping is sent.
    pub interval: Duration,
    /// How long the answer to a ping may take before the connection is closed.
    pub timeout: Duration,
}

/// The address of a process, and the credentials for connections to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    endpoint: tonic::transport::Endpoint,
    connect_timeout: Duration,
    credentials: Credentials,
    pipe: Option<PipeConnector>,
    check: Option<ConnectionCheck>,
}

/// The endpoint of the process at `address`, which is `host:port`.
///
/// # Errors
/// If `address` cannot be part of a URI.
pub fn endpoint(
    address: &str,
    connect_timeout: Duration,
    keep_alive: KeepAlive,
    credentials: &Credentials,
) -> Result<Endpoint, Error> {
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(keep_alive.interval)
        .keep_alive_timeout(keep_alive.timeout)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // After a pause, a server answers calls that were cancelled long ago. Each answer would
        // count as its error.
        .http2_max_local_error_reset_streams(None);
    let credentials = credentials.clone();
    Ok(Endpoint { endpoint, connect_timeout, credentials, pipe: None, check: None })
}

impl Endpoint {
    /// Sets the HTTP/2 flow control window of each stream. A stream that is not read blocks no other.
    #[must_use]
    pub fn stream_window(mut self, bytes: u32) -> Self {
        self.endpoint = self.endpoint.initial_stream_window_size(bytes);
        self
    }

    /// Makes [`Self::connect_lazy`] open a pipe instead of a socket.
    #[doc(hidden)]
    #[must_use]
    pub fn through_pipe(self, pipe: Option<PipeConnector>) -> Self {
        Self { pipe, ..self }
    }

    /// Makes each new connection pass `check` before its first call.
    #[doc(hidden)]
    #[must_use]
    pub fn checked_by(self, check: ConnectionCheck) -> Self {
        Self { check: Some(check), ..self }
    }

    /// Sets how long a call may take. Default: no limit.
    #[must_use]
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.endpoint = self.endpoint.timeout(timeout);
        self
    }

    /// Connects.
    ///
    /// # Errors
    /// If the process cannot be reached, or if one process refuses the certificate of the other.
    pub async fn connect(&self) -> Result<Channel, Error> {
        self.connect_boxed().await
    }

    /// Without the box, each crate that connects would compile the HTTP/2 client again.
    fn connect_boxed(&self) -> BoxFuture<'_, Result<Channel, Error>> {
        Box::pin(async {
            let endpoint = &self.endpoint;
            let tcp = self.tcp_connector();
            match self.credentials.connector(&tcp) {
                Some(tls) => endpoint.connect_with_connector(self.limit_time(tls, None)).await,
                None => endpoint.connect_with_connector(self.limit_time(tcp, None)).await,
            }
        })
    }

    /// Returns a channel that connects at its first use, and again after a failure. For concurrent
    /// calls, use a [`SharedConnection`](crate::SharedConnection).
    #[must_use]
    pub fn connect_lazy(&self) -> Channel {
        self.build_lazy_channel(None)
    }

    pub(crate) fn build_lazy_channel(&self, failure: Option<ConnectFailure>) -> Channel {
        let endpoint = &self.endpoint;
        if let Some(pipe) = self.pipe.clone() {
            return endpoint.connect_with_connector_lazy(self.limit_time(pipe, failure));
        }
        let tcp = self.tcp_connector();
        match self.credentials.connector(&tcp) {
            Some(tls) => endpoint.connect_with_connector_lazy(self.limit_time(tls, failure)),
            None => endpoint.connect_with_connector_lazy(self.limit_time(tcp, failure)),
        }
    }

    fn tcp_connector(&self) -> HttpConnector {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        // The addresses of a host name share this time, so a silent one does not hide the others.
        tcp.set_connect_timeout(Some(self.connect_timeout));
        tcp
    }

    fn limit_time<C>(&self, inner: C, failure: Option<ConnectFailure>) -> TimedConnector<C> {
        TimedConnector { inner, time_max: self.connect_timeout, failure, check: self.check.clone() }
    }
}

/// Connects to a gRPC server in the same process. Such a connection needs no socket and no
/// certificate.
#[derive(Clone, Debug)]
pub struct PipeConnector(mpsc::Sender<DuplexStream>);

impl PipeConnector {
    /// Also returns the server's ends of the pipes.
    #[must_use]
    pub fn with_listener() -> (Self, mpsc::Receiver<DuplexStream>) {
        let (connector, listener) = mpsc::channel(UNACCEPTED_PIPES_MAX);
        (Self(connector), listener)
    }
}

impl Service<Uri> for PipeConnector {
    type Response = TokioIo<DuplexStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let server = self.0.clone();
        Box::pin(async move {
            let (own_end, server_end) = duplex(PIPE_BYTES_MAX);
            server.send(server_end).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(TokioIo::new(own_end))
        })
    }
}
