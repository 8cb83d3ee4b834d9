//! Who may write to a user: `/v1/users/{user}/access` has the list and the settings of one user,
//! and `POST /v1/access` changes the lists of many.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use switchboard_api::{
    limits::{BUDGET_REFILL_NS, USER_BYTES_MAX},
    v1::{self, AccessEntry, AccessPolicy, Budget, ItemStatus, change_access_request::Item},
    validate,
};
use switchboard_node::hex;
use switchboard_node::{Destination::UserLeader, HoldRule};
use switchboard_transport::new_request_id;

use crate::{
    ApiResult, HttpApi,
    limits::API_PAIRS_MAX,
    problem::ProblemDetails,
    request::{ApiRequest, FlatObject, insert_user, required_bytes, with_whole_numbers},
    users::{PATIENCE, ask_leader},
};

pub(crate) async fn describe(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let user = request.user()?;
    let after_user = request.cursor(1..=USER_BYTES_MAX)?.unwrap_or_default();
    let request = v1::GetAccessRequest { user: user.clone(), after_user };
    let store = &*api.store;
    let page = store.forwarder.hold(UserLeader(&user), request, HoldRule::REPEAT, PATIENCE, store);
    let page = page.await?;
    let budgets = (0..).zip(&page.debts_ns).filter_map(|(index, debt_ns)| {
        let name = Budget::try_from(index).ok()?.as_str_name().to_lowercase();
        Some((name, debt_ns.div_ceil(BUDGET_REFILL_NS / 100).into()))
    });
    let entries = page.entries.iter().filter(|it| it.blocked() || it.allowed() || it.forbidden());
    let next_cursor =
        if page.more { page.entries.last().map(|last| hex(&last.user)) } else { None };
    Ok(json!({
        "policy": page.policy().as_str_name().to_lowercase(),
        "default_policy": page.default_policy().as_str_name().to_lowercase(),
        "budget_factor": page.budget_factor,
        "budgets_used_percent": budgets.collect::<Map<_, _>>(),
        "entries": entries.map(entry_json).collect::<Vec<_>>(),
        "next_cursor": next_cursor,
    }))
}

fn entry_json(entry: &AccessEntry) -> Value {
    let mut object = Map::new();
    insert_user(&mut object, &entry.user);
    object.insert("blocked".to_owned(), entry.blocked().into());
    object.insert("allowed".to_owned(), entry.allowed().into());
    object.insert("forbidden".to_owned(), entry.forbidden().into());
    Value::Object(object)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeSettings {
    policy: Option<PolicyName>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    budget_factor: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum PolicyName {
    ClusterDefault = AccessPolicy::ClusterDefault as isize,
    Everybody = AccessPolicy::Everybody as isize,
    AllowedOnly = AccessPolicy::AllowedOnly as isize,
}

pub(crate) async fn change_settings(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let FlatObject(ChangeSettings { policy, budget_factor }) = request.json()?;
    if policy.is_none() && budget_factor.is_none() {
        return Err(ProblemDetails::missing_field("policy", "budget_factor"));
    }
    let store = &api.store;
    let user = request.user()?;
    let policy = policy.map(|name| name as i32);
    let item = Item { user, policy, budget_factor, ..Item::default() };
    validate::access_change(&item).map_err(|fault| ProblemDetails::invalid(&fault))?;
    let policy = policy.map(|_| item.policy().as_str_name());
    let caller = request.caller.describe(&store.replicas);
    tracing::info!(caller, policy, budget_factor, "request to change settings of a user");
    let request = v1::ChangeAccessRequest { items: vec![item], request_id: new_request_id() };
    match ask_leader(store, request).await?.status() {
        ItemStatus::Ok => Ok(json!({})),
        status => Err(ProblemDetails::from_access_status(status)),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangePairs {
    pairs: Vec<FlatObject<PairChange>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PairChange {
    user: Option<String>,
    user_base64: Option<String>,
    action: PairAction,
    other: Option<String>,
    other_base64: Option<String>,
    mutual: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum PairAction {
    Block,
    Unblock,
    Allow,
    Forbid,
    Clear,
}

impl PairChange {
    /// Returns one item for each direction.
    fn into_items(self) -> Result<Vec<Item>, ProblemDetails> {
        let user = required_bytes("user", self.user, "user_base64", self.user_base64)?;
        let other = required_bytes("other", self.other, "other_base64", self.other_base64)?;
        // A block is the user's own decision, so it outlasts what the back end allows or clears.
        let (blocked, allowed, forbidden) = match self.action {
            PairAction::Block => (Some(true), None, None),
            PairAction::Unblock => (Some(false), None, None),
            PairAction::Allow => (None, Some(true), Some(false)),
            PairAction::Forbid => (None, Some(false), Some(true)),
            PairAction::Clear => (None, Some(false), Some(false)),
        };
        let reverse = self.mutual.unwrap_or_default().then(|| (other.clone(), user.clone()));
        let items = [(user, other)].into_iter().chain(reverse).map(|(user, other)| {
            let entries =
                vec![AccessEntry { user: other, blocked, allowed, forbidden, muted: None }];
            Item { user, entries, ..Item::default() }
        });
        Ok(items.collect())
    }
}

/// A malformed pair fails the whole request. Otherwise each pair succeeds or fails on its own.
pub(crate) async fn change_pairs(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let ChangePairs { pairs } = request.json()?;
    if pairs.len() > API_PAIRS_MAX {
        return Err(ProblemDetails::too_many_pairs(pairs.len()));
    }
    let mut items = Vec::new();
    let mut pair_of_item = Vec::new();
    let mut problems = Vec::new();
    for (index, FlatObject(pair)) in pairs.into_iter().enumerate() {
        let directions = pair.into_items().map_err(|it| it.at(&format!("pairs[{index}]")))?;
        let fault = directions.iter().try_for_each(validate::access_change).err();
        if fault.is_none() {
            items.extend(directions);
            pair_of_item.resize(items.len(), index);
        }
        problems.push(fault.as_ref().map(ProblemDetails::invalid));
    }
    let caller = request.caller.describe(&api.store.replicas);
    tracing::info!(caller, pairs = problems.len(), "request to change access lists");
    let store = &api.store;
    let request = v1::ChangeAccessRequest { items, ..Default::default() };
    let changed = store.answer_by_leaders(request, PATIENCE).await?;
    for (index, result) in pair_of_item.into_iter().zip(changed.results) {
        if result.status() != ItemStatus::Ok {
            problems[index] = Some(ProblemDetails::from_access_status(result.status()));
        }
    }
    let results = problems.iter().map(|problem| match problem {
        None => json!({ "ok": true }),
        Some(problem) => json!({ "ok": false, "problem": problem.to_json() }),
    });
    let failed = problems.iter().flatten().count();
    Ok(json!({ "failed": failed, "results": results.collect::<Vec<_>>() }))
}
