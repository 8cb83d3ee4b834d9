//! `device --as USER[/DEV] send|recv|chat`: a device on the command line.

#![forbid(unsafe_code)]

mod access;
mod account;
mod chat;
mod connection_notice;
mod encrypted;
mod encrypted_message;
mod error;
mod plain_conversation;
mod recv;
mod send;
mod wrong_port;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use futures::future::LocalBoxFuture;
use switchboard_api::device::v1::error::Code;
use switchboard_device::{Device, DeviceOptions, Event, GatewayAddress, Trust};
use switchboard_output::format::{DeviceName, parse_user};
use switchboard_output::{CommandError, OutputFormat, wait_for};
use switchboard_process::config::TimeUnit;
use switchboard_transport::read_text_file;
use tokio::sync::mpsc;

use self::access::AccessCommand;
use self::encrypted::{
    DeviceChangeCommand, DeviceHistoryArgs, EncryptedConversation, EncryptedDevice,
};
use self::error::DeviceError;
use self::plain_conversation::PlainConversation;
pub use self::wrong_port::find_wrong_port;

/// Connect as a device to send, receive or chat
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice chat bob
  switchboard device --as alice send bob 'are you there?'
  switchboard device --as bob recv
  switchboard device --as bob/2 --gateway ws://127.0.0.1:7412 recv --follow
  switchboard device --as bob --gateway quic://127.0.0.1:7413 \\
      --ca ./certs/ca.pem recv

With --data, messages are encrypted end to end and kept in a database:
  switchboard device --as alice --data ./alice chat bob")]
pub struct DeviceCommand {
    /// User to connect as, and device number; with --data, USER/auto lets the server choose the
    /// number [default device: 1]
    #[arg(long = "as", value_name = "USER[/DEV]", value_parser = parse_own_name)]
    name: DeviceName,
    /// Gateways, as host:port, or tls://, quic://, ws:// or wss://host:port; if a gateway fails,
    /// the next gateway is tried
    #[arg(
        long,
        value_name = "A[,A]",
        value_delimiter = ',',
        default_value = "127.0.0.1:7410",
        env = "SWITCHBOARD_GATEWAY"
    )]
    gateway: Vec<GatewayAddress>,
    /// Trust gateways whose certificate was signed by the CA in this PEM file [default: the CAs
    /// that the system trusts]
    #[arg(long, value_name = "FILE", env = "SWITCHBOARD_CA")]
    ca: Option<PathBuf>,
    /// Token to log in with; gateways that do not check tokens accept any text
    #[arg(
        long,
        value_name = "T",
        default_value = "",
        env = "SWITCHBOARD_TOKEN",
        hide_env_values = true
    )]
    token: String,
    /// File with the token; read again before each login and before the token expires
    #[arg(long, value_name = "FILE", env = "SWITCHBOARD_TOKEN_FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Encrypt messages, and keep them and the keys in this directory; created if it is missing.
    /// Several commands can use it at the same time
    #[arg(long, value_name = "DIR", env = "SWITCHBOARD_DEVICE_DATA")]
    data: Option<PathBuf>,
    #[command(subcommand)]
    command: DeviceSubcommand,
}

/// Parses `--as`. `USER/auto` becomes device 0, which asks the gateway for a number.
fn parse_own_name(text: &str) -> Result<DeviceName, String> {
    match text.strip_suffix("/auto") {
        Some(user) => Ok(DeviceName { user: parse_user(user)?, device: Some(0) }),
        None => text.parse(),
    }
}

fn parse_seconds(text: &str) -> Result<u32, String> {
    TimeUnit::Seconds.parse_whole(text)
}

