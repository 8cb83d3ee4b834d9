//! Checks, stores and lists the reports of users. A report lies in the shard of its reporter, whose
//! secret has tagged the reported messages.

use prost::Message as _;
use switchboard_api::{
    franking::{FrankedDelivery, commit, derive_content_key, derive_franking_key},
    limits::{REPORT_BYTES_MAX, REPORTS_PAGE_MAX},
    v1::{self, Report, ReportedMessage},
    validate,
};
use switchboard_engine::internal::{AccessCommand, Command, Shard};
use switchboard_node::{Forwarder, Replicas};
use tonic::Status;

use crate::{batch_items::propose_for_status, call_marks::CallMarker, errors};

pub(crate) async fn submit_report(
    replicas: &Replicas,
    request: v1::SubmitReportRequest,
) -> Result<v1::SubmitReportResponse, Status> {
    let mut report = request.report.unwrap_or_default();
    let id = validate::report(&report).and_then(|()| validate::message_id(&report.id));
    let id = id.map_err(|fault| errors::invalid_request(&fault))?;
    let secret = replicas.read_on_leader(&report.reporter, Shard::franking_secret).await?;
    if let Some(index) = report.messages.iter().position(|it| !is_proven(&report, it, &secret)) {
        return Err(errors::forged_report(index));
    }
    for message in &mut report.messages {
        if let Some(file) = &mut message.file {
            // With the seed, a reader of the report could decrypt the envelope.
            file.seed = Default::default();
        }
    }
    let add = AccessCommand::AddReport(id, report.encode_to_vec().into());
    let mut marker = CallMarker::new(request.request_id);
    let command = marker.mark(Command::Access(report.reporter, add));
    let status = propose_for_status(replicas, Ok(command)).await?;
    Ok(v1::SubmitReportResponse { status: status.into() })
}

/// Lists a page of one shard's reports, through the leader of that shard.
pub async fn list_reports_of_shard(
    replicas: &Replicas,
    forwarder: &Forwarder,
    request: v1::ListReportsRequest,
) -> Result<v1::ListReportsResponse, Status> {
    let shard = request.shard;
    if shard >= replicas.shard_count().ok_or_else(errors::not_initialized)? {
        return Err(errors::unknown_shard(shard));
    }
    forwarder.ask_shard_leader(shard, request, |it| read_reports(replicas, it)).await
}

pub(crate) async fn read_reports(
    replicas: &Replicas,
    request: v1::ListReportsRequest,
) -> Result<v1::ListReportsResponse, Status> {
    let v1::ListReportsRequest { shard, after_reporter, after_id } = request;
    let after = (after_reporter, validate::message_id(&after_id).unwrap_or_default());
    let stored = replicas
        .read_shard_on_leader(shard, |group, range| {
            group.shard().reports_in(range, after, REPORTS_PAGE_MAX + 1)
        })
        .await?;
    let more = stored.len() > REPORTS_PAGE_MAX;
    let mut reports = Vec::new();
    for stored in stored.into_iter().take(REPORTS_PAGE_MAX) {
        let report = Report::decode(stored.content)
            .map_err(|error| errors::internal(format!("a report is unreadable: {error}")))?;
        reports.push(Report { received_at_ms: stored.received_at_ms, ..report });
    }
    Ok(v1::ListReportsResponse { reports, more })
}

pub(crate) async fn remove_report(
    replicas: &Replicas,
    request: v1::RemoveReportRequest,
) -> Result<v1::RemoveReportResponse, Status> {
    let id = validate::user(&request.reporter).and_then(|()| validate::message_id(&request.id));
    let remove = AccessCommand::RemoveReport(id.map_err(|it| errors::invalid_request(&it))?);
    let mut marker = CallMarker::new(request.request_id);
    let command = marker.mark(Command::Access(request.reporter, remove));
    let status = propose_for_status(replicas, Ok(command)).await?;
    Ok(v1::RemoveReportResponse { status: status.into() })
}

fn is_proven(report: &Report, message: &ReportedMessage, secret: &[u8]) -> bool {
    let Some(content) = &message.content else { return false };
    let Ok(key) = message.franking_key[..].try_into() else { return false };
    let delivery = FrankedDelivery {
        commitment: &commit(key, content),
        sender: &report.reported_user,
        recipient: &report.reporter,
        enqueued_at_ms: message.enqueued_at_ms,
    };
    let is_bound = |file| derive_franking_key(&derive_content_key(file)) == *key;
    delivery.has_tag(secret, &message.franking_tag) && message.file.as_ref().is_none_or(is_bound)
}

const _: () = assert!(REPORT_BYTES_MAX == switchboard_engine::internal::limits::REPORT_BYTES_MAX);
