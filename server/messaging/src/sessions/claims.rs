//! Claims the sessions of devices whose shards this node leads.
//!
//! The leader reads a device's keys, mailbox and budgets for the answer after the commit. If
//! `apply` read them, the followers would do that work too.
//!
//! A repeated claim has other attempts that may still arrive. So it is answered only after it has
//! left a mark in the log, which keeps them from running.

mod removals;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use switchboard_api::{
    NO_ADDRESS, NO_PUSH_TOKEN,
    v1::{self, ItemStatus, claim_request, claim_response, claim_response::TabRefusal},
    validate,
};
use switchboard_engine::{
    CommandStatus, DeviceId, PRIMARY_DEVICE,
    internal::{
        CancelClaim, Claim, ClaimReply, ClaimWithToken, Command, FormatFeature, MarkId, MetaState,
        Position, Reply, ResumeTab, SessionRecord, Shard, limits::DATED_GENERATION_MIN,
        planted::PlantedBug,
    },
};
use switchboard_node::{BatchProposal, ProposalFailure, Replicas};
use switchboard_wire::decode_device;
use tonic::Status;

use super::{
    notices::GatewayNotices,
    recent_claims::{ClaimDecision, ClaimFingerprints, RecentClaims},
};
use crate::{
    batch_items::{ShardItems, divide_by_led_shard, find_shard, status_of},
    convert, errors, limits,
};

/// A repeated claim leaves no mark, so its first attempt can still run.
const REPEATED_CLAIM_UNMARKED: PlantedBug = PlantedBug("repeated-claim-unmarked");

/// Claims and releases the sessions of devices whose shards this node leads.
pub(crate) struct Sessions {
    replicas: Arc<Replicas>,
    notices: Arc<GatewayNotices>,
    /// The lock is held to decide on the claims of one batch, or to record their outcomes.
    recent_claims: Mutex<RecentClaims>,
}

/// One item, from the request to the response.
struct ClaimInFlight {
    claim: Claim,
    /// True if the device of `claim` is a tab.
    is_shared: bool,
    resumes_tab: bool,
    token_issued_at_ms: u64,
    /// True if the token names no device, and the format can say so.
    has_user_token: bool,
    /// For how long the client has waited; 0 unless it has repeated or delayed the claim.
    waited_ms: u32,
    /// When the client has made the claim, in Unix milliseconds.
    called_at_ms: u64,
    /// `Some` if the claim has to leave a mark.
    mark: Option<MarkId>,
    /// Why the push token is not stored; empty if it is.
    push_token_error: String,
    fingerprints: ClaimFingerprints,
    stage: ClaimStage,
}

enum ClaimStage {
    /// No leader has decided on the claim, or its outcome is unknown.
    Unanswered,
    /// The claim needs a log entry.
    Admitted,
    /// The claim is overtaken, and a log entry has to keep its other attempts from running.
    Cancelling,
    Refused(ItemStatus),
    MemoryFull,
    TabRefused(TabRefusal),
    /// The device has logged in again since the claim was made, or the claim's session has ended.
    Overtaken,
    Applied(ClaimReply),
}

impl Sessions {
    pub(crate) fn new(replicas: &Arc<Replicas>, notices: &Arc<GatewayNotices>) -> Arc<Self> {
        let recent_claims = Mutex::new(RecentClaims::new());
        Arc::new(Self { replicas: replicas.clone(), notices: notices.clone(), recent_claims })
    }

    /// Answers `SessionService.Claim`.
    pub(crate) async fn claim(
        &self,
        request: v1::ClaimRequest,
        waited: Duration,
    ) -> Result<v1::ClaimResponse, Status> {
        let v1::ClaimRequest { items, gateway_id, incarnation } = request;
        let mut claims = Vec::with_capacity(items.len());
        let mut valid_positions = Vec::with_capacity(items.len());
        for item in items {
            let claim = self.check_item(item, gateway_id, incarnation);
            if matches!(claim.stage, ClaimStage::Unanswered) {
                valid_positions.push(claims.len());
            }
            claims.push(claim);
        }

        self.wait_for_registration(gateway_id, incarnation).await;
        let led = divide_by_led_shard(&self.replicas, &users_of(&claims), &valid_positions).await?;
        // If the incarnation ends after this check, the new sessions are hidden like its other
        // sessions.
        let address = self.replicas.gateway_address(gateway_id, incarnation);
        if address.is_some() {
            self.decide(&mut claims, &led, waited);
            self.propose(&mut claims).await?;
        } else {
            // UNKNOWN_GATEWAY is final, so only the shard's leader may answer it. A node that has
            // lost its disk knows no gateway, and an earlier attempt may still take effect.
            for position in led.iter().flat_map(|shard| &shard.positions) {
                claims[*position].stage = ClaimStage::Refused(ItemStatus::UnknownGateway);
            }
        }

        let users = users_of(&claims);
        for shard in &led {
            shard.prefetch(&users);
        }
        let results = self.replicas.read_meta(|meta| self.build_results(claims, meta));
        if address.is_some_and(|address| address == NO_ADDRESS) {
            let replaced = results.iter().filter_map(|result| result.replaced.clone());
            self.notices.notify_replaced(replaced);
        }
        Ok(v1::ClaimResponse { results, ..Default::default() })
    }

