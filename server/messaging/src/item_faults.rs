//! Names the wrong field of an item that a leader has refused.
//!
//! The leader's answer is only a status. The node that the client has called explains it, so the
//! release of the leader does not matter.

use std::{collections::BTreeMap, fmt::Display};

use bytes::Bytes;
use switchboard_api::{
    limits::{CHARGE_RECIPIENTS_MAX, DEVICES_PER_USER_MAX},
    reasons::DEADLINE_FORMAT_MESSAGE,
    v1::{self, DeviceRef, ItemFault, ItemStatus, enqueue_response::DeadlineRefusal},
    validate::{self, ValidationError},
};

/// An item of a batch that can say what is wrong with it.
pub trait CheckedItem {
    /// Checks what does not depend on the state.
    fn check(&self) -> Result<(), ItemFault>;

    /// Why the state has refused an item that passes [`Self::check`].
    fn explain_refusal() -> ItemFault {
        build_fault("", "the item is not possible in the current state")
    }
}

/// Explains the results of a batch. `find_fault` returns what [`CheckedItem::check`] finds in the item
/// at an index.
pub(crate) fn list_faults<I: CheckedItem>(
    statuses: impl Iterator<Item = ItemStatus>,
    mut find_fault: impl FnMut(usize) -> Option<ItemFault>,
) -> Vec<ItemFault> {
    let mut faults = Vec::new();
    for (index, status) in statuses.enumerate() {
        let fault = match status {
            ItemStatus::Invalid => find_fault(index).unwrap_or_else(I::explain_refusal),
            ItemStatus::TooLarge if let Some(fault) = find_fault(index) => fault,
            _ => continue,
        };
        faults.push(ItemFault { index: index as u32, ..fault });
    }
    faults
}

/// Returns the faults of `items` by their indexes.
pub(crate) fn check_items(items: &[impl CheckedItem]) -> BTreeMap<usize, ItemFault> {
    let mut faults = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        if let Err(fault) = item.check() {
            faults.insert(index, fault);
        }
    }
    faults
}

#[cold]
pub(crate) fn build_fault(field: &str, message: impl Display) -> ItemFault {
    ItemFault { index: 0, field: field.to_owned(), message: message.to_string() }
}

fn in_field<T>(field: &str, checked: Result<T, ValidationError>) -> Result<(), ItemFault> {
    checked.map(drop).map_err(|error| build_fault(field, error))
}

/// `checked` is the result of a check of the `DeviceRef` in `field`.
fn in_device<T>(field: &str, checked: Result<T, ValidationError>) -> Result<(), ItemFault> {
    match checked {
        Err(ValidationError::UserLength { .. }) => in_field(&format!("{field}.user"), checked),
        Err(ValidationError::DeviceRange { .. }) => in_field(&format!("{field}.device"), checked),
        _ => in_field(field, checked),
    }
}

fn check_device(device: Option<&DeviceRef>) -> Result<(), ItemFault> {
    in_device("device", validate::device("device", device))
}

impl CheckedItem for v1::enqueue_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        let error = match validate::enqueue_item(self) {
            Err(error) => error,
            Ok(()) if self.ack_within_ms == 0 => return Ok(()),
            // Only a leader of release 0.8.0 refuses a valid deadline without giving its reason.
            Ok(()) => return Err(build_fault("ack_within_ms", DEADLINE_FORMAT_MESSAGE)),
        };
        in_device("to", validate::destination("to", self.to.as_ref()))?;
        in_device("from", validate::device("from", self.from.as_ref()))?;
        let field = match error {
            ValidationError::UnknownValue { field, .. }
            | ValidationError::TextLength { field, .. } => field,
            ValidationError::BodyTooLarge { .. } => "body",
            ValidationError::DeadlineRange { .. } => "ack_within_ms",
            ValidationError::NoteWithoutDeadline => "note",
            ValidationError::DeadlineKind => "kind",
            _ => "message_id",
        };
        Err(build_fault(field, error))
    }

    fn explain_refusal() -> ItemFault {
        build_fault(
            "to.device",
            "the recipient has no such device: use 0 for all devices of the user",
        )
    }
}

/// Explains a message with a deadline, if its leader has given a reason for refusing it.
pub(crate) fn explain_deadline(result: &v1::enqueue_response::Result) -> Option<ItemFault> {
    if result.deadline_refusal() == DeadlineRefusal::Unspecified {
        return None;
    }
    Some(match result.explain_deadline_refusal() {
        Some((_, message)) => build_fault("ack_within_ms", message),
        None => v1::enqueue_request::Item::explain_refusal(),
    })
}

impl CheckedItem for v1::claim_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        match validate::claim_item(self) {
            Err(error @ ValidationError::InvalidTab) if self.tab_number == 0 => {
                Err(build_fault("resumed_tab_number", error))
            }
            Err(error @ ValidationError::InvalidTab) => Err(build_fault("tab_number", error)),
            checked => in_device("device", checked),
        }
    }

    fn explain_refusal() -> ItemFault {
        let message = format!(
            "the user has too many devices: the limit is {DEVICES_PER_USER_MAX}, or the setting \
             `limits.devices_max`. For a tab, `tab_refusal` has the reason instead"
        );
        build_fault("device.device", message)
    }
}

impl CheckedItem for v1::cancel_claim_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())?;
        if self.connection_id == 0 {
            return Err(build_fault(
                "connection_id",
                "invalid connection id 0: must be at least 1",
            ));
        }
        Ok(())
    }
}

impl CheckedItem for v1::release_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())
    }
}

impl CheckedItem for v1::unregister_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())
    }
}

impl CheckedItem for v1::forget_push_token_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())?;
        in_field("push_token", validate::push_token(&self.push_token))
    }
}

impl CheckedItem for v1::ack_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())?;
        in_field("seqs", validate::ack_item(self))
    }
}

impl CheckedItem for v1::stat_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        check_device(self.device.as_ref())
    }
}

/// An item of `Revoke`.
impl CheckedItem for DeviceRef {
    fn check(&self) -> Result<(), ItemFault> {
        in_field("user", validate::user(&self.user))?;
        in_field("device", validate::destination("devices", Some(self)))
    }
}

/// An item of `Erase`.
impl CheckedItem for Bytes {
    fn check(&self) -> Result<(), ItemFault> {
        in_field("", validate::user(self))
    }
}

impl CheckedItem for v1::change_access_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        in_field("user", validate::user(&self.user))?;
        let Err(error) = validate::access_change(self) else { return Ok(()) };
        let field = match error {
            ValidationError::BackEndOnly { field: "forbidden" } => "entries.forbidden",
            ValidationError::TooMany { field, .. }
            | ValidationError::UnknownValue { field, .. }
            | ValidationError::BackEndOnly { field } => field,
            ValidationError::BudgetFactor { .. } => "budget_factor",
            _ => "entries.user",
        };
        Err(build_fault(field, error))
    }
}

/// `Check` answers for any names.
impl CheckedItem for v1::check_access_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        Ok(())
    }
}

impl CheckedItem for v1::charge_request::Item {
    fn check(&self) -> Result<(), ItemFault> {
        in_field("user", validate::user(&self.user))?;
        let count = self.recipients.len();
        in_field("recipients", validate::at_most("recipients", count, CHARGE_RECIPIENTS_MAX))?;
        let names = self.recipients.iter().try_for_each(|it| validate::user(&it.user));
        in_field("recipients.user", names)
    }
}
