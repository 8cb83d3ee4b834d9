//! `device block|unblock|report USER`

use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use switchboard_api::{
    device::v1::key_request::Request,
    v1::{Report, change_access_request::Item},
    validate,
};
use switchboard_core::text_ids::parse_message_id;
use switchboard_device::{Device, SendError, new_message_id};
use switchboard_messenger::{AccessChange, Messenger, ReportSummary};
use switchboard_output::format::{format_id, format_user, parse_user};
use switchboard_output::{OutputFormat, object};
use tokio::time::timeout;

use super::{DeviceLogin, connect};
use crate::error::DeviceError;

/// How long a command waits for the store.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(30);

/// Block a user: nothing of theirs arrives any more, on any device
///
/// The user is not told, and sees their messages as sent.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice block mallory")]
pub(super) struct DeviceBlockArgs {
    /// User to block
    #[arg(value_name = "USER", value_parser = parse_user)]
    user: Bytes,
}

/// End a block; what the user has written meanwhile does not arrive
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice unblock mallory")]
pub(super) struct DeviceUnblockArgs {
    /// User to unblock
    #[arg(value_name = "USER", value_parser = parse_user)]
    user: Bytes,
}

/// Report a user to the back end, with proof of what they wrote
///
/// The back end can read the reported messages. Only encrypted messages have a proof, so without
/// --data the report has only the user and the reason. A report does not block the user.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice --data ./alice report mallory --reason spam")]
pub(super) struct DeviceReportArgs {
    /// User to report
    #[arg(value_name = "USER", value_parser = parse_user)]
    user: Bytes,
    /// Ids of messages, as `recv` and `search` print them [default: the user's latest 20]
    #[arg(value_name = "ID", value_parser = parse_message_id)]
    messages: Vec<[u8; 16]>,
    /// Why you report the user, at most 2,048 bytes
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum AccessAction {
    Block,
    Unblock,
    Report { message_ids: Option<Vec<[u8; 16]>>, reason: String },
}

/// What a subcommand or a line of a chat does about a user.
pub(super) struct AccessCommand {
    pub(super) user: Bytes,
    pub(super) action: AccessAction,
}

impl From<DeviceBlockArgs> for AccessCommand {
    fn from(DeviceBlockArgs { user }: DeviceBlockArgs) -> Self {
        Self { user, action: AccessAction::Block }
    }
}

impl From<DeviceUnblockArgs> for AccessCommand {
    fn from(DeviceUnblockArgs { user }: DeviceUnblockArgs) -> Self {
        Self { user, action: AccessAction::Unblock }
    }
}

impl From<DeviceReportArgs> for AccessCommand {
    fn from(DeviceReportArgs { user, messages, reason }: DeviceReportArgs) -> Self {
        let message_ids = if messages.is_empty() { None } else { Some(messages) };
        Self {
            user,
            action: AccessAction::Report { message_ids, reason: reason.unwrap_or_default() },
        }
    }
}

impl AccessCommand {
    /// Runs the subcommand without a database.
    pub(super) async fn run(
        self,
        login: DeviceLogin,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let own_user = login.options.user.clone();
        let (device, mut events) = connect(login).await?;
        // Messages that arrive meanwhile are not acknowledged, so they stay in the mailbox.
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        let result = self.request(&device, own_user).await;
        device.shutdown().await;
        self.print(&result?, output)
    }

    fn to_change(&self) -> AccessChange {
        match self.action {
            AccessAction::Block => AccessChange::Block(self.user.to_vec()),
            _ => AccessChange::Unblock(self.user.to_vec()),
        }
    }

    /// Sends the command from a device without a database, and waits for the answer of the server.
    pub(super) async fn request(
        &self,
        device: &Device,
        own_user: Bytes,
    ) -> Result<ReportSummary, DeviceError> {
        let mut summary = ReportSummary::default();
        let request = if let AccessAction::Report { message_ids, reason } = &self.action {
            summary.unproven = message_ids.clone().unwrap_or_default();
            let id = new_message_id().to_vec().into();
            let reported_user = self.user.clone();
            let reason = reason.clone();
            let report = Report { id, reporter: own_user, reported_user, reason, ..<_>::default() };
            validate::report(&report).map(|()| Request::Report(report))
        } else {
            let change = Item { user: own_user, ..self.to_change().into() };
            validate::access_change(&change).map(|()| Request::ChangeAccess(change))
        };
        let answer =
            timeout(STORE_TIMEOUT, device.send_key_request(request.map_err(DeviceError::usage)?));
        match answer.await.map_err(|_| no_answer_error())? {
            Ok(_) => Ok(summary),
            Err(SendError::Refused { message, .. }) => Err(DeviceError::new(message)),
            Err(error) => Err(DeviceError::new(error)),
        }
    }

    /// Stores the command in the database, from which the messenger sends it.
    pub(super) async fn store(&self, messenger: &Messenger) -> Result<ReportSummary, DeviceError> {
        if let AccessAction::Report { message_ids, reason } = &self.action {
            return Ok(messenger.report(&self.user[..], message_ids.clone(), reason).await?);
        }
        messenger.change_access(self.to_change()).await?;
        Ok(ReportSummary::default())
    }

    pub(super) fn format(&self, summary: &ReportSummary) -> String {
        let user = format_user(&self.user);
        let included = summary.included.len();
        match self.action {
            AccessAction::Block => return format!("blocked {user}"),
            AccessAction::Unblock => return format!("unblocked {user}"),
            AccessAction::Report { .. } => {}
        }
        let files = summary.unproven.iter().filter(|id| summary.included.contains(id)).count();
        let mut text = format!("reported {user}; messages: {included}");
        for (what, count) in [("", summary.unproven.len() - files), ("files ", files)] {
            if count > 0 {
                text += &format!("; {what}left out for lack of proof: {count}");
            }
        }
        text
    }

    pub(super) fn print(
        &self,
        summary: &ReportSummary,
        output: OutputFormat,
    ) -> Result<(), DeviceError> {
        let user = format_user(&self.user);
        let text = self.format(summary);
        if !matches!(self.action, AccessAction::Report { .. }) {
            return Ok(output
                .print(&object! { user, blocked: self.action == AccessAction::Block }, |_| {
                    text
                })?);
        }
        let [included, unproven] = [&summary.included, &summary.unproven]
            .map(|ids| ids.iter().map(|id| format_id(id)).collect::<Vec<_>>());
        Ok(output.print(&object! { user, included, unproven }, |_| text)?)
    }
}

pub(super) fn no_answer_error() -> DeviceError {
    DeviceError::new(format!("the store has not answered within {STORE_TIMEOUT:?}"))
}
