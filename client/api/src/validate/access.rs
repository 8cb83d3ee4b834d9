//! Checks of changes to access lists, and of reports.

use super::{ValidationError, at_most, check_length, message_id, user};
use crate::{
    SYSTEM_USER, limits,
    v1::{AccessPolicy, Report, change_access_request},
};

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
    let (length, max) = (prost::Message::encoded_len(report), limits::REPORT_BYTES_MAX);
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
