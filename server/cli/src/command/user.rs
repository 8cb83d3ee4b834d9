//! `user revoke|erase|devices|remove-device`. The submodules have the commands about access and
//! reports.

mod access;
mod reports;

use clap::{Args, Subcommand};
use serde::Serialize;
use switchboard_api::v1::{
    DeviceRef, DevicesRequest, ItemStatus, Read, revoke_response, stat_request, unregister_request,
};
use switchboard_output::{
    CommandError, OutputFormat,
    format::{DeviceName, format_time, format_user, parse_user},
    object, row, table,
};
use switchboard_process::telemetry;
use switchboard_sdk::Client;

use super::{
    confirmation::{ask_yes_or_no, require_terminal},
    store_client::{StoreArgs, check_status},
};
use crate::limits::REVOCATION_TIMEOUT;

/// Manage a user's devices, logins, access list and reports, or delete all their data
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard user devices alice
  switchboard user remove-device alice/2
  switchboard user revoke alice
  switchboard user revoke alice/2
  switchboard user block alice mallory
  switchboard user reports
  switchboard user erase alice")]
pub(crate) enum UserCommand {
    Devices(UserDevicesArgs),
    RemoveDevice(UserRemoveDeviceArgs),
    Revoke(UserRevokeArgs),
    Erase(UserEraseArgs),
    Access(access::UserAccessArgs),
    #[command(flatten)]
    AccessList(access::AccessListCommand),
    Reports(reports::UserReportsArgs),
    RemoveReport(reports::UserRemoveReportArgs),
}

/// Refuse all login tokens issued to a user so far, and close the user's connections
///
/// A device can log in again with a token that is issued afterwards. Revoking a single device also
/// revokes the user's tokens without the claim `device`. The other devices stay connected, and need a
/// new token for their next login.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user revoke alice              all devices
  switchboard user revoke alice/2 --output json")]
pub(crate) struct UserRevokeArgs {
    /// User, or a single device of the user [default: all devices]
    #[arg(value_name = "USER[/DEV]")]
    device: DeviceName,
    #[command(flatten)]
    store: StoreArgs,
}

/// Permanently delete the devices, messages, values and push tokens of a user
///
/// Login tokens issued so far are refused, and connections are closed. Messages that the user has
/// sent stay with their recipients.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user erase alice
  switchboard user erase alice --yes --output json")]
pub(crate) struct UserEraseArgs {
    /// User to delete
    user: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl UserCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            UserCommand::Devices(devices) => devices.run(output).await,
            UserCommand::RemoveDevice(remove) => remove.run(output).await,
            UserCommand::Revoke(revoke) => revoke.run(output).await,
            UserCommand::Erase(erase) => erase.run(output).await,
            UserCommand::Access(access) => access.run(output).await,
            UserCommand::AccessList(change) => change.run(output).await,
            UserCommand::Reports(reports) => reports.run(output).await,
            UserCommand::RemoveReport(remove) => remove.run(output).await,
        }
    }
}

impl UserRevokeArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let DeviceName { user, device } = self.device;
        let client = self.store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        let revoked = DeviceRef { user: user.clone(), device: device.unwrap_or(0).into() };
        let result = revoke(&client, revoked).await?;
        let connections = result.sessions;
        let revoked_at_ms = result.revoked_at_ms;
        let revoked = object! { user: format_user(&user), device, connections, revoked_at_ms };
        let row = row![connections, format_time(revoked_at_ms)];
        output.print_row(&revoked, ["connections closed", "tokens refused up to"], row)
    }
}

/// Revokes a device, or with the number 0 a user. Says so if the device's token may still be valid.
async fn revoke(
    client: &Client,
    device: DeviceRef,
) -> Result<revoke_response::Result, CommandError> {
    let result = client.revoke(vec![device.clone()]).await?.pop().unwrap_or_default();
    let is_applied = result.revoked_at_ms > 0;
    if is_applied && device.device != 0 && !result.covers_tokens_without_device {
        telemetry::print(&format!(
            "warning: until `switchboard cluster upgrade`, a token without the claim `device` still \
             logs in under another device number. If your tokens lack that claim, revoke the whole \
             user: switchboard user revoke {}",
            format_user(&device.user)
        ));
    }
    check_result(result.status(), is_applied)?;
    Ok(result)
}

impl UserEraseArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let user = parse_user(&self.user).map_err(CommandError::usage)?;
        let name = format_user(&user);
        let client = self.store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        if !self.yes && !is_confirmed(&client, &user, &name).await? {
            return Err(CommandError::new(format!("no data of {name} was deleted")));
        }
        let result = client.erase(vec![user]).await?.into_iter().next().unwrap_or_default();
        check_result(result.status(), result.devices > 0)?;
        let devices = result.devices;
        let messages = result.messages;
        let erased = object! { user: name, devices, messages };
        output.print_row(&erased, ["devices deleted", "messages deleted"], row![devices, messages])
    }
}

