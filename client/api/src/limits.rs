//! The limits of the wire contract, each with its unit in its name.
//!
//! A limit marked (default) can be configured; the others are fixed. Servers check requests with
//! [`crate::validate`].

/// Bytes of a user id; at least 1.
pub const USER_BYTES_MAX: usize = 64;
/// The highest device number. 1 is the primary device. 0 means all devices of a user, and is valid
/// only as a recipient and for `Revoke`.
pub const DEVICE_MAX: u32 = 65_535;
/// The exact length of a message id, in bytes.
pub const MESSAGE_ID_BYTES: usize = 16;
/// Bytes of a message body.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// Bytes of the token for a device's push service. Google's registration ids have up to 4,096
/// bytes, and the subscriptions of current browsers have about 1,200.
pub const PUSH_TOKEN_BYTES_MAX: usize = 4_096;
/// Bytes of the bearer token in a device's `Hello`.
pub const TOKEN_BYTES_MAX: usize = 8 * 1024;
/// Maximum lifetime of a login token, from issue to expiry, in ms. The store may delete a
/// revocation after this time, because all tokens that it revokes have expired.
pub const TOKEN_LIFE_MAX_MS: u64 = 30 * 24 * 60 * 60 * 1000;
/// Maximum length of a gateway or chat name, in UTF-8 bytes. The minimum is 1.
pub const NAME_BYTES_MAX: usize = 64;
/// Bytes of an advertised `host:port`; at least 1.
pub const ADDRESS_BYTES_MAX: usize = 255;
/// Bytes of the reason for a purge; at least 1.
pub const PURGE_REASON_BYTES_MAX: usize = 256;

/// A message's maximum time to live, in ms. It is also the default.
pub const TTL_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;
/// The longest time within which a sender can ask for an acknowledgement, in ms.
pub const DEADLINE_MS_MAX: u64 = TTL_MS_MAX;
/// Bytes of the note of a message's deadline.
pub const NOTE_BYTES_MAX: usize = 1_024;
/// Messages in one mailbox (default).
pub const MAILBOX_MESSAGES_MAX: u64 = 10_000;
/// Default limit for the messages in one mailbox, in total body bytes.
pub const MAILBOX_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Receipts in a mailbox have separate limits. In storage format 1, the receipt limits are the
/// message limits divided by this number. Since format 2, they equal the message limits.
pub const MAILBOX_RECEIPTS_DIVISOR: u64 = 10;
/// Registered devices of one user, the primary included (default).
pub const DEVICES_PER_USER_MAX: usize = 16;

/// One-time keys that a device can publish.
pub const ONE_TIME_KEYS_MAX: usize = 100;
/// Bytes of one published key with its signature. The limit is small enough that a single frame can
/// carry one key for every device of a user.
pub const KEY_BYTES_MAX: usize = 1024;
/// A device is notified when it has this number of one-time keys left.
pub const KEYS_LOW: u16 = 10;
/// Maximum size of a user's signed device list, in bytes.
pub const DEVICE_LIST_BYTES_MAX: usize = 4 * 1024;

/// How many users a user can block, and separately allow.
pub const ACCESS_USERS_MAX: u32 = 10_000;
/// How many users the back end can block, allow and forbid for one user, each.
pub const ACCESS_USERS_OF_BACK_END_MAX: u32 = 1_000_000;
/// Entries in one change of an access list.
pub const ACCESS_CHANGE_ENTRIES_MAX: usize = 256;
/// Entries in a page of an access list.
pub const ACCESS_PAGE_ENTRIES_MAX: usize = 1_024;
/// Number of values of [`Budget`](crate::v1::Budget).
pub const BUDGETS: usize = 8;
/// The time in which an empty budget refills: one hour.
pub const BUDGET_REFILL_NS: u64 = 3_600_000_000_000;
/// The highest factor for the budgets of a user.
pub const BUDGET_FACTOR_MAX: u32 = 1_000_000;
/// Recipients in one item of `Charge`.
pub const CHARGE_RECIPIENTS_MAX: usize = 512;
/// Bytes of an encoded report.
pub const REPORT_BYTES_MAX: usize = 64 * 1024;
/// Bytes of the reason in a report.
pub const REPORT_REASON_BYTES_MAX: usize = 2_048;
/// Maximum length of a value, and of the fields in one write.
pub const VALUE_BYTES_MAX: usize = 1_536 * 1024;
/// Maximum length of the fields of a hash, a set or a sorted set.
pub const FIELDS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum length of a value's key.
pub const VALUE_KEY_BYTES_MAX: usize = 8 * 1024;
/// Maximum length of the name of a namespace.
pub const NAMESPACE_BYTES_MAX: usize = 64;
/// Messages in one report.
pub const REPORT_MESSAGES_MAX: usize = 100;
/// Reports in a page.
pub const REPORTS_PAGE_MAX: usize = 32;

