//! Claims, releases and unregisters devices whose shards this node leads. Also stores and forgets
//! their push tokens.

use std::{sync::Arc, time::Duration};

use switchboard_api::{
    NO_ADDRESS, NO_PUSH_TOKEN,
    v1::{self, ItemStatus},
    validate,
};
use switchboard_engine::{
    Claim, ClaimReply, ClaimWithToken, Command, DeviceId, ForgetPushToken, FormatFeature, Position,
    Release, Reply, Session, Shard, Unregister,
    limits::{DATED_GENERATION_MIN, SHORT_PUSH_TOKEN_BYTES_MAX},
};
use switchboard_node::{BatchProposal, ProposalFailure, Replicas};
use switchboard_wire::decode_device;
use tonic::Status;

use super::{
    notices::GatewayNotices,
    recent_claims::{ClaimDecision, RecentClaims},
};
use crate::{
    batch_request::BatchRequest as _,
    convert, errors,
    led_shards::LedShards,
    limits,
    proposals::{propose_items, status_of},
};

/// Claims and releases the sessions of devices whose shards this node leads.
pub(crate) struct Sessions {
    replicas: Arc<Replicas>,
    notices: Arc<GatewayNotices>,
    recent_claims: RecentClaims,
}

impl Sessions {
    pub(crate) fn new(replicas: &Arc<Replicas>, notices: &Arc<GatewayNotices>) -> Arc<Self> {
        let recent_claims = RecentClaims::new();
        Arc::new(Self { replicas: replicas.clone(), notices: notices.clone(), recent_claims })
    }

    pub(crate) async fn claim(
        &self,
        request: v1::ClaimRequest,
        waited: Duration,
    ) -> Result<v1::ClaimResponse, Status> {
        let v1::ClaimRequest { mut items, gateway_id, incarnation } = request;
        let token_errors: Vec<String> =
            items.iter_mut().map(|item| self.drop_invalid_push_token(item)).collect();
        let devices: Vec<DeviceId> =
            items.iter().map(|item| decode_device(item.device.clone())).collect();
        self.wait_for_registration(gateway_id, incarnation).await;
        let led = LedShards::confirm(&self.replicas, &devices).await?;
        // If the incarnation ends after this check, the new sessions are hidden like its other
        // sessions.
        let address = self.replicas.gateway_address(gateway_id, incarnation);
        let is_live = address.is_some();
        let decide = |item: v1::claim_request::Item| {
            validate::claim_item(&item).map_err(|fault| fault.status())?;
            let claim = Claim {
                device: decode_device(item.device),
                gateway_id,
                incarnation,
                connection_id: item.connection_id,
                push_token: item.push_token.into(),
            };
            let waited = waited + Duration::from_millis(item.waited_ms.into());
            let (group, called_at_ms) = led.find(&claim.device, waited)?;
            // UNKNOWN_GATEWAY is final, so only the shard's leader may answer it. A node that has
            // lost its disk knows no gateway, and an earlier attempt may still take effect.
            if !is_live {
                return Err(ItemStatus::UnknownGateway);
            }
            let decision =
                self.recent_claims.decide(group.shard(), &claim, called_at_ms, !waited.is_zero());
            Ok((ClaimWithToken { claim, token_issued_at_ms: item.token_issued_at_ms }, decision))
        };
        let are_repeats = Vec::from_iter(items.iter().map(|item| item.waited_ms > 0));
        let claims = Vec::from_iter(items.into_iter().map(decide));
        let repeats = claims.iter().enumerate().filter(|(position, _)| are_repeats[*position]);
        let repeats = Vec::from_iter(repeats.filter_map(|(position, claim)| {
            claim.as_ref().ok().map(|(login, _)| (position, login.claim.clone()))
        }));
        let mut results = self.carry_out(claims).await?;
        for (position, claim) in repeats {
            if results[position].status() == ItemStatus::Ok {
                self.recent_claims.expect_lost_attempt(&claim);
            }
        }
        for ((result, push_token_error), device) in
            results.iter_mut().zip(token_errors).zip(devices)
        {
            result.push_token_error = push_token_error;
            if let Some(group) = self.replicas.shard_for(&device.user) {
                let status = group.shard().key_status(&device);
                result.one_time_keys = status.one_time_keys.into();
                result.device_list_version = status.device_list_version;
                result.mailbox_history = self.mailbox_history(group.shard(), &device, result.epoch);
                let access = group.shard().access_status(&device.user, group.shard().log_time_ms());
                result.access_version = access.version;
                result.refuses_direct_receipts = access.excludes_users;
                let has_record =
                    access.budget_factor > 1 || access.debts_ns.iter().any(|it| *it > 0);
                result.budgets = has_record.then(|| convert::budgets(&access));
            } else if result.status() == ItemStatus::Ok {
                // The user has left this node, and the answer would be incomplete.
                result.set_status(ItemStatus::Unavailable);
            }
        }
        if address.is_some_and(|it| it == NO_ADDRESS) {
            self.notices
                .notify_replaced(results.iter().filter_map(|result| result.replaced.clone()));
        }
        Ok(v1::ClaimResponse { results })
    }

