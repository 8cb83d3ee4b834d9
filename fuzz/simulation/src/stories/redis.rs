//! A story of a web server that reaches the Redis port through a load balancer.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::scene::Scene;
use crate::cluster::FOUNDERS;
use crate::host::Port;

/// The timeout of the balancer's check, and of the web server's command.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The balancer keeps to one node for as long as that says that it is ready. So a node must either
/// serve, or admit that it cannot.
pub(super) async fn write_through_balancer(scene: Scene) -> Result<()> {
    let command = format!("SET {} session\r\n", scene.user);
    let write = async {
        let first = rand::random_range(0..FOUNDERS.len());
        for node in FOUNDERS.iter().cycle().skip(first) {
            let check = "GET /readyz HTTP/1.1\r\nhost: localhost\r\n\r\n";
            while is_answer(node.address(Port::Http), check, "HTTP/1.1 200").await {
                if is_answer(node.address(Port::Redis), &command, "+OK").await {
                    return Ok::<(), Infallible>(());
                }
                sleep(RETRY_PAUSE).await;
            }
            sleep(RETRY_PAUSE).await;
        }
        unreachable!("the nodes take turns without end")
    };
    Ok(scene.call("SET", write).await?)
}

/// Sends a request on a new connection. True if the answer comes in time, and begins with `expected`.
async fn is_answer(address: SocketAddr, request: &str, expected: &str) -> bool {
    let mut line = String::new();
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        BufReader::new(stream).read_line(&mut line).await
    };
    timeout(REQUEST_TIMEOUT, exchange).await.is_ok() && line.starts_with(expected)
}
