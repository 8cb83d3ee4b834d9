//! `POST /v1/cluster/plans` shows what an action would do, and `POST /v1/cluster/actions` does it.
//!
//! The second request names the id of the plan that the operator has seen. The node plans again and
//! compares the ids, so it stores no plans, and any node accepts the plan of any other.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Map, Value, json};
use switchboard_admin::{Admin, errors};
use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_http::{ApiRequest, ApiResult, ProblemDetails, with_whole_numbers};
use tonic::Status;

use super::{
    overview::audit_json,
    plans::{ActionPlan, OperatorAction, PlannedChange},
};
use crate::limits;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlanAction {
    #[serde(deserialize_with = "read_action")]
    action: OperatorAction,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExecuteAction {
    #[serde(deserialize_with = "read_action")]
    action: OperatorAction,
    plan_id: String,
}

/// Reads an action from an object only. serde alone would also take an array, and a number as
/// `type`.
fn read_action<'de, D: Deserializer<'de>>(json: D) -> Result<OperatorAction, D::Error> {
    let mut object: Map<String, Value> = with_whole_numbers(json)?;
    // A client with one type for all actions writes null for the fields of the others.
    object.retain(|_, value| !value.is_null());
    if !object.get("type").is_some_and(Value::is_string) {
        return Err(D::Error::custom("`type` must be the name of an action"));
    }
    OperatorAction::deserialize(Value::Object(object)).map_err(D::Error::custom)
}

pub(super) async fn plan(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let PlanAction { action } = request.json()?;
    let plan = ActionPlan::make(&admin, action).await?;
    let mut answer = json!(plan);
    answer["plan_id"] = plan.id().into();
    Ok(answer)
}

pub(super) async fn execute(admin: Arc<Admin>, request: ApiRequest) -> ApiResult {
    let ExecuteAction { action, plan_id } = request.json()?;
    let plan = ActionPlan::make(&admin, action).await?;
    if plan.id() != plan_id {
        return Err(ProblemDetails::outdated_plan());
    }
    let (admin, caller) = (admin.clone(), request.caller.describe(&admin.replicas));
    let call = admin.shutdown.hold();
    // A task of its own, so that the audit record is written even if the client disconnects.
    let audited = tokio::spawn(async move {
        let _call = call;
        let result = carry_out(&admin, action, &plan).await;
        let record = v1::AuditRecord {
            at_ms: admin.replicas.clock().unix_ms(),
            node_id: admin.replicas.node_id(),
            caller,
            summary: plan.summary,
            error: result.as_ref().err().map(|e| e.message().to_owned()).unwrap_or_default(),
        };
        let answer = audit_json(&record);
        admin.statuses.audit().record(record);
        result.map(|()| answer)
    });
    Ok(audited.await.map_err(|error| errors::internal(error.to_string()))??)
}

/// Returns when leaderships have been transferred, or when moves have been recorded.
async fn carry_out(admin: &Admin, action: OperatorAction, plan: &ActionPlan) -> Result<(), Status> {
    let drain = |node_id, undo| Change::DrainNode(v1::DrainNodeRequest { node_id, undo });
    let change = match action {
        OperatorAction::StepDown { node, .. } => {
            return transfer_leaders(admin, node, plan.transfers.clone()).await;
        }
        OperatorAction::Split {} => {
            Change::BeginSplit(v1::BeginSplitRequest { to: plan.shards, ..Default::default() })
        }
        OperatorAction::AbortSplit {} => Change::AbortSplit(v1::AbortSplitRequest {}),
        OperatorAction::Drain { node } => drain(node, false),
        OperatorAction::StopDrain { node } => drain(node, true),
        OperatorAction::AbortMove { shard } => Change::AbortMove(v1::AbortMoveRequest { shard }),
        OperatorAction::Rebalance {} | OperatorAction::Move { .. } => {
            let message = |planned: &PlannedChange| v1::ReplicaMove {
                shard: planned.shard,
                from_node_id: planned.from.unwrap_or(0),
                to_node_id: planned.to,
            };
            let moves = plan.moves.iter().map(message).collect();
            let placement_version = plan.placement_version;
            Change::BeginMoves(v1::ApplyPlanRequest { placement_version, moves })
        }
    };
    admin.placement.request_change(change).await.map(|_| ())
}

/// Attempts every transfer, and returns the first error.
async fn transfer_leaders(
    admin: &Admin,
    leader: u64,
    transfers: Vec<PlannedChange>,
) -> Result<(), Status> {
    let transfer = |PlannedChange { shard, to, .. }| {
        let request = v1::TransferLeaderRequest { shard, to_node_id: to };
        admin.forwarder.ask_node(leader, request, |it| admin.move_steps.transfer_leader(it))
    };
    let results = stream::iter(transfers).map(transfer).buffered(limits::TRANSFERS_AT_ONCE_MAX);
    results.collect::<Vec<_>>().await.into_iter().try_for_each(|result| result.map(|_| ()))
}