/// Says what will be deleted, and asks for confirmation.
async fn is_confirmed(
    client: &Client,
    user: &bytes::Bytes,
    name: &str,
) -> Result<bool, CommandError> {
    require_terminal()?;
    let located = client.locate(vec![user.clone()], Read::Linearizable).await?;
    let located = located.results.into_iter().next().unwrap_or_default();
    check_status(located.status())?;
    let item = |device: &u32| {
        let device = Some(DeviceRef { user: user.clone(), device: *device });
        stat_request::Item { device, ..stat_request::Item::default() }
    };
    let stats = client.stat(located.devices.iter().map(item).collect()).await?;
    let messages = stats.iter().map(|stat| stat.messages).sum::<u64>();
    telemetry::print(&format!(
        "This deletes everything that is stored of {name}: {} devices ({} connected) with their \
         push tokens, all values, and {messages} waiting messages. It cannot be undone.",
        located.devices.len(),
        located.sessions.len()
    ));
    ask_yes_or_no("Delete it?")
}

/// Converts the status of a revocation or erasure to the command's result. `is_applied` says
/// whether the store has made the change. It may be true before all gateways have closed their
/// connections.
fn check_result(status: ItemStatus, is_applied: bool) -> Result<(), CommandError> {
    if status == ItemStatus::Unavailable && is_applied {
        let message = "the login is revoked, but a gateway has not closed its connection yet";
        return Err(CommandError::new(message).with_help(
            "the store goes on trying; its log names the gateway, whose `advertise` address the \
             store nodes must reach",
        ));
    }
    check_status(status)
}

/// List the devices of a user
///
/// A linked device is in the user's signed list, and gets encrypted messages.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user devices alice")]
pub(crate) struct UserDevicesArgs {
    /// User whose devices to list
    user: String,
    #[command(flatten)]
    store: StoreArgs,
}

/// Log a device out, and delete its messages, keys and push token
///
/// Only the user's other devices can take it out of the signed list. Until they do, the device gets
/// messages again if it logs in with a new token.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user remove-device alice/2")]
pub(crate) struct UserRemoveDeviceArgs {
    /// Device to remove
    #[arg(value_name = "USER/DEV")]
    device: DeviceName,
    #[command(flatten)]
    store: StoreArgs,
}

/// Field names are JSON keys.
#[derive(Serialize)]
struct DeviceSummary {
    device: u32,
    linked: bool,
    connected: bool,
    last_seen_ms: Option<u64>,
    messages: u64,
}

impl UserDevicesArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let user = parse_user(&self.user).map_err(CommandError::usage)?;
        let client = self.store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        let located = client.locate(vec![user.clone()], Read::Linearizable).await?;
        let located = located.results.into_iter().next().unwrap_or_default();
        check_status(located.status())?;
        let list = client.devices(DevicesRequest { user: user.clone() }).await?;
        let item = |device: &u32| {
            let device = Some(DeviceRef { user: user.clone(), device: *device });
            stat_request::Item { device, with_push_token: true }
        };
        let stats = client.stat(located.devices.iter().map(item).collect()).await?;
        let devices = located.devices.iter().zip(stats).map(|(device, stat)| DeviceSummary {
            device: *device,
            linked: list.device_list.is_some() && !list.unlisted_devices.contains(device),
            connected: stat.connected,
            last_seen_ms: (stat.last_seen_ms > 0).then_some(stat.last_seen_ms),
            messages: stat.messages,
        });
        let devices: Vec<DeviceSummary> = devices.collect();
        let mut text = table(["device", "linked", "connected", "last seen", "messages"]);
        for it in &devices {
            let last_seen = it.last_seen_ms.map_or_else(String::new, format_time);
            text.add_row(row![it.device, it.linked, it.connected, last_seen, it.messages]);
        }
        output.print(&object! { user: format_user(&user), devices }, |_| text)
    }
}

impl UserRemoveDeviceArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let DeviceName { user, device } = self.device;
        let device = device.ok_or_else(|| CommandError::usage("no device given: use USER/DEV"))?;
        let client = self.store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        let removed = DeviceRef { user: user.clone(), device: device.into() };
        revoke(&client, removed.clone()).await?;
        let item = unregister_request::Item { device: Some(removed) };
        check_status(client.unregister(vec![item]).await?.pop().unwrap_or_default().status())?;
        let user = format_user(&user);
        let text = format!("removed device {device} of {user}");
        output.print(&object! { user, device }, |_| text)
    }
}