    fn check_item(
        &self,
        mut item: claim_request::Item,
        gateway_id: u32,
        incarnation: u64,
    ) -> ClaimInFlight {
        let push_token_error = self.drop_invalid_push_token(&mut item);
        let is_shared = item.claimed_tab().is_some();
        let stage = match validate::claim_item(&item) {
            Ok(()) => ClaimStage::Unanswered,
            Err(fault) => ClaimStage::Refused(fault.status()),
        };
        ClaimInFlight {
            claim: Claim {
                device: decode_device(item.claimed_device()),
                gateway_id,
                incarnation,
                connection_id: item.connection_id,
                push_token: item.push_token.into(),
            },
            is_shared,
            resumes_tab: item.resumed_tab_number != 0,
            token_issued_at_ms: item.token_issued_at_ms,
            has_user_token: item.token_names_no_device,
            waited_ms: item.waited_ms,
            called_at_ms: 0,
            mark: None,
            push_token_error,
            fingerprints: ClaimFingerprints::default(),
            stage,
        }
    }

    /// Removes a push token that cannot be stored, so that the device is claimed without it.
    /// Returns the reason, or an empty string if the token is valid.
    fn drop_invalid_push_token(&self, item: &mut claim_request::Item) -> String {
        let token = &item.push_token;
        if token.is_empty() || token == NO_PUSH_TOKEN {
            return String::new();
        }
        let Err(error) = validate::push_token(token) else { return String::new() };
        item.push_token.clear();
        error.to_string()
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

    fn lock_recent_claims(&self) -> MutexGuard<'_, RecentClaims> {
        let mut recent = self.recent_claims.lock();
        recent.advance_to(Instant::now());
        recent
    }

    /// Admits the claims that are neither answered already nor overtaken.
    fn decide(&self, claims: &mut [ClaimInFlight], led: &[ShardItems], waited: Duration) {
        let mut recent = self.lock_recent_claims();
        for item in claims.iter_mut() {
            item.fingerprints = recent.identify(&item.claim);
        }
        recent.prefetch(claims.iter().map(|item| item.fingerprints));
        // Read under the lock. An earlier attempt gets its session before it stops being pending.
        let sessions = read_sessions(claims, led);
        for shard in led {
            let now_ms = shard.replica.date_now_ms();
            let has_user_tokens = self.supports(shard.replica.shard(), FormatFeature::UserTokens);
            for position in &shard.positions {
                let item = &mut claims[*position];
                item.has_user_token &= has_user_tokens;
                if item.resumes_tab
                    && !self.supports(shard.replica.shard(), FormatFeature::ResumedTabs)
                {
                    item.stage = ClaimStage::TabRefused(TabRefusal::NotResumable);
                    continue;
                }
                let waited = waited + Duration::from_millis(item.waited_ms.into());
                if !waited.is_zero() && !REPEATED_CLAIM_UNMARKED.is_planted() {
                    item.mark = MarkId::of_claim(&item.claim);
                }
                item.called_at_ms = now_ms.saturating_sub(waited.as_millis() as u64);
                let session = sessions[*position];
                if let Some(stage) = item.recognize_repeat(shard.replica.shard(), session) {
                    item.stage = stage;
                    continue;
                }
                let is_held = !waited.is_zero();
                let login = if is_held {
                    date_by_claim(shard.replica.shard(), &item.claim.device, session)
                } else {
                    None
                };
                let decision = recent.decide(item.fingerprints, login, item.called_at_ms, is_held);
                item.stage = match decision {
                    ClaimDecision::Propose => ClaimStage::Admitted,
                    ClaimDecision::Pending => ClaimStage::Unanswered,
                    ClaimDecision::Overtaken if item.mark.is_some() => ClaimStage::Cancelling,
                    ClaimDecision::Overtaken => ClaimStage::Overtaken,
                };
            }
        }
    }

    /// The answer to a claim is final, so only the shard's leader may decide by the format. A node that
    /// has lost its disk does not know the cluster's format, and a leader's copy of the meta group may lag.
    fn supports(&self, led_shard: &Shard, feature: FormatFeature) -> bool {
        led_shard.supports(feature) || self.replicas.supports(feature)
    }

