//! A gateway for devices that speak JSON over a WebSocket. It is the same on every store.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use axum::extract::ws::{Message as Frame, WebSocket};
use jsonwebtoken::{DecodingKey, Validation};
use serde_json::{Value, json};
use switchboard_engine::MessageKind;
use switchboard_engine::directory::{Connection, Gateway};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Further messages stay in the mailbox until the device has confirmed some.
const UNCONFIRMED_MAX: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Serves one device. Its session is released when the connection is dropped.
pub(crate) async fn serve(mut socket: WebSocket, gateway: Gateway, login_key: DecodingKey) {
    let served = async {
        let connection = log_in(&mut socket, &gateway, &login_key).await?;
        write(&mut socket, json!({"ready": true})).await?;
        relay(&mut socket, &connection).await
    };
    if let Err(error) = served.await {
        let _ = write(&mut socket, json!({"closed": error.to_string()})).await;
    }
}

async fn log_in(
    socket: &mut WebSocket,
    gateway: &Gateway,
    key: &DecodingKey,
) -> Result<Connection> {
    let login = tokio::time::timeout(TIMEOUT, read(socket)).await??;
    let token = text(&login, "token")?;
    let claims: Value = jsonwebtoken::decode(token, key, &Validation::default())?.claims;
    let device = u16::try_from(claims["device"].as_u64().unwrap_or(1))?;
    let seconds = Duration::try_from_secs_f64(claims["iat"].as_f64().ok_or("no `iat`")?)?;
    let issued_at = SystemTime::UNIX_EPOCH.checked_add(seconds).ok_or("invalid `iat`")?;
    Ok(gateway.connect((text(&claims, "sub")?, device), issued_at).await?)
}

async fn relay(socket: &mut WebSocket, connection: &Connection) -> Result<()> {
    let mut unconfirmed = HashMap::new();
    loop {
        tokio::select! {
            reason = connection.ended() => return Err(reason.to_string().into()),
            message = connection.next(), if unconfirmed.len() < UNCONFIRMED_MAX => {
                let Some(message) = message? else { continue };
                if message.kind() == MessageKind::Receipt {
                    connection.ack(&message).await?;
                    continue;
                }
                let id = uuid::Uuid::from_u128(message.id()).to_string();
                let from = String::from_utf8_lossy(&message.sender().user);
                let body = String::from_utf8_lossy(message.body());
                let seq = message.seq().to_string();
                write(socket, json!({"seq": seq, "id": id, "from": from, "text": body})).await?;
                unconfirmed.insert(seq, message);
            }
            frame = read(socket) => {
                let frame = frame?;
                let Some(seq) = frame["ack"].as_str() else {
                    write(socket, send(connection, &frame).await?).await?;
                    continue;
                };
                // After a reconnect, a device may acknowledge a message twice.
                if let Some(message) = unconfirmed.remove(seq) {
                    connection.ack(&message).await?;
                }
            }
        }
    }
}

/// If the device has to repeat the message, the socket closes, so that no later one overtakes it.
async fn send(connection: &Connection, frame: &Value) -> Result<Value> {
    let id = uuid::Uuid::parse_str(text(frame, "id")?)?.as_u128();
    match connection.send(id, text(frame, "to")?, text(frame, "text")?).await {
        Ok(_) => Ok(json!({"sent": frame["id"]})),
        Err(error) if error.may_have_taken_effect() => Err(error.into()),
        Err(error) if connection.end_reason().is_some() => Err(error.into()),
        Err(error) => Ok(json!({"refused": frame["id"], "reason": error.to_string()})),
    }
}

async fn read(socket: &mut WebSocket) -> Result<Value> {
    loop {
        if let Frame::Text(frame) = socket.recv().await.ok_or("the device has left")?? {
            return Ok(serde_json::from_str(&frame)?);
        }
    }
}

async fn write(socket: &mut WebSocket, frame: Value) -> Result<()> {
    Ok(tokio::time::timeout(TIMEOUT, socket.send(frame.to_string().into())).await??)
}

fn text<'a>(frame: &'a Value, field: &str) -> Result<&'a str> {
    Ok(frame[field].as_str().ok_or_else(|| format!("no text in `{field}`"))?)
}
