//! `device send TO TEXT`

use std::{path::PathBuf, time::Duration};

use clap::Args;
use switchboard_api::limits::BODY_BYTES_MAX;
use switchboard_core::text_ids::parse_message_id;
use switchboard_device::{Outgoing, new_message_id};
use switchboard_output::format::{DeviceName, format_id, format_time};
use switchboard_output::{OutputFormat, object, row};
use switchboard_process::traces::always_traced_id;
use tokio::time::timeout;

use super::{DeviceLogin, connect, parse_seconds};
use crate::error::DeviceError;

/// Send a message and wait until it is stored
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice send bob 'are you there?'
  switchboard device --as alice send bob/1 'to your first device only' \\
      --output json

Without --data, device 1 always exists. Others exist after their first login, for example with
`switchboard device --as bob/2 recv`.")]
pub(super) struct DeviceSendArgs {
    /// Recipient [default device: all devices of the user]
    #[arg(value_name = "TO")]
    pub(super) to: DeviceName,
    /// Text of the message
    #[arg(value_name = "TEXT", required_unless_present = "file")]
    pub(super) text: Option<String>,
    /// Attach a file of up to 2 GiB; needs --data. It waits on this device until it is sent
    #[arg(long, value_name = "PATH")]
    pub(super) file: Option<PathBuf>,
    /// Send a picture or a video unchanged, with its location and other metadata
    #[arg(long, requires = "file")]
    pub(super) as_file: bool,
    /// Answer the message with this id; needs --data
    #[arg(long, value_name = "ID", value_parser = parse_message_id)]
    pub(super) reply_to: Option<[u8; 16]>,
    /// How long the message may wait for the recipient, in seconds or with a unit; 0: the default
    /// of 30 days
    #[arg(long, value_name = "TIME", default_value_t = 0, value_parser = parse_seconds)]
    pub(super) ttl: u32,
    /// How long to wait for the gateway to accept the message, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value_t = 30, value_parser = parse_seconds)]
    pub(super) timeout: u32,
    /// Make the servers trace this message; the trace id is its id without hyphens
    #[arg(long)]
    pub(super) trace: bool,
}

impl DeviceSendArgs {
    pub(super) async fn run(
        self,
        login: DeviceLogin,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let text = self.text.unwrap_or_default();
        if text.len() > BODY_BYTES_MAX {
            return Err(DeviceError::usage(format!(
                "the message has {} bytes, and at most {BODY_BYTES_MAX} are allowed",
                text.len()
            )));
        }
        let (device, mut events) = connect(login).await?;
        // Messages that arrive meanwhile are not acknowledged, so they stay in the mailbox.
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        let message_id = new_message_id();
        let message_id = if self.trace { always_traced_id(message_id) } else { message_id };
        let answer = device.send(Outgoing {
            message_id,
            to_user: self.to.user,
            to_device: self.to.device.unwrap_or(0),
            ttl_ms: u64::from(self.ttl) * 1_000,
            body: text.into(),
        });
        let accepted = timeout(Duration::from_secs(self.timeout.into()), answer).await;
        device.shutdown().await;
        let accepted = accepted
            .map_err(|_| {
                let error = format!("the message was not accepted within {} s", self.timeout);
                DeviceError::new(error).with_help(
                    "it may still have been stored; check that a chat and the store are running",
                )
            })?
            .map_err(DeviceError::new)?;
        let message_id = format_id(&message_id);
        let at_ms = accepted.at_ms;
        let row = row![message_id, format_time(at_ms)];
        let sent = object! { message_id, at_ms, duplicate: accepted.duplicate };
        Ok(output.print_row(&sent, ["sent", "at"], row)?)
    }
}
