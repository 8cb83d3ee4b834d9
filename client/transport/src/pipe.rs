//! Connections to a gRPC server in the same process. They need no socket and no certificate.

use std::{
    io,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{DuplexStream, duplex},
    sync::mpsc,
};
use tonic::{codegen::Service, transport::Uri};

/// Maximum number of bytes that wait in each direction of a pipe.
const PIPE_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of pipes that wait to be accepted.
const UNACCEPTED_PIPES_MAX: usize = 4;

/// Opens pipes to one server.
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
