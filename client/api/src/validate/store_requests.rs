//! Checks of requests to the store.

use super::{
    ValidationError, at_most, body, check_length, check_no_control_characters, destination, device,
    message_id, or_default_up_to, user,
};
use crate::{
    DEADLINE_NAMESPACE, SYSTEM_USER, limits, reasons,
    v1::{
        self, AccessPolicy, ClaimKeysRequest, DeviceList, EnqueueRequest, PublishKeysRequest,
        RegisterRequest, RemoveDeviceRequest, Report, ValueRef, ValueWrite, ack_request,
        change_access_request, claim_request,
        enqueue_response::DeadlineRefusal,
        message, register_request, release_request,
        value_write::{Condition, Expiry, Operation},
    },
};

/// Checks the number of items in a batch: at most 1,024.
pub fn items(count: usize) -> Result<(), ValidationError> {
    at_most("items", count, limits::ITEMS_PER_BATCH_MAX)
}

/// Checks the encoded length of a request: at most 4 MiB.
pub fn request_bytes(length: usize) -> Result<(), ValidationError> {
    if length > limits::REQUEST_BYTES_MAX {
        return Err(ValidationError::RequestTooLarge { length });
    }
    Ok(())
}

impl ack_request::Item {
    /// True if the acknowledgement names no message, but means all that wait. No seq exceeds `i64`.
    #[must_use]
    pub fn empties_mailbox(&self) -> bool {
        self.up_to_seq >= i64::MAX as u64
    }

    /// True if a late attempt could remove messages that have arrived since the call. A gateway
    /// acknowledges only up to a seq that it has delivered, but an operator may name any seq.
    #[must_use]
    pub fn needs_request_id(&self) -> bool {
        self.empties_mailbox() || (self.epoch == 0 && self.up_to_seq > 0)
    }
}

impl v1::enqueue_response::Result {
    /// The reason and the message of an error, if the deadline of a valid item has made it INVALID.
    /// Call it only for an item with a deadline.
    #[must_use]
    pub fn explain_deadline_refusal(&self) -> Option<(&'static str, &'static str)> {
        if self.status() != v1::ItemStatus::Invalid {
            return None;
        }
        match self.deadline_refusal() {
            DeadlineRefusal::UnknownDevice => None,
            DeadlineRefusal::NoMemory => Some((
                reasons::TOO_MANY_DEADLINES,
                "no room is left for a deadline, in memory or at this recipient: take and \
                 acknowledge the notices of missed ones, or send without a deadline",
            )),
            // A node of release 0.8.0 gives no reason.
            DeadlineRefusal::FormatTooOld | DeadlineRefusal::Unspecified => {
                Some((reasons::FORMAT_TOO_OLD, reasons::DEADLINE_FORMAT_MESSAGE))
            }
        }
    }
}

impl claim_request::Item {
    /// The number of the new or resumed tab. `None` unless the connection is shared.
    #[must_use]
    pub fn claimed_tab(&self) -> Option<u32> {
        [self.tab_number, self.resumed_tab_number].into_iter().find(|number| *number != 0)
    }

    /// The device that gets the session. For a shared connection, that is the tab.
    #[must_use]
    pub fn claimed_device(&self) -> Option<v1::DeviceRef> {
        let mut device = self.device.clone()?;
        device.device = self.claimed_tab().unwrap_or(device.device);
        Some(device)
    }
}

/// Checks an optional `request_id`: 16 bytes, or none.
pub fn request_id(id: &[u8]) -> Result<(), ValidationError> {
    if id.is_empty() {
        return Ok(());
    }
    check_length("request_id", id, limits::MESSAGE_ID_BYTES, limits::MESSAGE_ID_BYTES)
}

/// Checks the number of items and the size of an `Enqueue` request, but not its items.
pub fn enqueue_request(request: &EnqueueRequest) -> Result<(), ValidationError> {
    items(request.items.len())?;
    request_bytes(prost::Message::encoded_len(request))
}

