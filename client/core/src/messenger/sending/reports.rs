//! Sends reports about other users. A report stays in the database until the store has it.

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{key_request::Request, key_response::Response},
    limits::{REPORT_BYTES_MAX, REPORT_MESSAGES_MAX},
    v1::Report,
    validate::{self, ValidationError},
};

use crate::{
    encryption::{StoredRecord, hex},
    limits::HOUR_MS,
    messenger::{
        io::{KeyRequestPurpose, MessengerIo},
        local_message::StampedMessage,
        output::MessengerEvent,
    },
};

const RECORD_PREFIX: &str = "report-";

/// The ids of the messages that were named for a report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReportSummary {
    /// The report discloses these messages.
    pub included: Vec<[u8; 16]>,
    /// These are left out, because this device cannot prove that the user has sent them. A
    /// message is in both lists if only its file is left out.
    pub unproven: Vec<[u8; 16]>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct UnsentReports {
    stored: Vec<Report>,
    /// The id of each report that was refused in the last hour, and the time.
    refused: Vec<(Bytes, u64)>,
}

fn record_name(id: &[u8]) -> String {
    format!("{RECORD_PREFIX}{}", hex(id))
}

impl UnsentReports {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        self.stored.push(Report::decode(&record.value[..]).ok()?);
        Some(())
    }

    /// Adopts the changes of another process, and keeps the pauses after refusals.
    pub(crate) fn refresh(&mut self, loaded: Self) {
        self.stored = loaded.stored;
    }

    pub(crate) fn count(&self) -> usize {
        self.stored.len()
    }

    /// Stores as many reports as the messages need. Their ids count up from `id`, so a repeated
    /// call adds nothing.
    pub(crate) fn add(
        &mut self,
        id: [u8; 16],
        user: Vec<u8>,
        reason: String,
        messages: &[([u8; 16], Option<StampedMessage>)],
        io: &mut MessengerIo,
    ) -> Result<ReportSummary, ValidationError> {
        let reporter = io.user().to_vec().into();
        let reported_user = user.into();
        let mut part =
            Report { id: id.to_vec().into(), reporter, reported_user, reason, ..<_>::default() };
        validate::report(&part)?;
        let mut summary = ReportSummary::default();
        let mut part_id = u128::from_be_bytes(id);
        for (message_id, stored) in messages {
            let proven = stored.as_ref().and_then(|(message, stamp)| {
                message.content()?.to_reported(*message_id, stamp.as_ref()?)
            });
            let Some(proven) = proven else {
                summary.unproven.push(*message_id);
                continue;
            };
            summary.included.push(*message_id);
            let has_file = stored.as_ref().is_some_and(|it| it.0.body.file().is_some());
            if has_file && proven.file.is_none() {
                summary.unproven.push(*message_id);
            }
            part.messages.push(proven);
            if part.messages.len() > REPORT_MESSAGES_MAX || part.encoded_len() > REPORT_BYTES_MAX {
                let last = part.messages.split_off(part.messages.len() - 1);
                self.store(part.clone(), io);
                part_id = part_id.wrapping_add(1);
                part.id = part_id.to_be_bytes().to_vec().into();
                part.messages = last;
            }
        }
        self.store(part, io);
        Ok(summary)
    }

    fn store(&mut self, report: Report, io: &mut MessengerIo) {
        if self.stored.iter().all(|it| it.id != report.id) {
            io.put_record(StoredRecord {
                name: record_name(&report.id),
                value: report.encode_to_vec(),
            });
            self.stored.push(report);
        }
    }

    pub(crate) fn send_next(&mut self, io: &mut MessengerIo) {
        if !io.is_online() || io.has_request(|it| matches!(it, KeyRequestPurpose::Report(_))) {
            return;
        }
        self.refused.retain(|(_, at_ms)| io.now_ms().abs_diff(*at_ms) < HOUR_MS);
        let is_due = |report: &&Report| self.refused.iter().all(|(id, _)| *id != report.id);
        if let Some(next) = self.stored.iter().find(is_due).cloned() {
            io.send_request(KeyRequestPurpose::Report(next.id.clone()), Request::Report(next));
        }
    }

    pub(crate) fn receive_result(
        &mut self,
        id: Bytes,
        response: Result<Response, String>,
        io: &mut MessengerIo,
    ) {
        let Some(at) = self.stored.iter().position(|it| it.id == id) else { return };
        let user = self.stored[at].reported_user.to_vec();
        if let Err(reason) = response {
            self.refused.push((id, io.now_ms()));
            io.emit(MessengerEvent::ReportDelayed { user, reason });
        } else {
            self.stored.remove(at);
            io.delete_record(record_name(&id));
            if self.stored.iter().all(|it| it.reported_user != user) {
                io.emit(MessengerEvent::Reported { user });
            }
        }
        self.send_next(io);
    }
}