#[derive(Debug, Subcommand)]
enum DeviceSubcommand {
    Send(send::DeviceSendArgs),
    Recv(recv::DeviceRecvArgs),
    Chat(chat::DeviceChatArgs),
    Link(account::DeviceLinkArgs),
    Remove(account::DeviceRemoveArgs),
    Reset(account::DeviceResetArgs),
    Search(account::DeviceSearchArgs),
    Confirm(account::DeviceConfirmArgs),
    History(DeviceHistoryArgs),
    #[command(flatten)]
    Change(DeviceChangeCommand),
    Backup(account::DeviceBackupArgs),
    Restore(account::DeviceRestoreArgs),
    Block(access::DeviceBlockArgs),
    Unblock(access::DeviceUnblockArgs),
    Report(access::DeviceReportArgs),
}

impl DeviceCommand {
    /// Runs the command.
    pub fn run(self, output: OutputFormat) -> LocalBoxFuture<'static, Result<(), CommandError>> {
        Box::pin(async move {
            let gateways = self.gateway.clone();
            let result = match &self.command {
                // A chat shows its state on its own screen.
                DeviceSubcommand::Chat(_) => self.run_subcommand(output).await,
                DeviceSubcommand::Recv(recv) if recv.follow => {
                    wait_for("new messages", self.run_subcommand(output)).await
                }
                _ => wait_for(describe_gateways(&gateways), self.run_subcommand(output)).await,
            };
            match result {
                Ok(()) => Ok(()),
                Err(error) => Err(error.explain_addresses(&gateways).await),
            }
        })
    }

    async fn run_subcommand(self, output: OutputFormat) -> Result<(), DeviceError> {
        let trust = self.ca.as_deref().map(Trust::authority).transpose();
        let options = DeviceOptions {
            trust: trust.map_err(DeviceError::new)?,
            token: self.token,
            manual_ack: true,
            ..DeviceOptions::new(self.name.user, self.name.device.unwrap_or(1), self.gateway)
        };
        let login = DeviceLogin { options, token_file: self.token_file };
        if let Some(data) = self.data {
            let device = EncryptedDevice::open(login, &data).await?;
            return match self.command {
                DeviceSubcommand::Send(send) => encrypted::send(device, send, output).await,
                DeviceSubcommand::Recv(recv) => encrypted::receive(device, recv).await,
                DeviceSubcommand::Chat(chat) => {
                    chat::run(EncryptedConversation::new(device, &chat.to)?).await
                }
                DeviceSubcommand::Link(link) => device.link(link, output).await,
                DeviceSubcommand::Remove(remove) => device.remove(remove, output).await,
                DeviceSubcommand::Reset(_) => device.reset(output).await,
                DeviceSubcommand::Search(search) => encrypted::search(device, search).await,
                DeviceSubcommand::Confirm(confirm) => device.confirm(confirm, output).await,
                DeviceSubcommand::History(history) => encrypted::history(device, history).await,
                DeviceSubcommand::Change(change) => encrypted::change(device, change, output).await,
                DeviceSubcommand::Backup(backup) => device.backup(backup, output).await,
                DeviceSubcommand::Restore(restore) => device.restore(restore, output).await,
                DeviceSubcommand::Block(it) => device.run_access(it.into(), output).await,
                DeviceSubcommand::Unblock(it) => device.run_access(it.into(), output).await,
                DeviceSubcommand::Report(it) => device.run_access(it.into(), output).await,
            };
        }
        match self.command {
            _ if login.options.device == 0 => {
                Err(DeviceError::usage("USER/auto needs --data, where the device keeps its number"))
            }
            DeviceSubcommand::Confirm(_)
            | DeviceSubcommand::History(_)
            | DeviceSubcommand::Change(_)
            | DeviceSubcommand::Backup(_)
            | DeviceSubcommand::Restore(_)
            | DeviceSubcommand::Send(
                send::DeviceSendArgs { file: Some(_), .. }
                | send::DeviceSendArgs { reply_to: Some(_), .. },
            )
            | DeviceSubcommand::Recv(recv::DeviceRecvArgs { save_to: Some(_), .. })
            | DeviceSubcommand::Link(_)
            | DeviceSubcommand::Remove(_)
            | DeviceSubcommand::Reset(_)
            | DeviceSubcommand::Search(_) => {
                Err(DeviceError::usage("this command needs the database of the device: add --data"))
            }
            DeviceSubcommand::Send(send) => send.run(login, output).await,
            DeviceSubcommand::Recv(recv) => recv.run(login).await,
            DeviceSubcommand::Block(it) => AccessCommand::from(it).run(login, output).await,
            DeviceSubcommand::Unblock(it) => AccessCommand::from(it).run(login, output).await,
            DeviceSubcommand::Report(it) => AccessCommand::from(it).run(login, output).await,
            DeviceSubcommand::Chat(chat) => {
                chat::run(PlainConversation::open(login, chat.to).await?).await
            }
        }
    }
}

