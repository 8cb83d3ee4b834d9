//! A device at one of our gateways or at the gateway of one's own, with its events in one form.
//!
//! Both kinds connect again by themselves, and repeat a message until it is accepted.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use switchboard_device::{Device, Event, Outgoing, new_message_id};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::clients::logins::{DeviceLogins, mint_with_secret};
use crate::limits::{LINK_QUEUE_MAX, LINK_RETRY_PAUSE};
use crate::testbed::{OWN_GATEWAY_ADDRESS, TestHost};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeviceGateway {
    Ours(TestHost),
    Own,
}

pub(super) enum LinkEvent {
    /// The gateway of one's own does not tell the epoch.
    Online {
        epoch: Option<u64>,
    },
    Offline,
    Accepted,
    Received {
        text: String,
    },
}

/// Dropping a link closes its connection.
pub(super) struct DeviceLink {
    pub(super) events: Receiver<LinkEvent>,
    outbox: Sender<Outgoing>,
    _task: JoinSet<Result<()>>,
}

impl DeviceLink {
    pub(super) fn open(logins: &DeviceLogins, user: &str, gateway: DeviceGateway) -> Self {
        let (outbox, messages) = channel(LINK_QUEUE_MAX);
        let (sender, events) = channel(LINK_QUEUE_MAX);
        let driver = LinkDriver { user: user.to_owned(), messages, events: sender, unsent: None };
        let mut task = JoinSet::new();
        match gateway {
            DeviceGateway::Ours(host) => task.spawn(driver.use_our_gateway(logins.clone(), host)),
            DeviceGateway::Own => task.spawn(driver.use_own_gateway()),
        };
        Self { events, outbox, _task: task }
    }

    /// The previous message must have been accepted.
    pub(super) fn send(&self, to: &str, text: String) {
        let message = Outgoing {
            message_id: new_message_id(),
            to_user: to.to_owned().into(),
            to_device: 0,
            ttl_ms: 0,
            body: text.into(),
        };
        // If the task has ended, the message is never accepted, and that is reported.
        let _ = self.outbox.try_send(message);
    }
}

struct LinkDriver {
    user: String,
    messages: Receiver<Outgoing>,
    events: Sender<LinkEvent>,
    /// The message that is not accepted yet.
    unsent: Option<Outgoing>,
}

impl LinkDriver {
    async fn use_our_gateway(mut self, logins: DeviceLogins, gateway: TestHost) -> Result<()> {
        let (device, mut events) = logins.start_at(&self.user, gateway)?;
        loop {
            tokio::select! {
                Some(message) = self.messages.recv() => {
                    // The result arrives as an event too.
                    drop(device.send(message.clone()));
                    self.unsent = Some(message);
                }
                event = events.recv() => {
                    self.handle_event(&device, event.context("the device has stopped")?).await?;
                }
            }
        }
    }

    async fn handle_event(&mut self, device: &Device, event: Event) -> Result<()> {
        match event {
            Event::Online { epoch, .. } => {
                self.events.send(LinkEvent::Online { epoch: Some(epoch) }).await?;
            }
            Event::Offline { replaced, fatal, .. } => {
                self.events.send(LinkEvent::Offline).await?;
                if replaced || fatal {
                    sleep(LINK_RETRY_PAUSE).await;
                    device.go_online();
                }
            }
            Event::Accepted { .. } => self.events.send(LinkEvent::Accepted).await?,
            Event::Refused { .. } => {
                sleep(LINK_RETRY_PAUSE).await;
                drop(self.unsent.clone().map(|message| device.send(message)));
            }
            Event::Message(message) => {
                device.acknowledge(message.seq);
                let text = String::from_utf8_lossy(&message.body).into_owned();
                self.events.send(LinkEvent::Received { text }).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn use_own_gateway(mut self) -> Result<()> {
        loop {
            // The gateway may not listen yet, and may close the connection at any time.
            let _ = self.exchange_lines().await;
            self.events.send(LinkEvent::Offline).await?;
            sleep(LINK_RETRY_PAUSE).await;
        }
    }

    async fn exchange_lines(&mut self) -> Result<()> {
        let socket = TcpStream::connect(OWN_GATEWAY_ADDRESS).await?;
        socket.set_nodelay(true)?;
        let (reader, mut writer) = socket.into_split();
        let mut lines = BufReader::new(reader).lines();
        write_line(&mut writer, json!({"token": mint_with_secret(&self.user)?})).await?;
        self.write_unsent(&mut writer).await?;
        loop {
            tokio::select! {
                Some(message) = self.messages.recv() => {
                    self.unsent = Some(message);
                    self.write_unsent(&mut writer).await?;
                }
                line = lines.next_line() => {
                    let frame = serde_json::from_str(&line?.context("the connection has closed")?)?;
                    self.handle_frame(&frame, &mut writer).await?;
                }
            }
        }
    }

    async fn handle_frame(&mut self, frame: &Value, writer: &mut OwnedWriteHalf) -> Result<()> {
        if frame["ready"] == true {
            self.events.send(LinkEvent::Online { epoch: None }).await?;
        } else if frame["status"] == "OK" || frame["status"] == "DUPLICATE" {
            self.unsent = None;
            self.events.send(LinkEvent::Accepted).await?;
        } else if frame["status"].is_string() {
            sleep(LINK_RETRY_PAUSE).await;
            self.write_unsent(writer).await?;
        } else if let Some(text) = frame["text"].as_str() {
            self.events.send(LinkEvent::Received { text: text.to_owned() }).await?;
            write_line(writer, json!({"ack": frame["seq"]})).await?;
        }
        Ok(())
    }

    async fn write_unsent(&self, writer: &mut OwnedWriteHalf) -> Result<()> {
        let Some(message) = &self.unsent else { return Ok(()) };
        let frame = json!({
            "to": String::from_utf8_lossy(&message.to_user),
            "id": format!("{:032x}", u128::from_be_bytes(message.message_id)),
            "text": String::from_utf8_lossy(&message.body),
        });
        write_line(writer, frame).await
    }
}

async fn write_line(writer: &mut OwnedWriteHalf, frame: Value) -> Result<()> {
    Ok(writer.write_all(format!("{frame}\n").as_bytes()).await?)
}
