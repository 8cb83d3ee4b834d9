//! Checks whether chat processes and this gateway reach each other. Sets alarms, and the readiness
//! of the gateway.

use std::{sync::Arc, time::Duration};

use switchboard_api::alarm;
use switchboard_api::v1::{GatewayInfo, register_request::Kind};
use switchboard_process::Readiness;
use switchboard_sdk::Client;
use switchboard_transport::InboundStreams;
use tokio::time::Instant;

use crate::gateway::Gateway;

/// A gateway that has had no stream to a chat for this time raises an alarm.
const NO_CHAT_ALARM_DELAY: Duration = Duration::from_secs(5);

/// Keeps the alarms and `readiness` up to date until the future is dropped. `advertise` is the
/// address at which chat processes connect. The gateway is ready while it is registered, accepts
/// logins, and reaches a chat process.
pub(crate) async fn run(
    client: Client,
    gateway: Arc<Gateway>,
    inbound: Arc<InboundStreams>,
    advertise: String,
    readiness: Readiness,
) {
    let alarms = client.alarms();
    let chats = client.watch_gateways(Kind::Chat);
    let outbound = || gateway.chat_streams.count_live();
    let started_at = Instant::now();
    let mut chat_reached_at = None;
    let report = |missing: usize| {
        if missing > 0 {
            // Chat processes that cannot reach this gateway lose their pushes, so trigger a
            // reconciliation to find those messages.
            gateway.chat_stream_ended.notify_one();
        }
        let unreached = || {
            format!(
                "chat processes cannot connect to this gateway at {advertise}: set `advertise` to \
                 an address that they reach. Until then its devices get messages late"
            )
        };
        alarms.set(alarm::ADVERTISE, (missing > 0).then(unreached));
        if outbound() > 0 {
            chat_reached_at = Some(Instant::now());
        }
        let is_alone = chat_reached_at.unwrap_or(started_at).elapsed() > NO_CHAT_ALARM_DELAY;
        alarms.set(alarm::CHAT, is_alone.then(|| no_chat_alarm(&chats.borrow())));
        gateway.tokens.update_alarms(&alarms);
        let is_open = gateway.lease.borrow().is_held()
            && !gateway.drain.refuses_logins()
            && gateway.tokens.is_ready();
        readiness.set(is_open && chat_reached_at.is_some() && !is_alone);
    };
    inbound.report_missing(outbound, report).await;
}

/// Returns the alarm text for a gateway that reaches none of the `registered` chat processes.
fn no_chat_alarm(registered: &[GatewayInfo]) -> String {
    let chats: Vec<_> =
        registered.iter().map(|chat| format!("`{}` at {}", chat.name, chat.address)).collect();
    if chats.is_empty() {
        "devices cannot send messages, because no chat process is registered: start one with \
                 `switchboard chat`"
            .to_owned()
    } else {
        format!(
            "devices cannot send messages, because no chat process answers: {}. Start it, or set \
             its `advertise` to an address that gateways reach",
            chats.join(", ")
        )
    }
}
