//! The metrics of a gateway process.

use metrics::{Counter, Gauge, counter, describe_counter, describe_gauge, gauge};
use switchboard_api::device::v1::redirect::Reason;
use switchboard_process::tls::Identity;

const COUNTERS: &[(&str, &str)] = &[
    ("switchboard_gateway_claims_total", "Logins, by outcome."),
    ("switchboard_gateway_push_tokens_refused_total", "Logins whose push token was not stored."),
    ("switchboard_gateway_delivered_total", "Messages and receipts written, resends included."),
    (
        "switchboard_gateway_pushes_total",
        "Pushes from chats. fenced: no such session here; dropped: the message is fetched.",
    ),
    ("switchboard_gateway_fetches_total", "Requests for a page of a mailbox."),
    ("switchboard_gateway_reconciled_total", "Mailboxes in which reconciliation found messages."),
    ("switchboard_gateway_routed_total", "Sends handed to chats, retries included."),
    ("switchboard_gateway_routes_broken_total", "Broken streams to chats."),
    ("switchboard_gateway_stuck_total", "Connections closed because the device did not read."),
    ("switchboard_gateway_frames_refused_total", "Frames that violate the protocol."),
    ("switchboard_gateway_redirects_total", "Redirected devices, by reason."),
    (
        "switchboard_gateway_dropped_total",
        "Receipts refused permanently; releases, notices and reports dropped at a full queue.",
    ),
    ("switchboard_gateway_tokens_refused_total", "Refused login tokens, by reason."),
    (
        "switchboard_gateway_auth_requests_failed_total",
        "Requests for login keys or about login tokens that got no usable answer.",
    ),
    ("switchboard_gateway_refusals_total", "Errors sent to devices, by code or HTTP status."),
    ("switchboard_gateway_direct_receipts_total", "Receipts sent without being stored first."),
    (
        "switchboard_gateway_direct_receipts_stored_total",
        "Direct receipts that were stored after all, by reason.",
    ),
    ("switchboard_gateway_limited_total", "How often users were held back, by budget or rate."),
    ("switchboard_gateway_signals_total", "Signals, such as typing notifications, by outcome."),
];

/// Handles of the metrics, looked up once.
pub(crate) struct GatewayMetrics {
    /// Open connections, before and after login.
    pub(crate) connections: Gauge,
    /// Successful logins.
    pub(crate) claims: Counter,
    /// Logins that the store did not accept.
    pub(crate) claims_failed: Counter,
    /// Logins refused because they exceed the store's budget.
    pub(crate) logins_held_back: Counter,
    /// Logins whose push token was not stored.
    pub(crate) push_tokens_refused: Counter,
    /// Messages and receipts written to devices, resends included.
    pub(crate) delivered: Counter,
    /// Pushes for a session that is not connected here.
    pub(crate) pushes_fenced: Counter,
    /// Pushes handed to a connection.
    pub(crate) pushes: Counter,
    /// Pushes dropped because too many pushes are queued for the connection.
    pub(crate) pushes_dropped: Counter,
    /// Requests for a page of a mailbox.
    pub(crate) fetches: Counter,
    /// Mailboxes in which reconciliation found undelivered messages.
    pub(crate) reconciled: Counter,
    /// Sends handed to chats, retries included.
    pub(crate) routed: Counter,
    /// Route streams that broke.
    pub(crate) routes_broken: Counter,
    /// Connections closed because the device did not read.
    pub(crate) write_stalls: Counter,
    /// Frames that violate the protocol.
    pub(crate) frames_refused: Counter,
    /// Receipts sent without being stored first.
    pub(crate) direct_receipts: Counter,
    /// Signals of devices within their rate.
    pub(crate) signals_accepted: Counter,
    /// Signals of devices beyond their rate.
    pub(crate) signals_rate_limited: Counter,
    /// Signals written to devices.
    pub(crate) signals_delivered: Counter,
    /// Signals lost at a full queue or in a failed request.
    pub(crate) signals_dropped: Counter,
}

