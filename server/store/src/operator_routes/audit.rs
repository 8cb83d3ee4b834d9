//! Records what operators do over HTTP.

use std::sync::Arc;

use serde_json::{Value, json};
use switchboard_admin::{Admin, errors, to_audit_record};
use switchboard_api::v1;
use switchboard_http::ApiCaller;
use switchboard_node::EventKind;
use tonic::Status;

/// Carries out an action and records how it has ended. Returns its result with the record.
pub(super) async fn run_audited<T: Send + 'static>(
    admin: &Arc<Admin>,
    caller: ApiCaller,
    summary: String,
    action: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<(T, v1::AuditRecord), Status> {
    let admin = admin.clone();
    let mut event = EventKind::Console.event(summary).by(caller.name(&admin.replicas)).warning();
    event.api_key_id = caller.key_id().unwrap_or_default();
    let call = admin.shutdown.hold();
    // A task of its own, so that the record is written even if the client disconnects.
    let audited = tokio::spawn(async move {
        let _call = call;
        let result = action.await;
        event.error = result.as_ref().err().map(|e| e.message().to_owned()).unwrap_or_default();
        let record = to_audit_record(admin.history.record(event));
        Ok((result?, record))
    });
    audited.await.map_err(|error| errors::internal(error.to_string()))?
}

pub(super) fn audit_json(record: &v1::AuditRecord) -> Value {
    json!({
        "at_ms": record.at_ms,
        "node": record.node_id,
        "caller": record.caller,
        "summary": record.summary,
        "error": Some(&record.error).filter(|error| !error.is_empty()),
    })
}
