//! Opens the connection for a request: to its server, through a tunnel, or to a forwarding proxy.

use std::{
    error::Error,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use hyper::{
    HeaderMap, Uri, header,
    rt::{Read, ReadBufCursor, Write},
};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::legacy::connect::{Connected, Connection, HttpConnector, proxy::Tunnel},
    rt::TokioIo,
};
use tokio::net::TcpStream;
use tonic::codegen::Service;

use super::{
    USER_AGENT, describe_with_causes,
    proxies::{Proxies, is_tunneled},
};
use crate::limits::REQUEST_CONNECT_TIMEOUT;

type ConnectError = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct ProxyConnector {
    tcp: HttpConnector,
    to_proxy: HttpsConnector<HttpConnector>,
    proxies: Arc<Proxies>,
}

impl ProxyConnector {
    pub(super) fn new(tls: rustls::ClientConfig, proxies: Arc<Proxies>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(REQUEST_CONNECT_TIMEOUT));
        Self { to_proxy: (tcp.clone(), tls).into(), tcp, proxies }
    }

    async fn connect(mut self, uri: Uri) -> Result<ProxyStream, ConnectError> {
        let Some(proxy) = self.proxies.find(&uri)? else {
            let stream = MaybeHttpsStream::Http(self.tcp.call(uri).await?);
            return Ok(ProxyStream { stream, is_forwarding: false });
        };
        let is_forwarding = !is_tunneled(&uri);
        let stream = if is_forwarding {
            self.to_proxy.call(proxy.uri().clone()).await
        } else {
            let mut headers = HeaderMap::from_iter([(header::USER_AGENT, USER_AGENT)]);
            headers.extend(proxy.basic_auth().map(|it| (header::PROXY_AUTHORIZATION, it.clone())));
            let mut tunnel = Tunnel::new(proxy.uri().clone(), self.to_proxy).with_headers(headers);
            tunnel.call(uri).await.map_err(Into::into)
        };
        match stream {
            Ok(stream) => Ok(ProxyStream { stream, is_forwarding }),
            Err(error) => {
                Err(format!("proxy {}: {}", proxy.uri(), describe_with_causes(&*error)).into())
            }
        }
    }
}

impl Service<Uri> for ProxyConnector {
    type Response = ProxyStream;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<ProxyStream, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// A connection that tells hyper whether its requests need the whole URL in their first line.
pub(super) struct ProxyStream {
    stream: MaybeHttpsStream<TokioIo<TcpStream>>,
    is_forwarding: bool,
}

impl Connection for ProxyStream {
    fn connected(&self) -> Connected {
        self.stream.connected().proxy(self.is_forwarding)
    }
}

impl Read for ProxyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for ProxyStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Without vectored writes, hyper copies each body into a buffer that the connection keeps.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http_client::tls_config;

    #[tokio::test]
    async fn a_connection_takes_a_head_and_a_body_in_one_write() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let uri = format!("http://{}", server.local_addr().unwrap()).parse().unwrap();
        let no_proxies = Arc::new(Proxies::from_variables(|_| None));
        let connector = ProxyConnector::new(tls_config([]).unwrap(), no_proxies);
        let mut stream = connector.connect(uri).await.unwrap();
        assert!(stream.is_write_vectored());
        let slices = [b"head", b"body"].map(|it| io::IoSlice::new(it));
        let write =
            std::future::poll_fn(|it| Pin::new(&mut stream).poll_write_vectored(it, &slices));
        assert_eq!(write.await.unwrap(), 8);
    }
}