impl GatewayMetrics {
    pub(crate) fn new() -> Self {
        COUNTERS.iter().for_each(|(name, text)| describe_counter!(*name, *text));
        describe_gauge!(
            "switchboard_gateway_connections",
            "Open connections, before and after login."
        );
        describe_gauge!(
            "switchboard_gateway_limited_users",
            "Users who were held back in the last 2 seconds."
        );
        let claims = |outcome: &'static str| counter!("switchboard_gateway_claims_total", "outcome" => outcome);
        let signals = |name| counter!("switchboard_gateway_signals_total", "outcome" => name);
        Self {
            connections: gauge!("switchboard_gateway_connections"),
            claims: claims("ok"),
            claims_failed: claims("failed"),
            logins_held_back: claims("held_back"),
            push_tokens_refused: counter!("switchboard_gateway_push_tokens_refused_total"),
            delivered: counter!("switchboard_gateway_delivered_total"),
            pushes_fenced: counter!("switchboard_gateway_pushes_total", "outcome" => "fenced"),
            pushes: counter!("switchboard_gateway_pushes_total", "outcome" => "taken"),
            pushes_dropped: counter!("switchboard_gateway_pushes_total", "outcome" => "dropped"),
            fetches: counter!("switchboard_gateway_fetches_total"),
            reconciled: counter!("switchboard_gateway_reconciled_total"),
            routed: counter!("switchboard_gateway_routed_total"),
            routes_broken: counter!("switchboard_gateway_routes_broken_total"),
            write_stalls: counter!("switchboard_gateway_stuck_total"),
            frames_refused: counter!("switchboard_gateway_frames_refused_total"),
            direct_receipts: counter!("switchboard_gateway_direct_receipts_total"),
            signals_accepted: signals("accepted"),
            signals_rate_limited: signals("rate_limited"),
            signals_delivered: signals("delivered"),
            signals_dropped: signals("dropped"),
        }
    }

    /// Reports when the certificate for devices expires.
    pub(crate) fn report_expiry(identity: &Identity) {
        describe_gauge!(
            "switchboard_gateway_certificate_expires_timestamp_seconds",
            "When the certificate for devices expires, in Unix seconds."
        );
        if let Some(expires_at) = identity.expires_at() {
            gauge!("switchboard_gateway_certificate_expires_timestamp_seconds")
                .set(expires_at as f64);
        }
    }

    /// Counts dropped items. `kind` is `receipt`, `release`, `notice` or `event` (of a device that
    /// waits for keys).
    pub(crate) fn count_dropped(kind: &'static str, count: usize) {
        counter!("switchboard_gateway_dropped_total", "kind" => kind).increment(count as u64);
    }

    /// Counts a direct receipt that has to be stored. `reason` is `refused`, `timeout` or `closed`.
    pub(crate) fn count_stored_direct_receipt(reason: &'static str) {
        counter!("switchboard_gateway_direct_receipts_stored_total", "reason" => reason)
            .increment(1);
    }

    /// `limit` is the name of a budget, `sends_per_second`, `logins` or `frames`.
    pub(crate) fn count_limited(limit: &'static str) {
        counter!("switchboard_gateway_limited_total", "limit" => limit).increment(1);
    }

    pub(crate) fn report_limited_users(users: u32) {
        gauge!("switchboard_gateway_limited_users").set(users);
    }

    /// Counts a refusal. `code` is the name of an error code, or an HTTP status.
    pub(crate) fn count_refusal(code: &str) {
        counter!("switchboard_gateway_refusals_total", "code" => code.to_owned()).increment(1);
    }

    /// Counts a refused login token. `reason` comes from `TokenRefusal::reason`.
    pub(crate) fn count_refused_token(reason: &'static str) {
        counter!("switchboard_gateway_tokens_refused_total", "reason" => reason).increment(1);
    }

    /// Counts a failed HTTP request. `about` is `keys` for a key fetch, or `tokens` for a request
    /// to `auth_url`.
    pub(crate) fn count_auth_failure(about: &'static str) {
        counter!("switchboard_gateway_auth_requests_failed_total", "about" => about).increment(1);
    }

    pub(crate) fn count_redirect(reason: Reason) {
        counter!("switchboard_gateway_redirects_total", "reason" => reason.as_str_name())
            .increment(1);
    }
}