    /// Proposes the claims that need a log entry, and records their outcomes.
    async fn propose(&self, claims: &mut [ClaimInFlight]) -> Result<(), Status> {
        let mut proposed = Vec::with_capacity(claims.len());
        proposed.extend(claims.iter_mut().filter(|item| item.stage.needs_entry()));
        let commands = proposed.iter().map(|item| Ok(item.to_command()));
        let proposal = BatchProposal::<ProposalFailure>::propose(&self.replicas, commands);
        let replies = proposal.replies().await.into_call_replies();

        let mut recent = self.lock_recent_claims();
        if replies.is_err() {
            for item in &proposed {
                recent.finish(item.fingerprints, None);
            }
        }
        for (item, reply) in proposed.into_iter().zip(replies?) {
            item.stage = match reply.map(Reply::for_caller) {
                Ok(Reply::Claimed(reply)) => {
                    recent.finish(item.fingerprints, Some(&reply));
                    ClaimStage::of_reply(reply)
                }
                Ok(Reply::TabRefused(refusal)) => {
                    recent.finish(item.fingerprints, None);
                    ClaimStage::TabRefused(convert::tab_refusal(refusal))
                }
                Ok(Reply::Released(cancelled)) if cancelled.status == CommandStatus::Ok => {
                    ClaimStage::Overtaken
                }
                Err(ProposalFailure::OutcomeUnknown) => ClaimStage::Unanswered,
                Err(ProposalFailure::MemoryFull) => {
                    recent.finish(item.fingerprints, None);
                    ClaimStage::MemoryFull
                }
                refused => {
                    recent.finish(item.fingerprints, None);
                    ClaimStage::Refused(status_of(&refused.map_err(ItemStatus::from)))
                }
            };
        }
        Ok(())
    }

    fn build_results(
        &self,
        claims: Vec<ClaimInFlight>,
        meta: &MetaState,
    ) -> Vec<claim_response::Result> {
        // A split may have moved users during the commit, so their replicas are found again.
        let table = self.replicas.shard_table();
        let mut results = Vec::with_capacity(claims.len());
        for item in claims {
            let device = &item.claim.device;
            let shard = find_shard(&table, &device.user);
            let is_other_device_revoked = shard.is_some_and(|it| item.is_other_device_revoked(it));
            let mut result = item.stage.into_result(meta);
            result.push_token_error = item.push_token_error;
            result.is_other_device_revoked = is_other_device_revoked;
            if let Some(shard) = shard {
                add_login_status(&mut result, shard, device, meta);
            } else if matches!(result.status(), ItemStatus::Ok | ItemStatus::Fenced) {
                // The user has left this node, and the answer would be incomplete.
                result.set_status(ItemStatus::Unavailable);
            }
            results.push(result);
        }
        results
    }
}

impl ClaimInFlight {
    /// The next stage of a claim that has had its effect or its answer. `None` for a new claim.
    fn recognize_repeat(
        &self,
        shard: &Shard,
        session: Option<SessionRecord>,
    ) -> Option<ClaimStage> {
        match shard.answer_marked_claim(&self.claim) {
            Some(Reply::Claimed(reply)) => return Some(ClaimStage::of_reply(reply)),
            Some(Reply::TabRefused(refusal)) => {
                return Some(ClaimStage::TabRefused(convert::tab_refusal(refusal)));
            }
            _ => {}
        }
        let connection_id = self.claim.connection_id;
        if connection_id == 0 || connection_id != session?.connection_id {
            return None;
        }
        let reply = shard.answer_repeated_claim(&self.claim)?;
        Some(if self.mark.is_some() { ClaimStage::Admitted } else { ClaimStage::Applied(reply) })
    }

    fn to_command(&self) -> Command {
        let claim = self.claim.clone();
        if matches!(self.stage, ClaimStage::Cancelling) {
            let Claim { device, gateway_id, incarnation, connection_id, .. } = claim;
            let cancel = CancelClaim::new(device, gateway_id, incarnation, connection_id);
            return Command::CancelClaim(cancel);
        }
        let token_issued_at_ms = self.token_issued_at_ms;
        let command = if self.resumes_tab {
            let login = ClaimWithToken { claim, token_issued_at_ms };
            Command::ResumeTab(ResumeTab { login, has_user_token: self.has_user_token })
        } else if self.is_shared && self.has_user_token {
            Command::ClaimSharedWithUserToken(ClaimWithToken { claim, token_issued_at_ms })
        } else if self.is_shared {
            Command::ClaimShared(ClaimWithToken { claim, token_issued_at_ms })
        } else if token_issued_at_ms > 0 && self.has_user_token {
            Command::ClaimWithUserToken(ClaimWithToken { claim, token_issued_at_ms })
        } else if token_issued_at_ms > 0 {
            Command::ClaimWithToken(ClaimWithToken { claim, token_issued_at_ms })
        } else {
            Command::Claim(claim)
        };
        match self.mark {
            Some(id) => command.with_dated_mark(id, self.called_at_ms),
            None => command,
        }
    }