/// Checks an item of `Enqueue`.
pub fn enqueue_item(item: &v1::enqueue_request::Item) -> Result<(), ValidationError> {
    destination("to", item.to.as_ref())?;
    device("from", item.from.as_ref())?;
    message_id(&item.message_id)?;
    if message::Kind::try_from(item.kind).is_err() {
        return Err(ValidationError::UnknownValue { field: "kind", value: item.kind });
    }
    body(&item.body)?;
    if item.kind() == message::Kind::ContentWithDeadline {
        return deadline(item.ack_within_ms, &item.note);
    }
    if item.ack_within_ms > 0 {
        return Err(ValidationError::DeadlineKind);
    }
    if item.note.is_empty() { Ok(()) } else { Err(ValidationError::NoteWithoutDeadline) }
}

/// Checks the deadline of a message: 1 ms to 30 days, and a note of at most 1 KiB.
pub fn deadline(ack_within_ms: u64, note: &[u8]) -> Result<(), ValidationError> {
    if !(1..=limits::DEADLINE_MS_MAX).contains(&ack_within_ms) {
        return Err(ValidationError::DeadlineRange { ack_within_ms });
    }
    check_length("note", note, 0, limits::NOTE_BYTES_MAX)
}

/// Checks an item of `Claim`, except its push token: an invalid push token must not prevent a
/// login.
pub fn claim_item(item: &claim_request::Item) -> Result<(), ValidationError> {
    let Some(tab) = item.claimed_tab() else {
        return device("device", item.device.as_ref()).map(|_| ());
    };
    let has_one_number = item.tab_number == 0 || item.resumed_tab_number == 0;
    let is_valid_number = has_one_number && (2..=u16::MAX.into()).contains(&tab);
    if destination("device", item.device.as_ref())?.device != 0 || !is_valid_number {
        return Err(ValidationError::InvalidTab);
    }
    Ok(())
}

/// Checks an item of `Release`.
pub fn release_item(item: &release_request::Item) -> Result<(), ValidationError> {
    device("device", item.device.as_ref()).map(|_| ())
}

/// Checks an item of `Ack`.
pub fn ack_item(item: &ack_request::Item) -> Result<(), ValidationError> {
    device("device", item.device.as_ref())?;
    at_most("seqs", item.seqs.len(), limits::ACK_SEQS_MAX)
}

/// Checks a `Register` request.
pub fn register(request: &RegisterRequest) -> Result<(), ValidationError> {
    check_length("name", &request.name, 1, limits::NAME_BYTES_MAX)?;
    check_length("address", &request.address, 1, limits::ADDRESS_BYTES_MAX)?;
    if register_request::Kind::try_from(request.kind).is_err() {
        return Err(ValidationError::UnknownValue { field: "kind", value: request.kind });
    }
    Ok(())
}

/// Checks the name of an API key: 1 to 64 bytes without control characters.
pub fn api_key_name(name: &str) -> Result<(), ValidationError> {
    check_length("name", name, 1, limits::NAME_BYTES_MAX)?;
    check_no_control_characters("name", name)
}

/// Checks the reason for a purge.
pub fn purge_reason(reason: &str) -> Result<(), ValidationError> {
    check_length("reason", reason, 1, limits::PURGE_REASON_BYTES_MAX)
}

/// Checks a request to publish keys.
pub fn publish_keys(request: &PublishKeysRequest) -> Result<(), ValidationError> {
    device("device", request.device.as_ref())?;
    if let Some(keys) = &request.keys {
        at_most("one_time_keys", keys.one_time_keys.len(), limits::ONE_TIME_KEYS_MAX)?;
        key("fallback_key", &keys.fallback_key)?;
        keys.one_time_keys.iter().try_for_each(|it| key("one_time_keys", it))?;
        let length = prost::Message::encoded_len(keys);
        if length > limits::BODY_BYTES_MAX {
            return Err(ValidationError::KeysTooLarge { length });
        }
    }
    request.device_list.as_ref().map_or(Ok(()), device_list)
}