/// Items in one batch.
pub const ITEMS_PER_BATCH_MAX: usize = 1_024;
/// Bytes of an encoded gRPC request.
pub const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Bytes of an encoded response, including all its fields. This is the default limit of gRPC
/// clients.
pub const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum size of a gRPC message between Switchboard processes, in bytes. Responses to other
/// clients are smaller: see [`RESPONSE_BYTES_MAX`].
pub const GRPC_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Entries of `seqs` in an `Ack` item.
pub const ACK_SEQS_MAX: usize = 1_024;
/// Messages in a page if the request sets no limit.
pub const FETCH_MESSAGES_DEFAULT: u32 = 64;
/// Maximum number of messages in a page.
pub const FETCH_MESSAGES_MAX: u32 = 1_024;
/// Body bytes in a page if the request sets no limit.
pub const FETCH_BYTES_DEFAULT: u32 = 1024 * 1024;
/// Maximum total size of the bodies in a page, in bytes. Leaves room in the response for the other
/// fields of the messages.
pub const FETCH_BYTES_MAX: u32 = RESPONSE_BYTES_MAX as u32 - FETCH_MESSAGES_MAX * 256;
/// Users in one `Watch`.
pub const WATCH_USERS_MAX: usize = 1_024;
/// Watches of sessions and of values on one connection.
pub const WATCHES_PER_CONNECTION_MAX: usize = 4_096;
/// The longest pause between two responses of `PresenceService.Watch`, in milliseconds.
pub const PRESENCE_HEARTBEAT_MS: u64 = 1_000;
/// Message ids in one `Receipts` of a Route stream.
pub const RECEIPT_IDS_MAX: usize = 1_024;
/// Maximum number of sends, and separately of receipts, in one `RouteRequest`.
pub const ROUTE_ITEMS_MAX: usize = 1_024;

/// Maximum size of a device frame in bytes, without its length prefix.
pub const DEVICE_FRAME_BYTES_MAX: usize = 128 * 1024;
/// Message ids in a `Read` frame.
pub const READ_IDS_MAX: usize = 256;
/// Maximum size of a signal's body, in bytes.
pub const SIGNAL_BYTES_MAX: usize = 512;
/// Sustained rate at which one device may send signals, per second. They do not count as sends.
pub const SIGNALS_PER_SECOND: u32 = 5;
/// Signals that one device may send in a burst.
pub const SIGNALS_BURST: u32 = 40;
/// The window (the limit on unacknowledged deliveries per connection) if the device does not
/// request a size.
pub const WINDOW_DEFAULT: u32 = 64;
/// The largest window that a device can request.
pub const WINDOW_MAX: u32 = 1_024;
/// Time from accepting a connection to its `Hello`, ms (default).
pub const HELLO_TIMEOUT_MS: u64 = 10_000;
/// Sustained rate at which one device may send messages, per second (default).
pub const SENDS_PER_SECOND: u32 = 100;
/// Messages that one device may send in a burst (default).
pub const SENDS_BURST: u32 = 500;
/// Connections from one address (default). Loopback addresses have no limit.
pub const CONNECTIONS_PER_ADDRESS_MAX: u32 = 1_000;

/// The lease of a gateway or chat process, ms (default). Without a renewal, the process stops
/// serving after two thirds of this time.
pub const LEASE_MS: u64 = 10_000;
/// The shortest lease, ms. A shorter lease could not be renewed in time over a slow network.
pub const LEASE_MS_MIN: u64 = 1_000;
/// How long the store remembers a message id to detect duplicates, ms (default). The time is
/// measured by the timestamps of log entries.
pub const DEDUP_HORIZON_MS: u64 = 10 * 60 * 1000;
/// Shards of a cluster (default); a power of two.
pub const SHARDS_DEFAULT: u32 = 16;
/// Maximum number of shards in a cluster; a power of two.
pub const SHARDS_MAX: u32 = 4_096;

