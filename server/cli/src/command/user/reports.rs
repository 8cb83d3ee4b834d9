//! `user reports`, `user remove-report REPORTER ID`

use bytes::Bytes;
use clap::Args;
use serde::Serialize;
use switchboard_api::v1::{ListReportsRequest, RemoveReportRequest, Report, ReportedFile};
use switchboard_output::format::{encode_base64, format_id, format_time, format_user, parse_user};
use switchboard_output::{CommandError, OutputFormat, object};
use uuid::Uuid;

use crate::command::store_client::{StoreArgs, check_status};

/// List the reports of users that wait to be handled, the oldest first
///
/// The store has checked that the reported user sent each message to the reporter at that time. The
/// reason is only the reporter's word.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user reports
  switchboard user reports --output json")]
pub(crate) struct UserReportsArgs {
    #[command(flatten)]
    store: StoreArgs,
}

/// Permanently delete a report that has been handled
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user remove-report alice 0198c5a0-7c1e-7000-8000-0123456789ab")]
pub(crate) struct UserRemoveReportArgs {
    /// User who has made the report
    #[arg(value_parser = parse_user)]
    reporter: Bytes,
    /// Id of the report
    id: Uuid,
    #[command(flatten)]
    store: StoreArgs,
}

impl UserReportsArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.connect().await?;
        let mut reports = Vec::new();
        for shard in client.list_shards().await?.iter().map(|it| it.shard) {
            let mut next = Some(ListReportsRequest { shard, ..ListReportsRequest::default() });
            while let Some(request) = next {
                let page = client.list_reports(request).await?;
                next = match page.reports.last() {
                    Some(last) if page.more => Some(ListReportsRequest {
                        shard,
                        after_reporter: last.reporter.clone(),
                        after_id: last.id.clone(),
                    }),
                    _ => None,
                };
                reports.extend(page.reports);
            }
        }
        reports.sort_by_key(|report| report.received_at_ms);
        let (objects, texts): (Vec<_>, String) = reports.into_iter().map(describe).unzip();
        output.print(&objects, |_| format!("{texts}reports: {}", objects.len()))
    }
}

/// Returns the report as JSON and as text. Users' words are quoted, so that a line break in a reason
/// cannot pass for a proven message.
fn describe(report: Report) -> (impl Serialize, String) {
    let Report { id, reporter, reported_user, reason, messages: proven, received_at_ms } = report;
    let reporter = format_user(&reporter);
    let reported_user = format_user(&reported_user);
    let id = format_id(&id);
    let time = format_time(received_at_ms);
    let mut lines = format!("{id}  {time}  {reporter:?} reports {reported_user:?}: {reason:?}\n");
    let mut messages = Vec::new();
    for message in proven {
        let content = message.content.unwrap_or_default();
        let sent_at_ms = message.enqueued_at_ms;
        let text =
            if content.is_text { String::from_utf8(content.body.to_vec()).ok() } else { None };
        let body_base64 = text.is_none().then(|| encode_base64(&content.body));
        let shown = String::from_utf8_lossy(&content.body);
        lines += &format!("  {}  {shown:?}\n", format_time(sent_at_ms));
        let file = message.file.map(|it| {
            let ReportedFile { name, media_type, bytes, .. } = it;
            let sha256: String = it.sha256.iter().map(|byte| format!("{byte:02x}")).collect();
            lines +=
                &format!("    file {name:?}, {media_type:?}, {bytes} bytes, SHA-256 {sha256}\n");
            let thumbnail_base64 = encode_base64(&it.thumbnail);
            object! { name, media_type, bytes, sha256, thumbnail_base64 }
        });
        let id = format_id(&content.message_id);
        messages.push(object! { id, sent_at_ms, text, body_base64, file });
    }
    (object! { id, reporter, reported_user, reason, received_at_ms, messages }, lines)
}

impl UserRemoveReportArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let reporter = format_user(&self.reporter);
        let id = self.id.to_string();
        let request = RemoveReportRequest {
            reporter: self.reporter,
            id: self.id.as_bytes().to_vec().into(),
            ..Default::default()
        };
        check_status(self.store.connect().await?.remove_report(request).await?.status())?;
        let text = format!("{reporter} has no report {id} any more");
        output.print(&object! { reporter, id }, |_| text)
    }
}
