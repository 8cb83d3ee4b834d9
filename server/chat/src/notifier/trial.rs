//! Sends one wake-up without a store, to try the settings.

use serde::Serialize;
use switchboard_api::{SYSTEM_USER, v1::DeviceRef};

use super::{
    channels::{ChannelSenders, NotifierStartError},
    http_sender::{RequestOutcome, unix_time_s},
    push_answer::PushAnswer,
    push_token::PushToken,
    schedule::DueDevice,
    shared_schedule::SharedSchedule,
    wake_up::WakeUp,
    web_push::WebPushRequest,
    webhook::encode_wake_ups,
};
use crate::{config::PushConfig, limits::PUSH_TTL_DEFAULT_S};

/// What became of a single wake-up.
#[derive(Clone, Debug, Serialize)]
pub struct WakeUpTrial {
    /// `apns`, `fcm`, `web_push`, `webhook` or `none`.
    pub channel: &'static str,
    /// Whether the service has accepted the wake-up.
    pub accepted: bool,
    /// The answer, and what to check.
    pub explanation: String,
}

/// Sends one wake-up to a push token, on the channel that a chat process would choose. The
/// configuration must have been validated.
///
/// # Errors
/// When the files of a channel cannot be used.
pub async fn try_wake_up(
    config: &PushConfig,
    push_token: &str,
) -> Result<WakeUpTrial, NotifierStartError> {
    let config = &PushConfig { attempts_max: 1, ..config.clone() };
    let senders = ChannelSenders::open(config, &SharedSchedule::new(config))?;
    let due = DueDevice { device: DeviceRef { user: SYSTEM_USER.into(), device: 1 }, failures: 0 };
    let expires_at_ms = (unix_time_s() + PUSH_TTL_DEFAULT_S) * 1_000;
    let wake_up = WakeUp { due, push_token: push_token.to_owned(), messages: 1, expires_at_ms };
    let not_sent = |text: &str| ("none", PushAnswer::new(RequestOutcome::Refused, text));
    let native = senders.native.iter().find(|sender| sender.device_token(push_token).is_some());
    let (channel, answer) = match (PushToken::parse(push_token, &config.web_push_hosts), native) {
        (_, Some(sender)) => (sender.channel(), sender.send(&wake_up).await),
        (PushToken::Missing, _) => not_sent("the push token is empty"),
        (PushToken::Refused, _) => {
            not_sent("the subscription is malformed, or its host is not in `push.web_push_hosts`")
        }
        (PushToken::WebPush { subscription, .. }, _) => match &senders.web_push {
            Some(sender) => {
                let WakeUp { due, push_token, messages, expires_at_ms } = wake_up;
                let request =
                    WebPushRequest { due, push_token, subscription, messages, expires_at_ms };
                ("web_push", PushAnswer::of_web_push(sender.send(&request).await))
            }
            None => not_sent("Web Push is not configured: set `push.vapid_key_file`"),
        },
        (PushToken::Webhook, _) => match &senders.webhook {
            Some(sender) => {
                let outcome = sender.send(|id| encode_wake_ups(id, &[wake_up])).await;
                ("webhook", PushAnswer::of_webhook(outcome))
            }
            None => not_sent(
                "no channel takes this token: `apns:…` needs `[push.apns]`, `fcm:…` needs \
                 `[push.fcm]`, and any other needs `push.webhook`",
            ),
        },
    };
    let accepted = answer.outcome == RequestOutcome::Accepted;
    Ok(WakeUpTrial { channel, accepted, explanation: answer.text })
}