/// Checks a request to claim the keys that a user's devices have published.
pub fn claim_keys(request: &ClaimKeysRequest) -> Result<(), ValidationError> {
    device("claimer", request.claimer.as_ref())?;
    message_id(&request.request_id)?;
    user(&request.user)?;
    if request.devices.is_empty() {
        return Err(ValidationError::Empty { field: "devices" });
    }
    at_most("devices", request.devices.len(), limits::DEVICES_PER_USER_MAX)?;
    let invalid = request.devices.iter().find(|it| !(1..=limits::DEVICE_MAX).contains(it));
    invalid.map_or(Ok(()), |device| Err(ValidationError::DeviceRange { device: *device }))
}

/// Checks a request to remove a device.
pub fn remove_device(request: &RemoveDeviceRequest) -> Result<(), ValidationError> {
    device("device", request.device.as_ref())?;
    let list = request.device_list.as_ref().ok_or(ValidationError::DeviceListMissing)?;
    device_list(list)
}

fn key(field: &'static str, key: &[u8]) -> Result<(), ValidationError> {
    match key.len() {
        1..=limits::KEY_BYTES_MAX => Ok(()),
        length => {
            let max = limits::KEY_BYTES_MAX;
            Err(ValidationError::TextLength { field, length, min: 1, max })
        }
    }
}

fn device_list(list: &DeviceList) -> Result<(), ValidationError> {
    if list.version == 0 {
        return Err(ValidationError::UnknownValue { field: "version", value: 0 });
    }
    match list.signed.len() {
        1..=limits::DEVICE_LIST_BYTES_MAX => Ok(()),
        length => {
            let field = "signed";
            let max = limits::DEVICE_LIST_BYTES_MAX;
            Err(ValidationError::TextLength { field, length, min: 1, max })
        }
    }
}

/// The effective time to live. 0 means the default; a value above the maximum means the maximum.
#[must_use]
pub const fn ttl_ms(requested: u64) -> u64 {
    if requested == 0 || requested > limits::TTL_MS_MAX { limits::TTL_MS_MAX } else { requested }
}

/// The effective limit of messages in a page. 0 means the default; a value above the maximum means
/// the maximum.
#[must_use]
pub const fn page_messages(requested: u32) -> u32 {
    or_default_up_to(requested, limits::FETCH_MESSAGES_DEFAULT, limits::FETCH_MESSAGES_MAX)
}

/// The effective limit of body bytes in a page. 0 means the default; a value above the maximum
/// means the maximum.
#[must_use]
pub const fn page_bytes(requested: u32) -> u32 {
    or_default_up_to(requested, limits::FETCH_BYTES_DEFAULT, limits::FETCH_BYTES_MAX)
}

/// Checks an item of `AccessService.Change`.
pub fn access_change(item: &change_access_request::Item) -> Result<(), ValidationError> {
    user(&item.user)?;
    at_most("entries", item.entries.len(), limits::ACCESS_CHANGE_ENTRIES_MAX)?;
    for entry in &item.entries {
        other_user(&item.user, &entry.user)?;
        if item.is_from_device && entry.forbidden.is_some() {
            return Err(ValidationError::BackEndOnly { field: "forbidden" });
        }
    }
    if let Some(value) = item.policy.filter(|it| AccessPolicy::try_from(*it).is_err()) {
        return Err(ValidationError::UnknownValue { field: "policy", value });
    }
    match item.budget_factor {
        Some(_) if item.is_from_device => {
            Err(ValidationError::BackEndOnly { field: "budget_factor" })
        }
        None | Some(1..=limits::BUDGET_FACTOR_MAX) => Ok(()),
        Some(factor) => Err(ValidationError::BudgetFactor { factor }),
    }
}

