//! Recognises the failed calls that no server has begun, so that even a write can be repeated.

use std::{error::Error, iter::successors};

use tonic::{ConnectError, Status};

/// True if there was no connection, or if the server closed it before it took the call.
///
/// A server that stops or is out of service sends HTTP/2's GOAWAY. Most gRPC libraries then repeat the
/// calls that it has not taken, but tonic reports them as `CANCELLED` or `INTERNAL`.
#[must_use]
pub fn was_never_sent(status: &Status) -> bool {
    successors(status.source(), |&error| error.source()).any(precedes_the_call)
}

fn precedes_the_call(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        // The request was still in hyper's queue.
        return error.is_canceled();
    }
    if let Some(error) = error.downcast_ref::<h2::Error>() {
        // h2 gives this error only to streams above the last one that the GOAWAY names.
        let is_graceful = error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
        return is_graceful && error.is_remote();
    }
    error.is::<ConnectError>()
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2::handshake;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tonic::{body::Body, codegen::http::Request};

    use super::*;

    const PREFACE_BYTES: usize = 24;
    const HEADERS: u8 = 1;
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    fn build_request() -> Request<Body> {
        Request::post("http://store/call").body(Body::empty()).unwrap()
    }

    async fn read_until_headers(socket: &mut DuplexStream) {
        socket.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        let mut head = [0; 9];
        while head[3] != HEADERS {
            socket.read_exact(&mut head).await.unwrap();
            let length = usize::from(u16::from_be_bytes([head[1], head[2]]));
            socket.read_exact(&mut vec![0; length]).await.unwrap();
        }
    }

    /// The status of a call on stream 1, whose server sends a GOAWAY and no response.
    async fn call_until_go_away(last_stream: u8) -> Status {
        let (client, mut server) = duplex(1 << 16);
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        tokio::spawn(connection);
        let response = sender.send_request(build_request());
        read_until_headers(&mut server).await;
        let go_away = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, 0];
        server.write_all(&EMPTY_SETTINGS).await.unwrap();
        server.write_all(&go_away).await.unwrap();
        server.shutdown().await.unwrap();
        Status::from_error(response.await.unwrap_err().into())
    }

    #[tokio::test]
    async fn a_call_that_meets_a_go_away_was_sent_only_if_the_server_has_taken_it() {
        assert!(was_never_sent(&call_until_go_away(0).await));
        assert!(!was_never_sent(&call_until_go_away(1).await));
    }

    #[tokio::test]
    async fn a_call_that_is_queued_when_its_connection_ends_was_never_sent() {
        let (client, _server) = duplex(1 << 16);
        let (mut sender, connection) =
            handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
        let response = sender.send_request(build_request());
        drop(connection);
        assert!(was_never_sent(&Status::from_error(response.await.unwrap_err().into())));
    }

    #[test]
    fn a_status_from_the_server_may_follow_an_effect() {
        assert!(!was_never_sent(&Status::cancelled("operation was canceled")));
    }
}
