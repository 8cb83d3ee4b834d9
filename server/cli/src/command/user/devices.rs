//! `user devices USER`, `user remove-device USER/DEV`

use clap::Args;
use serde::Serialize;
use switchboard_api::v1::{DeviceRef, DevicesRequest, Read, stat_request, unregister_request};
use switchboard_output::format::{DeviceName, format_time, format_user, parse_user};
use switchboard_output::{CommandError, OutputFormat, object, row, table};

use super::check_result;
use crate::command::store_client::{StoreArgs, check_status};
use crate::limits::REVOCATION_TIMEOUT;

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
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let DeviceName { user, device } = self.device;
        let device = device.ok_or_else(|| CommandError::usage("no device given: use USER/DEV"))?;
        let client = self.store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        let removed = DeviceRef { user: user.clone(), device: device.into() };
        let revoked = client.revoke(vec![removed.clone()]).await?.pop().unwrap_or_default();
        check_result(revoked.status(), revoked.revoked_at_ms > 0)?;
        let item = unregister_request::Item { device: Some(removed) };
        check_status(client.unregister(vec![item]).await?.pop().unwrap_or_default().status())?;
        let user = format_user(&user);
        let text = format!("removed device {device} of {user}");
        output.print(&object! { user, device }, |_| text)
    }
}