/// Checks the form of a report, but not the proofs of its messages.
pub fn report(report: &Report) -> Result<(), ValidationError> {
    message_id(&report.id)?;
    user(&report.reporter)?;
    other_user(&report.reporter, &report.reported_user)?;
    check_length("reason", &report.reason, 0, limits::REPORT_REASON_BYTES_MAX)?;
    at_most("messages", report.messages.len(), limits::REPORT_MESSAGES_MAX)?;
    let length = prost::Message::encoded_len(report);
    let max = limits::REPORT_BYTES_MAX;
    if length > max {
        return Err(ValidationError::TextLength { field: "report", length, min: 1, max });
    }
    Ok(())
}

fn other_user(own: &[u8], other: &[u8]) -> Result<(), ValidationError> {
    match other {
        SYSTEM_USER => Err(ValidationError::ReservedUser),
        _ if other == own => Err(ValidationError::SameUser),
        _ => user(other),
    }
}

/// Checks the name of a value, or a prefix.
pub fn value_ref(name: &ValueRef) -> Result<(), ValidationError> {
    check_length("user", &name.user, 0, limits::USER_BYTES_MAX)?;
    check_length("namespace", &name.namespace, 0, limits::NAMESPACE_BYTES_MAX)?;
    if name.namespace == DEADLINE_NAMESPACE {
        return Err(ValidationError::ReservedNamespace);
    }
    check_length("key", &name.key, 0, limits::VALUE_KEY_BYTES_MAX)
}

/// Checks an item of `ValueService.Write`.
pub fn value_write(write: &ValueWrite) -> Result<(), ValidationError> {
    let invalid = |problem| Err(ValidationError::ValueWrite { problem });
    let Some(key) = &write.key else { return invalid("`key` is missing") };
    value_ref(key)?;
    if write.data.len() > limits::VALUE_BYTES_MAX {
        return Err(ValidationError::ValueTooLarge { length: write.data.len() });
    }
    request_id(&write.request_id)?;
    let unknown = |field, value| ValidationError::UnknownValue { field, value };
    let operation =
        Operation::try_from(write.operation).map_err(|it| unknown("operation", it.0))?;
    let condition =
        Condition::try_from(write.condition).map_err(|it| unknown("condition", it.0))?;
    let has_condition = write.if_version.is_some() || condition != Condition::Always;
    if operation == Operation::DeleteAll && (has_condition || key.user.is_empty()) {
        return invalid("deleting all values needs a user, and takes no condition");
    }
    if operation == Operation::FlushShard && (has_condition || !key.user.is_empty()) {
        return invalid("a flush takes no user and no condition");
    }
    crate::v1::ValueKind::try_from(write.kind).map_err(|it| unknown("kind", it.0))?;
    if matches!(write.expiry, Some(Expiry::TtlMs(0) | Expiry::ExpiresAtMs(0))) {
        return invalid("the expiry is 0: leave it out for a value that never expires");
    }
    Ok(())
}

/// Checks the writes of `ValueCollectionService.Apply`.
pub fn value_batch(writes: &[ValueWrite]) -> Result<(), ValidationError> {
    let invalid = |problem| Err(ValidationError::ValueWrite { problem });
    let Some((first, others)) = writes.split_first() else { return invalid("the batch is empty") };
    items(writes.len())?;
    let mut bytes = 0;
    for write in writes {
        value_write(write)?;
        if write.routing_key() != first.routing_key() {
            return invalid("the writes of a batch need one key or one user");
        }
        if matches!(write.operation(), Operation::DeleteAll | Operation::FlushShard) {
            return invalid("each write of a batch changes one value");
        }
        bytes += write.data.len() + write.key.as_ref().map_or(0, |name| name.key.len());
    }
    if others.iter().any(|write| !write.request_id.is_empty()) {
        return invalid("only the first write of a batch takes a request id");
    }
    at_most("bytes of a batch", bytes, limits::VALUE_BYTES_MAX)
}
