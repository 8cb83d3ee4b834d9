//! What the answer to a wake-up means, and the alarm of a channel that does not work.

use std::time::Duration;

use parking_lot::Mutex;
use switchboard_sdk::Alarms;
use tokio::time::Instant;

use super::http_sender::RequestOutcome;

/// A failure that one bad push token can cause is an alarm only if no wake-up has succeeded on its
/// channel for this long.
const PUSH_SUCCESS_AGE_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Debug)]
pub(super) struct PushAnswer {
    pub(super) outcome: RequestOutcome,
    /// True if the cause of a failure is unclear: a wrong setting, a bad push token or a short
    /// outage.
    pub(super) is_doubtful: bool,
    /// What happened, and what the operator can do. It contains no push token.
    pub(super) text: String,
}

impl PushAnswer {
    pub(super) fn new(outcome: RequestOutcome, text: impl Into<String>) -> Self {
        Self { outcome, is_doubtful: false, text: text.into() }
    }

    pub(super) fn retry(retry_after: Duration, text: impl Into<String>) -> Self {
        Self::new(RequestOutcome::Failed { attempts: 1, retry_after }, text)
    }

    pub(super) fn doubtful(self) -> Self {
        Self { is_doubtful: true, ..self }
    }

    /// Explains the outcome of a request to the webhook.
    pub(super) fn of_webhook(outcome: RequestOutcome) -> Self {
        match outcome {
            RequestOutcome::Accepted => Self::new(outcome, "the webhook has accepted the wake-up"),
            _ => {
                let text = "the webhook does not accept wake-ups: check `push.webhook` and \
                            `push.webhook_secret_file`; the log has its answer";
                Self::new(outcome, text).doubtful()
            }
        }
    }

    /// Explains the outcome of a Web Push request.
    pub(super) fn of_web_push(outcome: RequestOutcome) -> Self {
        match outcome {
            RequestOutcome::Accepted => Self::new(outcome, "the service has accepted the wake-up"),
            RequestOutcome::Gone => Self::new(outcome, "the subscription has ended"),
            // A browser may have subscribed with an earlier key.
            RequestOutcome::Unauthorized => {
                let text = "the push service refuses the key: check `push.vapid_key_file` and \
                            `push.vapid_subject`";
                Self::new(outcome, text).doubtful()
            }
            _ => Self::new(outcome, "the service has not accepted the wake-up: see the log"),
        }
    }
}

/// Raises an alarm while the answers on a channel show a wrong setting.
pub(super) struct ChannelAlarm {
    name: &'static str,
    alarms: Alarms,
    succeeded_at: Mutex<Option<Instant>>,
}

impl ChannelAlarm {
    pub(super) fn new(name: &'static str, alarms: Alarms) -> Self {
        Self { name, alarms, succeeded_at: Mutex::new(None) }
    }

    pub(super) fn record(&self, answer: &PushAnswer) {
        let mut succeeded_at = self.succeeded_at.lock();
        let is_wrong = match answer.outcome {
            RequestOutcome::Accepted | RequestOutcome::Gone => {
                *succeeded_at = Some(Instant::now());
                return self.alarms.set(self.name, None);
            }
            _ if answer.is_doubtful => {
                succeeded_at.is_none_or(|then| then.elapsed() > PUSH_SUCCESS_AGE_MAX)
            }
            outcome => outcome == RequestOutcome::Unauthorized,
        };
        if is_wrong {
            self.alarms.set(self.name, Some(format!("devices are not woken up: {}", answer.text)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bad_token_among_good_ones_is_no_alarm() {
        let alarms = Alarms::default();
        let alarm = ChannelAlarm::new("apns", alarms.clone());
        let answer = |outcome| PushAnswer::new(outcome, "text");
        for (answer, is_raised) in [
            (PushAnswer::retry(Duration::ZERO, "busy"), false),
            (answer(RequestOutcome::Refused).doubtful(), true),
            (answer(RequestOutcome::Accepted), false),
            (answer(RequestOutcome::Refused).doubtful(), false),
            (answer(RequestOutcome::Unauthorized), true),
        ] {
            alarm.record(&answer);
            assert_eq!(alarms.names() == ["apns"], is_raised, "{answer:?}");
        }
    }
}