    /// Proposes the claims that need it, and returns a result for each.
    async fn carry_out(
        &self,
        claims: Vec<Result<(ClaimWithToken, ClaimDecision), ItemStatus>>,
    ) -> Result<Vec<v1::claim_response::Result>, Status> {
        let can_check_revocations = self.replicas.supports(FormatFeature::Revocations);
        let proposed = claims.iter().flatten().filter(|it| matches!(it.1, ClaimDecision::Propose));
        let proposed = Vec::from_iter(proposed.map(|(login, _)| login));
        let command = |login: &ClaimWithToken| {
            if login.token_issued_at_ms > 0 && can_check_revocations {
                Ok(Command::ClaimWithToken(login.clone()))
            } else {
                Ok(Command::Claim(login.claim.clone()))
            }
        };
        let commands = proposed.iter().copied().map(command);
        let proposal = BatchProposal::<ProposalFailure>::propose(&self.replicas, commands);
        let replies = proposal.replies().await.into_call_replies();
        for (position, login) in proposed.iter().enumerate() {
            let reply = match replies.as_ref().map(|replies| replies.get(position)) {
                Ok(Some(Ok(Reply::Claimed(reply)))) => Some(reply),
                Ok(Some(Err(ProposalFailure::OutcomeUnknown))) => continue,
                _ => None,
            };
            self.recent_claims.finish(&login.claim, reply);
        }
        let mut replies = replies?.into_iter().map(|reply| reply.map_err(ItemStatus::from));
        let unavailable = || v1::ClaimRequest::status_only_result(ItemStatus::Unavailable);
        let results = claims.into_iter().map(|claim| match claim.map(|(_, decision)| decision) {
            Err(status) => v1::ClaimRequest::status_only_result(status),
            Ok(ClaimDecision::Answer(reply)) => self.claim_result(*reply),
            Ok(ClaimDecision::Pending) => unavailable(),
            Ok(ClaimDecision::Overtaken) => {
                v1::claim_response::Result { is_overtaken: true, ..unavailable() }
            }
            Ok(ClaimDecision::Propose) => match replies.next() {
                Some(Ok(Reply::Claimed(reply))) => self.claim_result(reply),
                Some(other) => v1::ClaimRequest::status_only_result(status_of(&other)),
                None => unavailable(),
            },
        });
        Ok(results.collect())
    }

    /// Returns a check that fails for those of `devices` that have logged in within `waited`. So a
    /// held call ends no later session.
    async fn protect_later_logins(
        &self,
        devices: Vec<DeviceId>,
        waited: Duration,
    ) -> Result<impl Fn(&DeviceId) -> Result<(), ItemStatus>, Status> {
        let led = if waited.is_zero() {
            None
        } else {
            Some(LedShards::confirm(&self.replicas, &devices).await?)
        };
        Ok(move |device: &DeviceId| {
            let Some(led) = &led else { return Ok(()) };
            let (group, called_at_ms) = led.find(device, waited)?;
            if self.recent_claims.has_login_after(group.shard(), device, called_at_ms) {
                return Err(ItemStatus::Fenced);
            }
            Ok(())
        })
    }

    /// Removes a push token that cannot be stored, so that the device is claimed without it.
    /// Returns the reason, or an empty string if the token is valid.
    fn drop_invalid_push_token(&self, item: &mut v1::claim_request::Item) -> String {
        let token = &item.push_token;
        if token == NO_PUSH_TOKEN {
            return String::new();
        }
        let is_too_early = token.len() > SHORT_PUSH_TOKEN_BYTES_MAX
            && !self.replicas.supports(FormatFeature::PushTokens);
        let error = match validate::push_token(token) {
            Err(error) => error.to_string(),
            Ok(()) if is_too_early => format!(
                "`push_token` has {} bytes: the limit is {SHORT_PUSH_TOKEN_BYTES_MAX} until the \
                 operator runs `switchboard cluster upgrade`",
                token.len()
            ),
            Ok(()) => return String::new(),
        };
        item.push_token.clear();
        error
    }

    pub(crate) async fn forget_push_token(
        &self,
        request: v1::ForgetPushTokenRequest,
    ) -> Result<v1::ForgetPushTokenResponse, Status> {
        let is_possible = self.replicas.supports(FormatFeature::PushTokens);
        let command = |item: v1::forget_push_token_request::Item| {
            validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
            validate::push_token(&item.push_token).map_err(|fault| fault.status())?;
            if !is_possible {
                return Err(ItemStatus::Unavailable);
            }
            let device = decode_device(item.device);
            let push_token = item.push_token.into();
            Ok(Command::ForgetPushToken(ForgetPushToken { device, push_token }))
        };
        let results = propose_items(&self.replicas, request.items, command, |reply| {
            v1::ForgetPushTokenRequest::status_only_result(status_of(&reply))
        });
        Ok(v1::ForgetPushTokenResponse { results: results.await? })
    }

