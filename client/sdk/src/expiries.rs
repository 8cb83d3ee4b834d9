//! The calls on kept expiries.

use std::time::Duration;

use switchboard_api::{
    reasons,
    v1::{self, list_expiry_rules_response::Rule, methods::ExpiryService},
};
use switchboard_transport::new_request_id;
use switchboard_wire as wire;
use tokio::time::Instant;

use crate::{
    core::ClientCore,
    error::Error,
    retries::RetryPolicy::{AfterFailure, WhenSlow},
};

/// One call waits for at most the client's deadline divided by this number. That leaves time for
/// its retries.
const TAKE_WAITS_PER_DEADLINE: u32 = 4;

pub(crate) async fn keep(core: &ClientCore, mut rule: v1::KeepExpiredRequest) -> Result<(), Error> {
    if rule.request_id.is_empty() {
        rule.request_id = new_request_id();
    }
    core.call_any_node(ExpiryService::Keep, WhenSlow, rule).await.map(drop)
}

pub(crate) async fn list_rules(core: &ClientCore) -> Result<Vec<Rule>, Error> {
    let request = v1::ListExpiryRulesRequest {};
    Ok(core.call_any_node(ExpiryService::ListRules, WhenSlow, request).await?.rules)
}

/// Divides a long wait into several calls.
pub(crate) async fn take(
    core: &ClientCore,
    request: v1::TakeExpiredRequest,
) -> Result<Vec<v1::ExpiredValue>, Error> {
    let checked = wire::decode_take(&request);
    let take = checked.map_err(|error| Error::rejected(reasons::INVALID, error.to_string()))?;
    let wait_max = (core.options.deadline / TAKE_WAITS_PER_DEADLINE).max(Duration::from_millis(1));
    let ends_at = Instant::now() + take.wait;
    loop {
        let wait_left = ends_at.saturating_duration_since(Instant::now());
        let wait_ms = wait_left.min(wait_max).as_nanos().div_ceil(1_000_000) as u64;
        let part = v1::TakeExpiredRequest { wait_ms, ..request.clone() };
        // A slow answer may have notices, which would stay leased if the call were given up.
        let expired = core.call_any_node(ExpiryService::Take, AfterFailure, part).await?.expired;
        if !expired.is_empty() || wait_left <= wait_max {
            return Ok(expired);
        }
    }
}

pub(crate) async fn ack(core: &ClientCore, request: v1::AckExpiredRequest) -> Result<(), Error> {
    core.call_any_node(ExpiryService::Ack, WhenSlow, request).await.map(drop)
}
