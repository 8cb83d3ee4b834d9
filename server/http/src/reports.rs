//! Lists the reports of users, and removes those that the back end has handled.

use std::sync::Arc;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures::{StreamExt as _, stream};
use serde_json::{Map, Value, json};
use switchboard_api::{
    files::FILE_BYTES_MAX,
    limits::{MESSAGE_ID_BYTES, REPORTS_PAGE_MAX, USER_BYTES_MAX},
    shard_of,
    v1::{self, ItemStatus, Report, ReportedMessage},
};
use switchboard_messaging::list_reports_of_shard;
use switchboard_node::{Destination::UserLeader, HoldRule};
use switchboard_node::{errors, hex};
use uuid::Uuid;

use crate::{
    ApiResult, HttpApi,
    problem::ProblemDetails,
    request::{ApiRequest, insert_bytes},
    users::PATIENCE,
};

/// How many shards one request asks for their reports at the same time.
const REPORT_SHARDS_IN_FLIGHT_MAX: usize = 4;

/// The order is by shard, reporter and id. A cursor is the id and the reporter of a page's last
/// report, so it stays valid when reports are removed.
pub(crate) async fn list(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let cursor = request.cursor(MESSAGE_ID_BYTES + 1..=MESSAGE_ID_BYTES + USER_BYTES_MAX)?;
    let shards = api.store.replicas.shard_count().ok_or_else(errors::not_initialized)?;
    let first = cursor.map_or_else(v1::ListReportsRequest::default, |mut after_id| {
        let after_reporter = after_id.split_off(MESSAGE_ID_BYTES);
        v1::ListReportsRequest {
            shard: shard_of(&after_reporter, shards),
            after_reporter,
            after_id,
        }
    });
    let later = (first.shard + 1..shards)
        .map(|shard| v1::ListReportsRequest { shard, ..Default::default() });
    let mut pages = stream::iter([first].into_iter().chain(later))
        .map(|request| list_reports_of_shard(&api.store.replicas, &api.store.forwarder, request))
        .buffered(REPORT_SHARDS_IN_FLIGHT_MAX);
    let mut reports = Vec::new();
    let mut has_more = false;
    while !has_more && let Some(page) = pages.next().await {
        let page = page?;
        reports.extend(page.reports);
        has_more = page.more || reports.len() > REPORTS_PAGE_MAX;
    }
    reports.truncate(REPORTS_PAGE_MAX);
    let next_cursor = if has_more {
        reports.last().map(|last| hex(&last.id) + &hex(&last.reporter))
    } else {
        None
    };
    let reports: Vec<_> = reports.into_iter().map(report_json).collect();
    Ok(json!({ "reports": reports, "next_cursor": next_cursor }))
}

fn report_json(report: Report) -> Value {
    let mut object = Map::new();
    object.insert("id".to_owned(), uuid_json(&report.id));
    insert_bytes(&mut object, "reporter", &report.reporter);
    insert_bytes(&mut object, "reported_user", &report.reported_user);
    object.insert("reason".to_owned(), report.reason.into());
    object.insert("received_at_ms".to_owned(), report.received_at_ms.into());
    object.insert("messages".to_owned(), report.messages.into_iter().map(message_json).collect());
    Value::Object(object)
}

/// The reported user has chosen the content, so its id and its text may be malformed.
fn message_json(message: ReportedMessage) -> Value {
    let content = message.content.unwrap_or_default();
    let mut object =
        json!({ "id": uuid_json(&content.message_id), "sent_at_ms": message.enqueued_at_ms });
    match std::str::from_utf8(&content.body) {
        Ok(text) if content.is_text => object["text"] = text.into(),
        _ => object["body_base64"] = STANDARD.encode(&content.body).into(),
    }
    if let Some(file) = message.file {
        object["file"] = json!({
            "name": file.name,
            "media_type": file.media_type,
            "bytes": file.bytes.min(FILE_BYTES_MAX),
            "sha256": hex(&file.sha256),
            "thumbnail_base64": STANDARD.encode(&file.thumbnail),
        });
    }
    object
}

fn uuid_json(id: &[u8]) -> Value {
    Uuid::from_slice(id).ok().map(|id| id.to_string()).into()
}

pub(crate) async fn remove(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let store = &api.store;
    let reporter = request.user()?;
    let id = request.report_id()?;
    let caller = request.caller.describe(&store.replicas);
    tracing::info!(caller, report = %id, "request to remove a report");
    let request = v1::RemoveReportRequest {
        reporter: reporter.clone(),
        id: id.as_bytes().to_vec().into(),
        ..Default::default()
    };
    let removed =
        store.forwarder.hold(UserLeader(&reporter), request, HoldRule::ONCE, PATIENCE, &**store);
    match removed.await?.status() {
        ItemStatus::Ok => Ok(json!({})),
        status => Err(ProblemDetails::from_item_status(status)),
    }
}
