//! Serves requests about access lists and budgets. Runs on the leader of the user's shard.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::{
    limits::{ACCESS_PAGE_ENTRIES_MAX, ACCESS_USERS_MAX, ACCESS_USERS_OF_BACK_END_MAX, BUDGETS},
    v1::{
        self, ItemStatus, change_access_request, change_access_response, charge_request,
        charge_response, check_access_request,
    },
    validate,
};
use switchboard_engine::internal::{
    AccessChange, AccessCommand, AccessMark, AccessPolicy, AccessStatus, BudgetCharge, Command,
    SenderAccess, Shard, limits as engine_limits,
};
use switchboard_node::Replicas;
use switchboard_wire::encode_policy;
use tonic::Status;

use crate::{
    batch_items::{BatchRequest as _, propose_items, status_of},
    call_marks::CallMarker,
    convert, errors,
    sessions::notices::GatewayNotices,
};

/// Reads and changes the access lists and budgets of users whose shards this node leads.
pub(crate) struct AccessLists {
    replicas: Arc<Replicas>,
    notices: Arc<GatewayNotices>,
    /// Who may write to users who have no policy of their own.
    default_policy: AccessPolicy,
}

impl AccessLists {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        notices: &Arc<GatewayNotices>,
        default_policy: AccessPolicy,
    ) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone(), notices: notices.clone(), default_policy })
    }

    pub(crate) async fn change_access(
        &self,
        request: v1::ChangeAccessRequest,
    ) -> Result<v1::ChangeAccessResponse, Status> {
        let users: Vec<_> = request.items.iter().map(|item| item.user.clone()).collect();
        let mut marker = CallMarker::new(request.request_id);
        let build = |item| Ok(marker.mark(build_change(item)?));
        let statuses =
            propose_items(&self.replicas, request.items, build, |it| status_of(&it)).await?;
        let changed = users.iter().zip(&statuses).filter(|(_, status)| **status == ItemStatus::Ok);
        let changed: Vec<_> = changed.map(|(user, _)| user.clone()).collect();
        let unreached = self.notices.notify_access_changed(changed).await;
        let results = users.iter().zip(statuses).map(|(user, status)| {
            // A gateway that has missed the notice would still pass on direct receipts.
            let version = self.access_status(user).version;
            let has_left = status == ItemStatus::Ok && self.replicas.shard_for(user).is_none();
            let status =
                if has_left || unreached.contains(user) { ItemStatus::Unavailable } else { status };
            change_access_response::Result { status: status.into(), version }
        });
        Ok(v1::ChangeAccessResponse { results: results.collect(), ..Default::default() })
    }

    pub(crate) async fn read_access(
        &self,
        request: v1::GetAccessRequest,
    ) -> Result<v1::GetAccessResponse, Status> {
        let v1::GetAccessRequest { user, after_user } = &request;
        // Applied log time stands still in an idle shard, while budgets refill.
        let now_ms = self.replicas.replica_for_user(user)?.log_time_now_ms();
        // The version is read first. So after a change in between, the caller reads the list again.
        let read = |shard: &Shard| {
            let status = shard.access_status(user, now_ms);
            (status, shard.access_list(user, after_user, ACCESS_PAGE_ENTRIES_MAX + 1))
        };
        let (status, entries) = self.replicas.read_on_leader(user, read).await?;
        let more = entries.len() > ACCESS_PAGE_ENTRIES_MAX;
        let entries = entries.into_iter().map(|(user, marks)| v1::AccessEntry {
            user,
            blocked: Some(marks.has(AccessMark::Blocked)),
            allowed: Some(marks.has(AccessMark::Allowed)),
            forbidden: Some(marks.has(AccessMark::Forbidden)),
            muted: Some(marks.has(AccessMark::Muted)),
        });
        Ok(v1::GetAccessResponse {
            entries: entries.take(ACCESS_PAGE_ENTRIES_MAX).collect(),
            more,
            policy: encode_policy(status.policy).into(),
            default_policy: encode_policy(self.default_policy).into(),
            version: status.version,
            budget_factor: status.budget_factor,
            debts_ns: status.debts_ns.into(),
        })
    }

    pub(crate) async fn check_access(
        &self,
        request: v1::CheckAccessRequest,
    ) -> v1::CheckAccessResponse {
        let check = |item: check_access_request::Item| async move {
            let status = match self.may_reach(&item.user, &item.sender).await {
                Ok(true) => ItemStatus::Ok,
                Ok(false) => ItemStatus::NotAllowed,
                Err(_) => ItemStatus::Unavailable,
            };
            v1::CheckAccessRequest::status_only_result(status)
        };
        v1::CheckAccessResponse { results: join_all(request.items.into_iter().map(check)).await }
    }

    /// True if `sender` may write to `user`. The result reflects every acknowledged change.
    pub(crate) async fn may_reach(&self, user: &[u8], sender: &[u8]) -> Result<bool, Status> {
        let read = |shard: &Shard| shard.sender_access(user, sender, self.default_policy);
        Ok(self.replicas.read_on_leader(user, read).await? == SenderAccess::Granted)
    }

    pub(crate) async fn charge(
        &self,
        request: v1::ChargeRequest,
    ) -> Result<v1::ChargeResponse, Status> {
        let users: Vec<_> = request.items.iter().map(|item| item.user.clone()).collect();
        let mut marker = CallMarker::new(request.request_id);
        let build = |item| Ok(marker.mark(build_charge(item)?));
        let statuses =
            propose_items(&self.replicas, request.items, build, |it| status_of(&it)).await?;
        let results = users.iter().zip(statuses).map(|(user, status)| charge_response::Result {
            status: status.into(),
            ..convert::budgets(&self.access_status(user))
        });
        Ok(v1::ChargeResponse { results: results.collect(), ..Default::default() })
    }

    /// Reads the user's status from this node's replica, at the time of its last entry.
    fn access_status(&self, user: &[u8]) -> AccessStatus {
        let Some(group) = self.replicas.shard_for(user) else { return AccessStatus::default() };
        group.shard().access_status(user, group.shard().log_time_ms())
    }
}

