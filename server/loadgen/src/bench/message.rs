//! Measures end-to-end delivery between connected devices, through gateways, chats and stores.

mod tracker;

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures::future::LocalBoxFuture;
use futures::stream::{StreamExt as _, TryStreamExt as _, iter};
use switchboard_api::device::v1::Hello;
use tokio::time::{sleep, timeout};

use self::tracker::{AttemptOutcome, DeviceEvents, MessageTracker};
use super::{BatchOptions, random_body};
use crate::limits::LOAD_DEVICES_MAX;
use crate::load::device::{LoadDevice, MessageId};
use crate::load::users::{choose_index, random_id_prefix, user_name};
use crate::load::{LoadCallResult, LoadPlan, LoadReport, LoadSettings, LoadTarget, run_load};
use crate::options::{GatewayOptions, MessageShape, number};
use crate::{LoadError, LoginTokens};

/// A message counts as lost if it is neither refused nor delivered within this time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of unacknowledged deliveries to each device.
const DELIVERY_WINDOW: u32 = 256;
/// Maximum number of devices that log in at the same time.
const LOGINS_MAX: usize = 64;

/// Options of the end-to-end message benchmark.
#[derive(Debug, Clone, Args)]
pub struct MessageOptions {
    /// Where the devices connect.
    #[command(flatten)]
    pub gateways: GatewayOptions,
    /// Number of devices, each of a different user; user names begin with `bench-`
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = number(2, LOAD_DEVICES_MAX))]
    pub devices: usize,
    /// The messages that the devices send.
    #[command(flatten)]
    pub messages: MessageShape,
}

/// Sends messages between random devices. An item counts as done when its message has arrived.
pub fn bench_message<'a>(
    options: &'a MessageOptions,
    tokens: &'a LoginTokens,
    plan: &'a LoadPlan,
) -> LocalBoxFuture<'a, Result<LoadReport, LoadError>> {
    Box::pin(async move {
        let tracker = Arc::new(MessageTracker::new(options.devices));
        if !plan.quiet {
            eprintln!("connecting {} devices", options.devices);
        }
        let senders = connect_devices(options, tokens, &tracker).await?;
        let result = run_load(senders, 1, plan).await;
        let batch =
            BatchOptions { connections: options.devices, users: options.devices as u64, batch: 1 };
        let settings = LoadSettings {
            size: Some(options.messages.size),
            ..batch.to_settings("message", "message", "device", plan)
        };
        let mut report = LoadReport::new(settings, plan, result);
        tracker.complete(&mut report).await;
        Ok(report)
    })
}

async fn connect_devices(
    options: &MessageOptions,
    tokens: &LoginTokens,
    tracker: &Arc<MessageTracker>,
) -> Result<Vec<Arc<MessageSender>>, LoadError> {
    let id_prefix = random_id_prefix();
    let body_bytes = options.messages.size;
    let ttl_ms = options.messages.ttl.as_millis() as u64;
    let gateways = options.gateways.tcp_addresses()?;
    let connect = |number: usize| {
        let gateway = &gateways[number % gateways.len()];
        let user = user_name(number as u64);
        let token = tokens.token(&user);
        let events = Arc::new(DeviceEvents { device: number, tracker: tracker.clone() });
        let tracker = tracker.clone();
        async move {
            let token = token?;
            let window = DELIVERY_WINDOW;
            let hello = Hello {
                user,
                device: 1,
                token,
                window,
                accepts_direct_receipts: true,
                ..Hello::default()
            };
            let connected = LoadDevice::connect(gateway, hello, events).await;
            let (device, welcome) = connected.map_err(|source| LoadError::Login {
                device: number,
                gateway: gateway.clone(),
                source,
            })?;
            tokens.ensure_token_was_checked(&welcome)?;
            Ok(Arc::new(MessageSender { device, number, id_prefix, ttl_ms, body_bytes, tracker }))
        }
    };
    iter((0..options.devices).map(connect)).buffered(LOGINS_MAX).try_collect().await
}

/// A device that sends to others.
struct MessageSender {
    device: Arc<LoadDevice>,
    number: usize,
    id_prefix: u64,
    ttl_ms: u64,
    body_bytes: usize,
    tracker: Arc<MessageTracker>,
}

impl MessageSender {
    /// Sends a message and waits until it has arrived. If the gateway asks for a retry, the message
    /// is sent again, as often as necessary. On failure, returns the status label under which the
    /// report counts the message.
    async fn send(&self, id: MessageId, recipient: usize) -> Result<(), &'static str> {
        const DISCONNECTED: &str = "DISCONNECTED";
        let body = random_body(self.body_bytes);
        let mut outcome = self.tracker.begin(id, self.number);
        loop {
            let user = user_name(recipient as u64);
            if self.device.send(id, user, self.ttl_ms, body.clone()).is_err() {
                self.tracker.forget(&id);
                return Err(DISCONNECTED);
            }
            let refusal = match timeout(DELIVERY_TIMEOUT, outcome).await.map_err(|_| "LOST")? {
                Ok(AttemptOutcome::Delivered) => return Ok(()),
                Ok(AttemptOutcome::Refused(refusal)) => refusal,
                Ok(AttemptOutcome::Disconnected) | Err(_) => return Err(DISCONNECTED),
            };
            if refusal.retry_after.is_zero() {
                self.tracker.forget(&id);
                return Err(refusal.code);
            }
            sleep(refusal.retry_after).await;
            let Some(next) = self.tracker.retry(&id) else { return Ok(()) };
            outcome = next;
        }
    }
}

impl LoadTarget for MessageSender {
    async fn call(&self, number: u64) -> LoadCallResult {
        let id = (u128::from(self.id_prefix) << 64 | u128::from(number)).to_be_bytes();
        let recipient = choose_index(number, self.tracker.devices());
        let sent = self.send(id, recipient).await;
        let mut result = LoadCallResult::default();
        match sent {
            Ok(()) => result.items_done = 1,
            Err(status) => result.count_refused(status, 1),
        }
        result
    }
}