/// How a device logs in.
struct DeviceLogin {
    options: DeviceOptions,
    /// If set, tokens are read from this file, and the token in `options` is ignored.
    token_file: Option<PathBuf>,
}

impl DeviceLogin {
    fn start(self) -> (Device, mpsc::Receiver<Event>) {
        let Some(path) = self.token_file else { return Device::start(self.options) };
        Device::start_with_tokens(self.options, move || {
            let token = read_text_file(&path);
            let error = format!("cannot read {}", path.display());
            async move {
                let token = token.map(|token| token.trim().to_owned());
                token.map_err(|source| format!("{error}: {source}"))
            }
        })
    }
}

/// Starts a device and waits for its first connection. Fails at the first error, so that an
/// interactive user sees it. The device library alone would keep trying.
async fn connect(login: DeviceLogin) -> Result<(Device, mpsc::Receiver<Event>), DeviceError> {
    let awaited = describe_gateways(&login.options.gateways);
    let (device, mut events) = login.start();
    loop {
        match wait_for(&awaited, events.recv()).await {
            Some(Event::Online { .. }) => return Ok((device, events)),
            Some(Event::Offline { reason, code, .. }) => {
                return Err(connection_error(&reason, code));
            }
            Some(_) => {}
            None => return Err(device_stopped_error()),
        }
    }
}

fn describe_gateways(gateways: &[GatewayAddress]) -> String {
    let addresses = Vec::from_iter(gateways.iter().map(ToString::to_string));
    format!("an answer of the gateway at {}", addresses.join(" or "))
}

fn device_stopped_error() -> DeviceError {
    DeviceError::new("the device stopped unexpectedly")
}

/// Builds the error for a failed connection. `code` is the error code in the gateway's answer, or
/// `None` if the gateway did not answer.
fn connection_error(reason: &str, code: Option<Code>) -> DeviceError {
    match code {
        Some(Code::Unauthenticated) => DeviceError::new(reason).with_help(
            "if the gateway checks tokens, pass a new one with --token; `switchboard token mint` \
             creates one. If the device was removed, link it again",
        ),
        Some(Code::ExpiredToken) => DeviceError::new(reason)
            .with_help("pass a valid token with --token; `switchboard token mint` creates one"),
        Some(_) => DeviceError::new(reason),
        None => DeviceError::unanswered(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn help_depends_on_why_the_connection_failed() {
        let refused = connection_error("no answer", None).explain_addresses(&[]).await;
        assert!(format!("{refused:?}").contains("switchboard dev"), "{refused:?}");
        assert!(!format!("{refused:?}").contains("--ca"), "{refused:?}");
        // An address of QUIC is not probed.
        let secure = ["quic://127.0.0.1:1".parse().unwrap()];
        let untrusted = connection_error("no answer", None).explain_addresses(&secure).await;
        assert!(format!("{untrusted:?}").contains("--ca"), "{untrusted:?}");
        let token = connection_error("UNAUTHENTICATED: no token", Some(Code::Unauthenticated));
        assert!(format!("{token:?}").contains("--token"), "{token:?}");
        let reason = "UNAUTHENTICATED: the login was revoked";
        let revoked = connection_error(reason, Some(Code::Unauthenticated));
        assert!(format!("{revoked:?}").contains("link it again"), "{revoked:?}");
    }
}