    pub(crate) async fn release(
        &self,
        request: v1::ReleaseRequest,
        waited: Duration,
    ) -> Result<v1::ReleaseResponse, Status> {
        let without_epoch = request.items.iter().filter(|item| item.epoch == 0);
        let devices = without_epoch.map(|item| decode_device(item.device.clone())).collect();
        let check_logins = self.protect_later_logins(devices, waited).await?;
        let command = |item: v1::release_request::Item| {
            validate::release_item(&item).map_err(|fault| fault.status())?;
            let device = decode_device(item.device);
            if item.epoch == 0 {
                check_logins(&device)?;
            }
            Ok(Command::Release(Release { device, epoch: item.epoch }))
        };
        let results = propose_items(&self.replicas, request.items, command, |reply| {
            v1::ReleaseRequest::status_only_result(match reply {
                Ok(Reply::Released(released)) => errors::item_status(released.status),
                other => status_of(&other),
            })
        });
        Ok(v1::ReleaseResponse { results: results.await? })
    }

    pub(crate) async fn unregister(
        &self,
        request: v1::UnregisterRequest,
        waited: Duration,
    ) -> Result<v1::UnregisterResponse, Status> {
        let devices = request.items.iter().map(|item| decode_device(item.device.clone())).collect();
        let check_logins = self.protect_later_logins(devices, waited).await?;
        let command = |item: v1::unregister_request::Item| {
            validate::device("device", item.device.as_ref()).map_err(|fault| fault.status())?;
            let device = decode_device(item.device);
            check_logins(&device)?;
            Ok(Command::Unregister(Unregister { device }))
        };
        let results = propose_items(&self.replicas, request.items, command, |reply| {
            v1::UnregisterRequest::status_only_result(match reply {
                Ok(Reply::Unregistered(unregistered)) => errors::item_status(unregistered.status),
                other => status_of(&other),
            })
        });
        Ok(v1::UnregisterResponse { results: results.await? })
    }

    /// Waits until this node has applied the registration of `incarnation`, which may have just
    /// been made through another node. After the timeout, the claim is refused as if the gateway
    /// had not registered.
    async fn wait_for_registration(&self, gateway_id: u32, incarnation: u64) {
        if self.replicas.is_whole_store() {
            return;
        }
        let mut applied = self.replicas.meta().watch_applied();
        let registered = async {
            loop {
                applied.borrow_and_update();
                let is_known = self.replicas.read_meta(|meta| {
                    meta.is_live(gateway_id, incarnation)
                        || meta.gateway_address(gateway_id, incarnation).is_some()
                        || meta.has_ended(gateway_id, incarnation)
                });
                if is_known || applied.changed().await.is_err() {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(limits::REGISTRATION_TIMEOUT, registered).await;
    }

    fn claim_result(&self, claimed: ClaimReply) -> v1::claim_response::Result {
        if claimed.evicted_device != 0 {
            metrics::counter!("switchboard_store_evicted_devices_total").increment(1);
        }
        // A session of an ended incarnation is hidden, as in every look-up.
        let is_live = |s: &Session| !self.replicas.has_ended(s.gateway_id, s.incarnation);
        v1::claim_response::Result {
            status: errors::item_status(claimed.status).into(),
            epoch: claimed.epoch,
            replaced: claimed.replaced.filter(is_live).map(convert::session_info),
            tail: claimed.tail,
            backlog: claimed.backlog,
            push_token_error: String::new(),
            ..v1::claim_response::Result::default()
        }
    }

    fn mailbox_history(
        &self,
        shard: &Shard,
        device: &DeviceId,
        epoch: u64,
    ) -> Option<v1::MailboxHistory> {
        let stored = shard.mailbox_history(device);
        let history = stored.unwrap_or_default();
        (shard.supports(FormatFeature::ListedDevices)).then(|| v1::MailboxHistory {
            generation: self.restore_number(Position::clamped(epoch).generation()),
            losses: history.losses,
            acknowledged_epoch: history.acknowledged_epoch,
            acknowledged_seq: history.acknowledged_seq,
            has_keys: stored.is_some(),
        })
    }

    /// A number that changes with each restore. Two restores can take the same generation from the
    /// date, but each gets a new cluster id. Cells keep the id of their first cluster, so that a
    /// move looks like no restore; a resumed cell gets a higher generation instead.
    fn restore_number(&self, generation: u8) -> u32 {
        if generation < DATED_GENERATION_MIN {
            return generation.into();
        }
        let id = self.replicas.read_meta(|meta| {
            meta.cells().map(|map| map.id).or(meta.cluster().map(|it| it.cluster_id))
        });
        let [first, second, third, ..] = id.unwrap_or_default();
        u32::from_le_bytes([generation, first, second, third])
    }
}
