//! Sends reports about other users. A report stays in the database until the store has it.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{key_request::Request, key_response::Response},
    limits::{REPORT_BYTES_MAX, REPORT_MESSAGES_MAX},
    v1::Report,
    validate::{self, ValidationError},
};

use super::{
    Change, KeyRequestPurpose, MessengerEvent, MessengerOutput, MessengerState, StampedMessage,
};
use crate::{
    encryption::{StoredRecord, hex},
    limits::HOUR_MS,
};

pub(super) const RECORD_PREFIX: &str = "report-";

/// The ids of the messages that were named for a report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReportSummary {
    /// The report discloses these messages.
    pub included: Vec<[u8; 16]>,
    /// These are left out, because this device cannot prove that the user has sent them.
    pub unproven: Vec<[u8; 16]>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct UnsentReports {
    pub(super) stored: Vec<Report>,
    /// The id of each report that was refused in the last hour, and the time.
    refused: Vec<(Bytes, u64)>,
}

fn record_name(id: &[u8]) -> String {
    format!("{RECORD_PREFIX}{}", hex(id))
}

impl MessengerState {
    /// The number of reports that the store does not have yet.
    #[must_use]
    pub fn unsent_reports(&self) -> usize {
        self.reports.stored.len()
    }

    /// Stores as many reports as the messages need. Their ids count up from `id`, so a repeated call
    /// adds nothing.
    pub(crate) fn report(
        &mut self,
        id: [u8; 16],
        user: Vec<u8>,
        reason: String,
        messages: &[([u8; 16], Option<StampedMessage>)],
        now_ms: u64,
    ) -> Result<(MessengerOutput, ReportSummary), ValidationError> {
        let (reporter, reported_user) = (self.user.clone().into(), user.into());
        let mut part =
            Report { id: id.to_vec().into(), reporter, reported_user, reason, ..<_>::default() };
        validate::report(&part)?;
        let (mut summary, mut part_id) = (ReportSummary::default(), u128::from_be_bytes(id));
        for (message_id, stored) in messages {
            let proven = stored.as_ref().and_then(|(message, stamp)| {
                message.content()?.to_reported(*message_id, &stamp.as_ref()?.proof)
            });
            let Some(proven) = proven else {
                summary.unproven.push(*message_id);
                continue;
            };
            summary.included.push(*message_id);
            part.messages.push(proven);
            if part.messages.len() > REPORT_MESSAGES_MAX || part.encoded_len() > REPORT_BYTES_MAX {
                let last = part.messages.split_off(part.messages.len() - 1);
                self.store_report(part.clone());
                part_id = part_id.wrapping_add(1);
                (part.id, part.messages) = (part_id.to_be_bytes().to_vec().into(), last);
            }
        }
        self.store_report(part);
        Ok((self.call(now_ms, Self::send_next_report), summary))
    }

    fn store_report(&mut self, report: Report) {
        if self.reports.stored.iter().all(|it| it.id != report.id) {
            let record =
                StoredRecord { name: record_name(&report.id), value: report.encode_to_vec() };
            self.output.changes.push(Change::PutRecord(record));
            self.reports.stored.push(report);
        }
    }

    pub(super) fn send_next_report(&mut self) {
        if !self.is_online || self.has_request(|it| matches!(it, KeyRequestPurpose::Report(_))) {
            return;
        }
        let UnsentReports { stored, refused } = &mut self.reports;
        refused.retain(|(_, at_ms)| self.now_ms.abs_diff(*at_ms) < HOUR_MS);
        if let Some(next) =
            stored.iter().find(|it| refused.iter().all(|(id, _)| *id != it.id)).cloned()
        {
            self.send_key_request(
                KeyRequestPurpose::Report(next.id.clone()),
                Request::Report(next),
            );
        }
    }

    pub(super) fn receive_report_result(&mut self, id: Bytes, response: Result<Response, String>) {
        let stored = &mut self.reports.stored;
        let Some(at) = stored.iter().position(|it| it.id == id) else { return };
        let user = stored[at].reported_user.to_vec();
        if let Err(reason) = response {
            self.reports.refused.push((id, self.now_ms));
            self.output.events.push(MessengerEvent::ReportDelayed { user, reason });
        } else {
            stored.remove(at);
            self.output.changes.push(Change::DeleteRecord { name: record_name(&id) });
            if stored.iter().all(|it| it.reported_user != user) {
                self.output.events.push(MessengerEvent::Reported { user });
            }
        }
        self.send_next_report();
    }
}
