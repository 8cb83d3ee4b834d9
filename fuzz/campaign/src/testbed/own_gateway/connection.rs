//! The connection of one device to the gateway of one's own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail, ensure};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::Deserialize;
use serde_json::{Value, json};
use switchboard_api::v1::{
    ClaimRequest, DeviceRef, ItemStatus, RegisterResponse, ack_request, claim_request,
    enqueue_request, release_request,
};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::sleep;

use super::incarnation::{ConnectionSignals, OwnIncarnation};
use super::store_calls::BalancedStore;
use crate::limits::{LINK_QUEUE_MAX, OWN_RETRY_PAUSE};
use crate::testbed::servers::SECRET_FILE;

type DeviceLines = Lines<BufReader<OwnedReadHalf>>;

#[derive(Clone, Deserialize)]
struct TokenClaims {
    sub: String,
    iat: u64,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum DeviceFrame {
    Ack { ack: String },
    Send { to: String, id: String, text: String },
}

struct DeviceSession<'a> {
    store: &'a BalancedStore,
    device: DeviceRef,
    epoch: u64,
}

pub(super) async fn serve_device(gateway: Arc<OwnIncarnation>, id: u64, socket: TcpStream) {
    // An event can arrive before the answer to the claim.
    let signals = Arc::new(ConnectionSignals::default());
    gateway.connections.lock().insert(id, signals.clone());
    let (reader, writer) = socket.into_split();
    let mut lines = BufReader::new(reader).lines();
    match log_in(&gateway, id, &mut lines).await {
        Ok(session) => {
            let (frames, queued) = channel(LINK_QUEUE_MAX);
            let end = tokio::select! {
                end = session.receive(lines, &frames) => end,
                end = session.deliver(&signals, &frames) => end,
                end = write_frames(writer, queued) => end,
                () = signals.has_ended.notified() => Err(anyhow!("the session has ended")),
            };
            session.release().await;
            let reason = end.map_or_else(|it| format!("{it:#}"), |()| "the device has left".into());
            let user = String::from_utf8_lossy(&session.device.user);
            gateway.log(id, &format!("released {user} with the epoch {}: {reason}", session.epoch));
        }
        Err(error) => gateway.log(id, &format!("the login has failed: {error:#}")),
    }
    gateway.connections.lock().remove(&id);
}

async fn log_in<'a>(
    gateway: &'a OwnIncarnation,
    connection_id: u64,
    lines: &mut DeviceLines,
) -> Result<DeviceSession<'a>> {
    let login: Value = serde_json::from_str(&lines.next_line().await?.context("no login")?)?;
    let token = login["token"].as_str().context("the login has no token")?;
    let key = DecodingKey::from_secret(&std::fs::read(SECRET_FILE)?)?;
    let validation = Validation::new(Algorithm::HS256);
    let claims: TokenClaims = jsonwebtoken::decode(token, &key, &validation)?.claims;
    let device = DeviceRef { user: claims.sub.into(), device: 1 };
    let mut item = claim_request::Item {
        device: Some(device.clone()),
        connection_id,
        token_issued_at_ms: claims.iat * 1_000,
        ..Default::default()
    };
    let RegisterResponse { gateway_id, incarnation, .. } = gateway.registration;
    let called_at = Instant::now();
    loop {
        let request = ClaimRequest { items: vec![item.clone()], gateway_id, incarnation };
        let result = gateway.store.claim(request).await?;
        match result.status() {
            ItemStatus::Ok => {
                return Ok(DeviceSession { store: &gateway.store, device, epoch: result.epoch });
            }
            // The claim may have taken effect, and only its epoch can release it.
            ItemStatus::Unavailable if !result.is_overtaken => sleep(OWN_RETRY_PAUSE).await,
            status => bail!("the claim has failed: {status:?}"),
        }
        item.waited_ms = called_at.elapsed().as_millis() as u32;
    }
}

async fn write_frames(mut writer: OwnedWriteHalf, mut frames: Receiver<Value>) -> Result<()> {
    while let Some(frame) = frames.recv().await {
        writer.write_all(format!("{frame}\n").as_bytes()).await?;
    }
    Ok(())
}

impl DeviceSession<'_> {
    async fn receive(&self, mut lines: DeviceLines, frames: &Sender<Value>) -> Result<()> {
        while let Some(line) = lines.next_line().await? {
            match serde_json::from_str(&line)? {
                DeviceFrame::Ack { ack } => self.acknowledge(ack.parse()?).await?,
                DeviceFrame::Send { to, id, text } => {
                    let status = self.enqueue(to, &id, text).await?;
                    frames.send(json!({"sent": id, "status": status.as_str_name()})).await?;
                }
            }
        }
        Ok(())
    }

    async fn acknowledge(&self, up_to_seq: u64) -> Result<()> {
        let device = Some(self.device.clone());
        let item = ack_request::Item { device, epoch: self.epoch, up_to_seq, seqs: Vec::new() };
        self.store.acknowledge(item).await
    }

    async fn enqueue(&self, to: String, id: &str, text: String) -> Result<ItemStatus> {
        let item = enqueue_request::Item {
            from: Some(self.device.clone()),
            to: Some(DeviceRef { user: to.into(), device: 0 }),
            message_id: u128::from_str_radix(id, 16)?.to_be_bytes().to_vec().into(),
            body: text.into(),
            is_from_user: true,
            ..Default::default()
        };
        self.store.enqueue(item).await
    }

    async fn deliver(&self, signals: &ConnectionSignals, frames: &Sender<Value>) -> Result<()> {
        frames.send(json!({"ready": true})).await?;
        let mut last_seq = 0;
        loop {
            if signals.may_have_ended.swap(false, Ordering::Relaxed) {
                let found = self.store.locate(&self.device).await?;
                let is_current = found.sessions.iter().any(|session| session.epoch == self.epoch);
                if found.status() == ItemStatus::Ok {
                    ensure!(is_current, "the session has ended");
                } else {
                    signals.may_have_ended.store(true, Ordering::Relaxed);
                }
            }
            let page = self.store.fetch(&self.device, last_seq).await?;
            for message in page.messages {
                last_seq = message.seq;
                let text = String::from_utf8_lossy(&message.body);
                frames.send(json!({"seq": last_seq.to_string(), "text": text})).await?;
            }
            if !page.more {
                signals.has_mail.notified().await;
            }
        }
    }

    /// Goes on even if the shard stays without a leader for longer than a node holds a call.
    async fn release(&self) {
        let item = release_request::Item { device: Some(self.device.clone()), epoch: self.epoch };
        loop {
            let status = self.store.release(item.clone()).await;
            if matches!(status, Ok(ItemStatus::Ok | ItemStatus::Fenced)) {
                return;
            }
            sleep(OWN_RETRY_PAUSE).await;
        }
    }
}
