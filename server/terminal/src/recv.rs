//! `device recv`

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use switchboard_core::is_envelope;
use switchboard_device::{Event, Incoming};
use switchboard_messenger::{LocalMessage, MessageBody};
use switchboard_output::format::{encode_base64, format_id, format_user};
use switchboard_output::print_json_line;
use switchboard_process::telemetry;

use super::connection_notice::ConnectionNotice;
use super::encrypted_message::EncryptedMessageCounter;
use super::{DeviceLogin, connect, device_stopped_error};
use crate::error::DeviceError;

/// Receive the messages in the mailbox and print them as JSON, one per line
///
/// Each message is acknowledged after it was printed, so that it is delivered again if printing
/// failed. The command ends when the mailbox is empty. Encrypted messages need --data; without it,
/// they stay in the mailbox.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as bob recv
  switchboard device --as bob recv --follow | jq -r .text")]
pub(super) struct DeviceRecvArgs {
    /// Keep running and print new messages until interrupted
    #[arg(long, short)]
    pub(super) follow: bool,
    /// Also save the attachments in this directory; needs --data
    #[arg(long, value_name = "DIR")]
    pub(super) save_to: Option<PathBuf>,
}

/// Field names are JSON keys.
#[derive(Debug, Serialize)]
pub(super) struct PrintedFile {
    name: String,
    bytes: u64,
    media_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) path: Option<String>,
    /// Why the file was not saved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) error: Option<String>,
}

/// A line of output. Field names are JSON keys.
#[derive(Debug, Serialize)]
pub(super) struct PrintedMessage {
    message_id: String,
    from: String,
    from_device: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seq_str: Option<String>,
    sent_at_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    encrypted: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_to: Option<String>,
    /// A kind of the application. `body_base64` has its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) file: Option<PrintedFile>,
}

impl PrintedMessage {
    /// Converts an unencrypted message.
    fn new(message: &Incoming) -> PrintedMessage {
        let text = std::str::from_utf8(&message.body).ok();
        PrintedMessage {
            message_id: format_id(&message.message_id),
            from: format_user(&message.from_user),
            from_device: message.from_device,
            seq: Some(message.seq),
            seq_str: Some(message.seq.to_string()),
            sent_at_ms: message.enqueued_at_ms,
            text: text.map(str::to_owned),
            body_base64: text.is_none().then(|| encode_base64(&message.body)),
            encrypted: false,
            reply_to: None,
            kind: None,
            file: None,
        }
    }

    /// Converts a message from the device's database. The database does not store the seq.
    pub(super) fn from_stored(message: &LocalMessage) -> PrintedMessage {
        let text = message.body.text().map(str::to_owned);
        let (kind, custom_data) = message.body.custom().map(|it| (it.kind, it.data)).unzip();
        let data = match &message.body {
            MessageBody::Data(data) | MessageBody::Unreadable(data) if text.is_none() => Some(data),
            _ => custom_data.as_ref(),
        };
        PrintedMessage {
            message_id: format_id(&message.key.message_id),
            from: format_user(&message.key.from_user),
            from_device: message.from_device,
            seq: None,
            seq_str: None,
            sent_at_ms: message.written_at_ms,
            text,
            body_base64: data.map(|data| encode_base64(data)),
            encrypted: message.is_encrypted,
            reply_to: message
                .body
                .details()
                .and_then(|it| it.replies_to())
                .map(|it| format_id(&it.message_id)),
            kind,
            file: message.body.file().map(|it| PrintedFile {
                name: it.name,
                bytes: it.bytes,
                media_type: it.media_type,
                path: None,
                error: None,
            }),
        }
    }
}

impl DeviceRecvArgs {
    pub(super) async fn run(self, mut login: DeviceLogin) -> Result<(), DeviceError> {
        login.options.window = EncryptedMessageCounter::WINDOW;
        let (device, mut events) = connect(login).await?;
        let mut encrypted = EncryptedMessageCounter::default();
        let mut connection = ConnectionNotice::default();
        let result = loop {
            let event = tokio::select! {
                event = events.recv() => event,
                _ = tokio::signal::ctrl_c() => break Ok(()),
            };
            match event {
                Some(Event::Message(message)) if is_envelope(&message.body) => {
                    telemetry::print(&EncryptedMessageCounter::format_notice(&message));
                    if let Err(error) = encrypted.add() {
                        break Err(error);
                    }
                }
                Some(Event::Message(message)) => {
                    if let Err(error) = print_json_line(&PrintedMessage::new(&message)) {
                        break Err(error.into());
                    }
                    device.acknowledge(message.seq);
                }
                Some(Event::Drained) if !self.follow => break encrypted.check(),
                Some(Event::Offline { reason, replaced, fatal, .. }) => {
                    if replaced || fatal || !self.follow {
                        break Err(DeviceError::new(format!("disconnected: {reason}")));
                    }
                    connection.disconnected(&reason).inspect(|notice| telemetry::print(notice));
                }
                Some(Event::Online { .. }) => {
                    connection.connected().inspect(|notice| telemetry::print(notice));
                }
                Some(_) => {}
                None => break Err(device_stopped_error()),
            }
        };
        device.shutdown().await;
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn incoming(body: &'static [u8]) -> Incoming {
        Incoming {
            message_id: [1; 16],
            from_user: "alice".into(),
            from_device: 1,
            seq: 7,
            enqueued_at_ms: 9,
            expires_at_ms: 0,
            body: body.into(),
        }
    }

    #[test]
    fn bodies_are_text_if_possible_and_otherwise_base64() {
        let line = serde_json::to_value(PrintedMessage::new(&incoming("é".as_bytes()))).unwrap();
        assert_eq!(line["text"], "é");
        assert_eq!(line["from"], "alice");
        assert_eq!(line["message_id"], "01010101-0101-0101-0101-010101010101");
        assert!(line.get("body_base64").is_none());
        let line = serde_json::to_value(PrintedMessage::new(&incoming(&[0xff]))).unwrap();
        assert_eq!(line["body_base64"], "/w==");
        assert!(line.get("text").is_none());
    }
}
