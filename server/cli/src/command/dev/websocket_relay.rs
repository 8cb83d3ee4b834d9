//! Passes the WebSocket of the web chat on to the gateway. So the page needs only its own address,
//! also behind a proxy or with other ports of a container.

use std::error::Error;
use std::net::SocketAddr;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use hyper::{client::conn::http1, upgrade};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

pub(super) async fn relay(gateway: SocketAddr, request: Request) -> Response {
    connect(gateway, request).await.unwrap_or_else(|error| {
        (StatusCode::BAD_GATEWAY, format!("the gateway does not answer: {error}\n")).into_response()
    })
}

async fn connect(
    gateway: SocketAddr,
    mut request: Request,
) -> Result<Response, Box<dyn Error + Send + Sync>> {
    // The address of all interfaces stands for this machine in a connection.
    let stream = TcpStream::connect(gateway).await?;
    stream.set_nodelay(true)?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    let browser = upgrade::on(&mut request);
    *request.uri_mut() = Uri::from_static("/");
    let mut response = sender.send_request(request.map(|_| Body::empty())).await?;
    let gateway = upgrade::on(&mut response);
    tokio::spawn(async move {
        if let (Ok(browser), Ok(gateway)) = tokio::join!(browser, gateway) {
            // Either side notices by itself that the connection has failed.
            let _ =
                copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(gateway)).await;
        }
    });
    Ok(response.map(Body::new))
}
