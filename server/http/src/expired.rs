//! `/v1/expired`: the notices of expired values and of missed deadlines, and a namespace's rule.

mod notice;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde::Deserialize;
use serde_json::json;
use switchboard_api::{DEADLINE_NAMESPACE, v1};
use switchboard_engine::{
    TakeOptions,
    internal::{TakeRequest, check_expiry_rule, limits::NOTICE_LIFETIME_MS_DEFAULT},
};
use switchboard_node::Scope;
use switchboard_wire as wire;

pub(crate) use self::notice::TakenNotices;
use crate::{
    ApiResult, HttpApi,
    limits::API_WAIT_MAX,
    problem::ProblemDetails,
    request::{ApiRequest, with_whole_numbers},
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeepExpired {
    namespace: String,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    lifetime_ms: Option<u64>,
    off: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TakeExpired {
    namespace: String,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    max: Option<usize>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    lease_ms: Option<u64>,
    #[serde(default, deserialize_with = "with_whole_numbers")]
    wait_ms: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AckExpired {
    namespace: String,
    receipts: Vec<String>,
}

pub(crate) async fn keep(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let KeepExpired { namespace, lifetime_ms, off } = request.json()?;
    let lifetime_ms = match (off.unwrap_or(false), lifetime_ms) {
        (true, Some(_)) => return Err(ProblemDetails::both_fields("off", "lifetime_ms")),
        (true, None) => None,
        (false, given) => Some(given.unwrap_or(NOTICE_LIFETIME_MS_DEFAULT)),
    };
    let lifetime = lifetime_ms.map(Duration::from_millis);
    // The node would take 0 for the default.
    check_expiry_rule(namespace.as_bytes(), lifetime)
        .map_err(|error| ProblemDetails::invalid_option(&error))?;
    api.expiries.keep(wire::encode_rule(namespace.into(), lifetime)).await?;
    Ok(json!({ "lifetime_ms": lifetime_ms }))
}

pub(crate) async fn take(
    api: Arc<HttpApi>,
    request: ApiRequest,
) -> Result<TakenNotices, ProblemDetails> {
    let take = read_take(&request)?;
    let wait_until = Instant::now() + take.wait.min(API_WAIT_MAX);
    // The first attempt is never given up, because a client may close its sending side at once.
    let ready = take_within(&api, &take, Duration::ZERO).await?;
    if !ready.is_empty() || take.wait.is_zero() {
        return TakenNotices::decode(&ready);
    }
    let _slot = api.waiting_takes.try_acquire().map_err(|_| ProblemDetails::too_many_takes())?;
    let wait = wait_until.saturating_duration_since(Instant::now());
    tokio::select! {
        biased;
        // A notice that is leased to a dead worker would be hidden from the others.
        () = request.wait_for_hang_up() => Ok(TakenNotices::default()),
        taken = take_within(&api, &take, wait) => TakenNotices::decode(&taken?),
    }
}

pub(crate) async fn ack(api: Arc<HttpApi>, request: ApiRequest) -> ApiResult {
    let AckExpired { namespace, receipts } = request.json()?;
    check_scope(&request, &namespace)?;
    api.expiries.ack(v1::AckExpiredRequest { namespace: namespace.into(), receipts }).await?;
    Ok(json!({ "done": true }))
}

fn read_take(request: &ApiRequest) -> Result<TakeRequest, ProblemDetails> {
    let TakeExpired { namespace, max, lease_ms, wait_ms } = request.json()?;
    check_scope(request, &namespace)?;
    let mut options = TakeOptions::new();
    if let Some(max) = max {
        options = options.max(max);
    }
    if let Some(lease_ms) = lease_ms {
        options = options.lease(Duration::from_millis(lease_ms));
    }
    if let Some(wait_ms) = wait_ms {
        options = options.wait(Duration::from_millis(wait_ms));
    }
    TakeRequest::new(namespace.as_bytes(), options)
        .map_err(|error| ProblemDetails::invalid_option(&error))
}

async fn take_within(
    api: &HttpApi,
    take: &TakeRequest,
    wait: Duration,
) -> Result<Vec<v1::ExpiredValue>, ProblemDetails> {
    let request =
        v1::TakeExpiredRequest { wait_ms: wait.as_millis() as u64, ..wire::encode_take(take) };
    Ok(api.expiries.take(request, None).await?.expired)
}

/// The router has admitted a key with either scope, because only the body names the namespace.
fn check_scope(request: &ApiRequest, namespace: &str) -> Result<(), ProblemDetails> {
    let has_deadlines = namespace.as_bytes() == DEADLINE_NAMESPACE;
    let scope = if has_deadlines { Scope::SendMessages } else { Scope::Values };
    if !request.caller.allows(scope) {
        return Err(ProblemDetails::missing_scope(scope.name()));
    }
    Ok(())
}