/// Bytes that a frame or an item needs besides its body, for device references, ids, tags and
/// lengths.
pub const ENVELOPE_BYTES_MAX: usize = 1024;

// The largest body fits into a device frame, a request and a page.
/// Maximum number of events in one `ReportConnectionsRequest`.
pub const CONNECTION_EVENTS_PER_REPORT_MAX: usize = 1_000;
/// Maximum number of devices in one `WakeUpRequest`.
pub const WAKE_UPS_PER_REPORT_MAX: usize = 4_096;

const _: () = assert!(BODY_BYTES_MAX + ENVELOPE_BYTES_MAX <= DEVICE_FRAME_BYTES_MAX);
const _: () = assert!(DEVICE_FRAME_BYTES_MAX <= REQUEST_BYTES_MAX);
const _: () = assert!(BODY_BYTES_MAX <= FETCH_BYTES_DEFAULT as usize);
const _: () = assert!(FETCH_BYTES_DEFAULT <= FETCH_BYTES_MAX);
const _: () = assert!(FETCH_MESSAGES_DEFAULT <= FETCH_MESSAGES_MAX);
// Processes of Switchboard can decode each other's requests and responses.
const _: () = assert!(RESPONSE_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX);
const _: () = assert!(REQUEST_BYTES_MAX <= GRPC_MESSAGE_BYTES_MAX);
// The largest `Hello` and the largest `Read` fit into a frame.
const _: () = assert!(
    TOKEN_BYTES_MAX + PUSH_TOKEN_BYTES_MAX + USER_BYTES_MAX + ENVELOPE_BYTES_MAX
        <= DEVICE_FRAME_BYTES_MAX
);
const _: () = assert!(READ_IDS_MAX * (MESSAGE_ID_BYTES + 2) <= DEVICE_FRAME_BYTES_MAX);
const _: () = assert!(ACCESS_PAGE_ENTRIES_MAX * (USER_BYTES_MAX + 16) <= DEVICE_FRAME_BYTES_MAX);
const _: () = assert!(REPORTS_PAGE_MAX * (REPORT_BYTES_MAX + 16) <= RESPONSE_BYTES_MAX);
// The ids of one `Read` fit into one `Receipts` of a Route stream.
const _: () = assert!(READ_IDS_MAX <= RECEIPT_IDS_MAX);
const _: () = assert!(ROUTE_ITEMS_MAX <= ITEMS_PER_BATCH_MAX);
const _: () = assert!(WINDOW_DEFAULT <= WINDOW_MAX && WINDOW_MAX <= FETCH_MESSAGES_MAX);
const _: () = assert!(SENDS_PER_SECOND <= SENDS_BURST);
// A mailbox holds at least one message of the largest size.
const _: () = assert!(BODY_BYTES_MAX as u64 <= MAILBOX_BYTES_MAX);
const _: () = assert!(MAILBOX_MESSAGES_MAX / MAILBOX_RECEIPTS_DIVISOR > 0);
const _: () = assert!(LEASE_MS_MIN <= LEASE_MS);
const _: () = assert!(SHARDS_DEFAULT.is_power_of_two() && SHARDS_MAX.is_power_of_two());
const _: () = assert!(SHARDS_DEFAULT <= SHARDS_MAX);

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::v1::{
        self, DeviceRef, SessionInfo, claim_response, enqueue_response, locate_response,
        stat_response,
    };

    /// The highest seq, epoch or incarnation.
    const POSITION_MAX: u64 = i64::MAX as u64;
    /// The largest timestamp, in the year 6429.
    const TIME_MS_MAX: u64 = (1 << 47) - 1;

    fn assert_fits(what: &str, response: &impl Message) {
        let bytes = response.encoded_len();
        assert!(bytes <= RESPONSE_BYTES_MAX, "{what}: {bytes} bytes");
    }

    fn device() -> Option<DeviceRef> {
        Some(DeviceRef { user: Bytes::from(vec![0xff; USER_BYTES_MAX]), device: DEVICE_MAX })
    }

    fn session() -> SessionInfo {
        SessionInfo {
            device: device(),
            gateway_id: u32::MAX,
            incarnation: POSITION_MAX,
            connection_id: u64::MAX,
            epoch: POSITION_MAX,
            connected_at_ms: TIME_MS_MAX,
        }
    }

    #[test]
    fn the_largest_responses_fit_the_default_limit_of_grpc_clients() {
        let message = |body| v1::Message {
            message_id: Bytes::from(vec![0xff; MESSAGE_ID_BYTES]),
            from: device(),
            seq: POSITION_MAX,
            enqueued_at_ms: TIME_MS_MAX,
            expires_at_ms: TIME_MS_MAX,
            kind: v1::message::Kind::Receipt.into(),
            body: Bytes::from(vec![0; body]),
            franking_tag: vec![0; crate::franking::TAG_BYTES].into(),
            prev_seq: POSITION_MAX,
            is_muted: true,
        };
        let page = |messages: usize| v1::FetchResponse {
            messages: vec![message(FETCH_BYTES_MAX as usize / messages); messages],
            more: true,
            tail: POSITION_MAX,
        };
        assert_fits("Fetch of small messages", &page(FETCH_MESSAGES_MAX as usize));
        assert_fits("Fetch of large messages", &page(FETCH_BYTES_MAX as usize / BODY_BYTES_MAX));

        let status = v1::ItemStatus::Unavailable.into();
        let stored = enqueue_response::Stored {
            device: DEVICE_MAX,
            seq: POSITION_MAX,
            prev_seq: POSITION_MAX,
            status,
            is_tab: true,
        };
        let result = enqueue_response::Result {
            status,
            stored: vec![stored; DEVICES_PER_USER_MAX],
            sessions: vec![session(); DEVICES_PER_USER_MAX],
            enqueued_at_ms: TIME_MS_MAX,
            franking_tag: vec![0; crate::franking::TAG_BYTES].into(),
            expires_at_ms: TIME_MS_MAX,
            is_muted: true,
            ..Default::default()
        };
        let response =
            v1::EnqueueResponse { results: vec![result; ITEMS_PER_BATCH_MAX], faults: Vec::new() };
        let response = v1::EnqueueStreamResponse { id: u64::MAX, response: Some(response) };
        assert_fits("EnqueueStream", &response);

        let result = locate_response::Result {
            status,
            sessions: vec![session(); DEVICES_PER_USER_MAX],
            devices: vec![DEVICE_MAX; DEVICES_PER_USER_MAX],
        };
        let results = vec![result; ITEMS_PER_BATCH_MAX];
        let gateway = v1::GatewayName { gateway_id: u32::MAX, name: "n".repeat(NAME_BYTES_MAX) };
        let gateways = vec![gateway; ITEMS_PER_BATCH_MAX * DEVICES_PER_USER_MAX];
        let response =
            v1::LocateResponse { results, staleness_ms: u64::MAX, gateways, ..Default::default() };
        assert_fits("Locate", &response);

        let result = claim_response::Result {
            status,
            epoch: POSITION_MAX,
            replaced: Some(session()),
            tail: POSITION_MAX,
            backlog: u64::MAX,
            ..Default::default()
        };
        assert_fits(
            "Claim",
            &v1::ClaimResponse { results: vec![result; ITEMS_PER_BATCH_MAX], faults: Vec::new() },
        );

        let result = stat_response::Result {
            status,
            messages: u64::MAX,
            bytes: u64::MAX,
            oldest_at_ms: TIME_MS_MAX,
            ack_floor: POSITION_MAX,
            tail: POSITION_MAX,
            connected: true,
            epoch: POSITION_MAX,
            log_index: POSITION_MAX,
            // Servers limit the total length of the tokens in a response.
            push_token: "x".repeat(FETCH_BYTES_MAX as usize / ITEMS_PER_BATCH_MAX),
            ..Default::default()
        };
        assert_fits(
            "Stat",
            &v1::StatResponse { results: vec![result; ITEMS_PER_BATCH_MAX], faults: Vec::new() },
        );
    }
}