    /// True if the claim was refused, although its own device is not revoked.
    fn is_other_device_revoked(&self, shard: &Shard) -> bool {
        if !matches!(&self.stage, ClaimStage::Applied(reply) if reply.status == CommandStatus::Fenced)
        {
            return false;
        }
        let mut login = self.claim.device.clone();
        if self.is_shared {
            login.device = PRIMARY_DEVICE;
        }
        !shard.is_revoked(&login, self.token_issued_at_ms)
    }
}

impl ClaimStage {
    fn of_reply(reply: ClaimReply) -> Self {
        if reply.status == CommandStatus::Duplicate {
            Self::Overtaken
        } else {
            Self::Applied(reply)
        }
    }

    fn needs_entry(&self) -> bool {
        matches!(self, Self::Admitted | Self::Cancelling)
    }

    fn into_result(self, meta: &MetaState) -> claim_response::Result {
        let mut result = claim_response::Result::default();
        result.set_status(ItemStatus::Unavailable);
        match self {
            Self::Unanswered | Self::Admitted | Self::Cancelling => {}
            Self::Refused(status) => result.set_status(status),
            Self::MemoryFull => {
                result.set_status(ItemStatus::Overloaded);
                result.is_memory_full = true;
            }
            Self::TabRefused(refusal) => {
                result.set_status(ItemStatus::Invalid);
                result.set_tab_refusal(refusal);
            }
            Self::Overtaken => result.is_overtaken = true,
            Self::Applied(reply) => {
                result.set_status(errors::item_status(reply.status));
                result.epoch = reply.epoch;
                result.tail = reply.tail;
                result.backlog = reply.backlog;
                // A session of an ended incarnation is hidden, as in every look-up.
                if let Some(replaced) = reply.replaced
                    && !meta.has_ended(replaced.gateway_id, replaced.incarnation)
                {
                    result.replaced = Some(convert::session_info(replaced));
                }
                if reply.evicted_device != 0 {
                    metrics::counter!("switchboard_store_evicted_devices_total").increment(1);
                }
            }
        }
        result
    }
}

fn users_of(claims: &[ClaimInFlight]) -> Vec<&[u8]> {
    claims.iter().map(|item| &item.claim.device.user[..]).collect()
}

/// The present session of each claim's device.
fn read_sessions(claims: &[ClaimInFlight], led: &[ShardItems]) -> Vec<Option<SessionRecord>> {
    let users = users_of(claims);
    let mut sessions = vec![None; claims.len()];
    for shard in led {
        shard.read_devices(&users, |position, devices| {
            let claimed = claims[position].claim.device.device;
            if let Some((_, session)) = devices.iter().find(|(number, _)| *number == claimed) {
                sessions[position] = *session;
            }
        });
    }
    sessions
}

/// Gives `session` the time at which its claim was made, in place of the time of its commit.
fn date_by_claim(
    shard: &Shard,
    device: &DeviceId,
    session: Option<SessionRecord>,
) -> Option<SessionRecord> {
    let mut session = session?;
    session.connected_at_ms = shard.claim_time_ms(device, &session);
    Some(session)
}

/// Adds what the device has to know of its keys, its mailbox and its budgets.
fn add_login_status(
    result: &mut claim_response::Result,
    shard: &Shard,
    device: &DeviceId,
    meta: &MetaState,
) {
    let login = shard.login_status(device);
    result.one_time_keys = login.keys.one_time_keys.into();
    result.device_list_version = login.keys.device_list_version;
    let history = login.history.unwrap_or_default();
    result.mailbox_history = Some(v1::MailboxHistory {
        generation: restore_number(Position::clamped(result.epoch).generation(), meta),
        losses: history.losses,
        acknowledged_epoch: history.acknowledged_epoch,
        acknowledged_seq: history.acknowledged_seq,
        has_keys: login.history.is_some(),
    });
    let access = shard.access_status(&device.user, shard.log_time_ms());
    result.access_version = access.version;
    result.refuses_direct_receipts = access.excludes_users;
    if access.budget_factor > 1 || access.debts_ns.iter().any(|debt| *debt > 0) {
        result.budgets = Some(convert::budgets(&access));
    }
}

/// A number that changes with each restore. Two restores can take the same generation from the
/// date, but each gets a new cluster id. Cells keep the id of their first cluster, so that a
/// move looks like no restore; a resumed cell gets a higher generation instead.
fn restore_number(generation: u8, meta: &MetaState) -> u32 {
    if generation < DATED_GENERATION_MIN {
        return generation.into();
    }
    let id = meta.cells().map(|map| map.id).or(meta.cluster().map(|it| it.cluster_id));
    let [first, second, third, ..] = id.unwrap_or_default();
    u32::from_le_bytes([generation, first, second, third])
}
