//! The back end that gets the wake-ups of the chat processes. It runs on [`Host::Outside`].

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use switchboard_chat::PushConfig;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::host::{Host, Port};
use crate::kernel::WEBHOOK_SECRET_FILE;

#[derive(Clone, Default)]
pub(crate) struct WakeUpWebhook {
    woken_users: Arc<Mutex<BTreeSet<String>>>,
}

impl WakeUpWebhook {
    /// The settings that send a chat's wake-ups here.
    pub(crate) fn configure_chat() -> PushConfig {
        PushConfig {
            webhook: Some(format!("http://{}/", Host::Outside.address(Port::Http))),
            webhook_secret_file: Some(WEBHOOK_SECRET_FILE.into()),
            ..PushConfig::default()
        }
    }

    pub(crate) async fn start() -> Result<Self> {
        let listener = TcpListener::bind(Host::Outside.address(Port::Http)).await?;
        let webhook = Self::default();
        tokio::spawn(webhook.clone().accept_connections(listener));
        Ok(webhook)
    }

    pub(crate) fn has_woken(&self, user: &str) -> bool {
        self.woken_users.lock().contains(user)
    }

    async fn accept_connections(self, listener: TcpListener) {
        loop {
            if let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(self.clone().answer_requests(stream));
            }
        }
    }

    /// Fails when the connection ends.
    async fn answer_requests(self, stream: TcpStream) -> Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let body = read_request(&mut stream).await?;
            // The names of the stories' users need no escapes.
            for rest in body.split(r#""user":""#).skip(1) {
                let (user, _) = rest.split_once('"').context("a user has no end")?;
                self.woken_users.lock().insert(user.to_owned());
            }
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
        }
    }
}

/// Returns the body.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Result<String> {
    let mut length = 0;
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        ensure!(stream.read_line(&mut line).await? > 0, "the connection has ended");
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(String::from_utf8(body)?)
}