fn build_change(item: change_access_request::Item) -> Result<Command, ItemStatus> {
    validate::access_change(&item).map_err(|fault| fault.status())?;
    let mut change = AccessChange::default();
    for entry in &item.entries {
        let muted = if item.is_from_device { entry.muted } else { None };
        let marks = [
            (AccessMark::Blocked, entry.blocked),
            (AccessMark::Allowed, entry.allowed),
            (AccessMark::Forbidden, entry.forbidden),
            (AccessMark::Muted, muted),
        ];
        for (mark, is_set) in marks {
            if let Some(is_set) = is_set {
                change.marks.push((entry.user.clone(), mark, is_set));
            }
        }
    }
    change.policy = item.policy.map(|_| match item.policy() {
        v1::AccessPolicy::ClusterDefault => AccessPolicy::Unset,
        v1::AccessPolicy::Everybody => AccessPolicy::Everybody,
        v1::AccessPolicy::AllowedOnly => AccessPolicy::AllowedOnly,
    });
    change.budget_factor = item.budget_factor();
    change.users_max =
        if item.is_from_device { ACCESS_USERS_MAX } else { ACCESS_USERS_OF_BACK_END_MAX };
    build_command(item.user, AccessCommand::Change(change))
}

fn build_charge(item: charge_request::Item) -> Result<Command, ItemStatus> {
    let mut charge = BudgetCharge::default();
    charge.costs_ns.iter_mut().zip(item.costs_ns).for_each(|(slot, cost)| *slot = cost);
    charge.recipients = item.recipients.into_iter().map(|it| (it.user, !it.is_automatic)).collect();
    build_command(item.user, AccessCommand::Charge(charge))
}

/// Checks the command here, because an invalid one would fail the whole proposal of its shard.
fn build_command(user: Bytes, command: AccessCommand) -> Result<Command, ItemStatus> {
    let command = Command::Access(user, command);
    command.check().map_err(errors::item_status)?;
    Ok(command)
}

const _: () = {
    use switchboard_api::limits::{ACCESS_CHANGE_ENTRIES_MAX, CHARGE_RECIPIENTS_MAX};
    assert!(BUDGETS == engine_limits::BUDGETS);
    assert!(v1::Budget::NewRecipients as usize == engine_limits::NEW_RECIPIENTS_BUDGET);
    assert!(3 * ACCESS_CHANGE_ENTRIES_MAX <= engine_limits::ACCESS_COMMAND_USERS_MAX);
    assert!(CHARGE_RECIPIENTS_MAX <= engine_limits::ACCESS_COMMAND_USERS_MAX);
};
