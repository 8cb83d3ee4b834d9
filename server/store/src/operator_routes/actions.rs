//! `POST /v1/cluster/plans` shows what an action would do, and `POST /v1/cluster/actions` does it.
//!
//! The second request names the id of the plan that the operator has seen. The node plans again and
//! compares the ids, so it stores no plans, and any node accepts the plan of any other.

use std::sync::Arc;

use futures::{StreamExt as _, stream};
use serde::{Deserialize, Deserializer, de::Error as _};
use serde_json::{Map, Value, json};
use switchboard_admin::Admin;
use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_http::{ApiRequest, ApiResult, ProblemDetails, with_whole_numbers};
use tonic::Status;

use super::{
    audit_json,
    plans::{ActionPlan, OperatorAction, PlannedChange},
    run_audited,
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
    let acting = admin.clone();
    let summary = plan.summary.clone();
    let carried_out = async move { carry_out(&acting, action, &plan).await };
    let ((), record) = run_audited(&admin, request.caller, summary, carried_out).await?;
    Ok(audit_json(&record))
}

/// Returns when leaderships have been transferred, or when moves have been recorded.
async fn carry_out(admin: &Admin, action: OperatorAction, plan: &ActionPlan) -> Result<(), Status> {
    let drain = |node_id, undo| {
        Change::DrainNode(v1::DrainNodeRequest {
            node_id,
            undo,
            force: false,
            ..Default::default()
        })
    };
    let change = match action {
        OperatorAction::StepDown { node, .. } => {
            return transfer_leaders(admin, node, plan.transfers.clone()).await;
        }
        OperatorAction::Split {} => {
            Change::BeginSplit(v1::BeginSplitRequest { to: plan.shards, ..Default::default() })
        }
        OperatorAction::AbortSplit {} => Change::AbortSplit(v1::AbortSplitRequest::default()),
        OperatorAction::Drain { node } => drain(node, false),
        OperatorAction::StopDrain { node } => drain(node, true),
        OperatorAction::AbortMove { shard } => {
            Change::AbortMove(v1::AbortMoveRequest { shard, ..Default::default() })
        }
        OperatorAction::Move { .. } | OperatorAction::Rebalance {} => {
            Change::BeginMoves(plan.first_round.clone())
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
        let request = v1::TransferLeaderRequest { shard, to_node_id: to, ..Default::default() };
        admin.forwarder.ask_node(leader, request, |it| admin.move_steps.transfer_leader(it))
    };
    let results = stream::iter(transfers).map(transfer).buffered(limits::TRANSFERS_AT_ONCE_MAX);
    results.collect::<Vec<_>>().await.into_iter().try_for_each(|result| result.map(|_| ()))
}
