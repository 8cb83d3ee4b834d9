//! The login itself: reads the Hello, checks the token, claims the session and sends the Welcome.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, TryFutureExt as _};
use switchboard_api::{
    NO_PUSH_TOKEN, alarm,
    device::v1::{
        Hello, ServerFrame, Welcome, client_frame, error::Code, redirect::Reason,
        server_frame::Frame,
    },
    limits::TOKEN_BYTES_MAX,
    v1::{DeviceRef, ItemStatus, SessionInfo, claim_request, claim_response},
    validate,
};
use switchboard_sdk::Lease;
use switchboard_sdk::internal::SessionClaim;
use tokio::time::{Instant, timeout_at};

use super::{LoginService, arrival::LoginArrival};
use crate::{
    clock::{now, unix_ms},
    connection::{ClaimedSession, CloseReason, ConnectionTable, DeviceConversation},
    connection_task::socket_failure_reason,
    gateway::{Gateway, RegisteredConnection},
    limits::{CUT_OFF_RETRY_AFTER, NEW_DEVICE_NUMBERS},
    metrics::GatewayMetrics,
    sessions::home_redirects::find_redirect,
    tokens::{TokenGrant, TokenRefusal, device_in_token},
    transport::{DeviceSocket, SocketError, SocketEvent},
};

/// The shortest retry delay for a device whose claim the store could not process.
const CLAIM_RETRY_AFTER: Duration = Duration::from_millis(500);

/// Logs a device in, if its Hello arrives by `hello_deadline`. The Welcome frame is only queued,
/// not written.
pub(super) async fn log_in(
    login: &Arc<LoginService>,
    socket: &mut DeviceSocket,
    hello_deadline: Instant,
) -> Result<(RegisteredConnection, Box<DeviceConversation>), CloseReason> {
    let mut hello = read_hello(login, socket, hello_deadline).await?;
    let connection_id = login.gateway.connections.new_id();
    let mut arrival = LoginArrival { connection_id, unix_ms: unix_ms(), known_epoch: None };
    let has_random_number = hello.device == 0 && assign_number(&mut hello);
    validate::hello(&hello).map_err(|fault| {
        if hello.token.len() > TOKEN_BYTES_MAX {
            GatewayMetrics::count_refused_token(TokenRefusal::TooLong.reason());
        }
        CloseReason::error(Code::Invalid, fault.to_string(), Duration::ZERO)
    })?;
    let token = login.gateway.tokens.check(&hello).await.map_err(token_refused_reason)?;
    if hello.accepts_home_redirect
        && let Some(redirect) = find_redirect(login.gateway.store.client(), &hello.user)
    {
        return Err(redirect);
    }
    // Count the login only after its token is verified, so that no client can use up the logins of
    // another user.
    if let Some(pause) = login.gateway.user_limits.admit_login(&hello.user, now()) {
        return Err(CloseReason::error(Code::RateLimited, "too many logins of this user", pause));
    }
    wait_for_turn(login, &hello, &mut arrival, socket).await?;
    if has_random_number && !is_number_free(&login.gateway, &hello).await {
        return Err(claim_failed_reason(&login.gateway, Code::Unavailable));
    }
    claim_session(&login.gateway, hello, &arrival, token, socket).await
}

fn token_refused_reason(refusal: TokenRefusal) -> CloseReason {
    CloseReason::error(refusal.code(), refusal.to_string(), refusal.retry_after())
}

async fn read_hello(
    login: &LoginService,
    socket: &mut DeviceSocket,
    deadline: Instant,
) -> Result<Hello, CloseReason> {
    match timeout_at(deadline, read_first_frame(socket)).await {
        Ok(Ok(Some(client_frame::Frame::Hello(hello)))) => Ok(hello),
        Ok(Ok(Some(_))) => {
            let message = "unexpected first frame: it must be a Hello";
            Err(CloseReason::error(Code::Protocol, message, Duration::ZERO))
        }
        Ok(Ok(None)) => Err(CloseReason::DeviceGone),
        Ok(Err(error)) => Err(socket_failure_reason(&login.gateway, &error)),
        Err(_) => Err(hello_timeout_reason(login.hello_timeout())),
    }
}

pub(super) fn hello_timeout_reason(limit: Duration) -> CloseReason {
    let message = format!("no Hello within {limit:?}");
    CloseReason::error(Code::HandshakeTimeout, message, Duration::ZERO)
}

async fn read_first_frame(
    socket: &mut DeviceSocket,
) -> Result<Option<client_frame::Frame>, SocketError> {
    loop {
        match socket.drive(true).await? {
            // A newer device may send frames of a kind that this gateway does not know.
            SocketEvent::Received(frame) if frame.frame.is_none() => {}
            SocketEvent::Received(frame) => return Ok(frame.frame),
            SocketEvent::Closed => return Ok(None),
            SocketEvent::Flushed => {}
        }
    }
}

async fn wait_for_turn(
    login: &Arc<LoginService>,
    hello: &Hello,
    arrival: &mut LoginArrival,
    socket: &mut DeviceSocket,
) -> Result<(), CloseReason> {
    let gateway = &login.gateway;
    current_lease(gateway)?;
    // All devices of a lost cell may try this gateway. Refuse them before they use up its login
    // rate.
    if gateway.cells.is_user_cut_off(&hello.user) {
        let message = "the servers of this user cannot be reached";
        return Err(CloseReason::error(Code::Unavailable, message, CUT_OFF_RETRY_AFTER));
    }
    let held_back_reason = |retry_after| {
        gateway.metrics.logins_held_back.increment(1);
        CloseReason::error(Code::Overloaded, "too many devices are logging in at once", retry_after)
    };
    let mut turn = pin!(login.wait_for_turn());
    if let Some(admission) = turn.as_mut().now_or_never() {
        return admission.map_err(held_back_reason);
    }
    let turn = turn.map_err(held_back_reason);
    let ((), known) = tokio::try_join!(turn, find_session(gateway, hello))?;
    arrival.known_epoch = Some(known.map_or(0, |session| session.epoch));
    if socket.has_ended() {
        return Err(CloseReason::DeviceGone);
    }
    let lease = current_lease(gateway)?;
    let current = find_session(gateway, hello).await?;
    if current.is_some_and(|session| arrival.is_overtaken_by(&session, &lease, unix_ms())) {
        return Err(overtaken_reason());
    }
    Ok(())
}

async fn find_session(
    gateway: &Gateway,
    hello: &Hello,
) -> Result<Option<SessionInfo>, CloseReason> {
    let located = gateway.store.locate(hello.user.clone()).await;
    let located = located.ok_or_else(|| claim_failed_reason(gateway, Code::Unavailable))?;
    let is_of_device = |session: &SessionInfo| {
        session.device.as_ref().is_some_and(|device| device.device == hello.device)
    };
    Ok(located.sessions.into_iter().find(is_of_device))
}

fn overtaken_reason() -> CloseReason {
    let message = "this device has logged in on another connection meanwhile";
    CloseReason::error(Code::Unavailable, message, CLAIM_RETRY_AFTER)
}

async fn claim_session(
    gateway: &Arc<Gateway>,
    hello: Hello,
    arrival: &LoginArrival,
    token: TokenGrant,
    socket: &mut DeviceSocket,
) -> Result<(RegisteredConnection, Box<DeviceConversation>), CloseReason> {
    let lease = current_lease(gateway)?;
    // The user id is copied, because a slice would keep the frame's buffer in memory until the
    // connection ends.
    let user = Bytes::copy_from_slice(&hello.user);
    let device = DeviceRef { user, device: hello.device };
    // The connection is registered before the claim, so that the first push after the claim finds
    // it.
    let mut connection = gateway.register(arrival.connection_id, &device, token, lease.incarnation);
    connection.parks_sends = hello.parks_sends;
    let handle = &connection.handle;
    handle.set_accepts_home_redirect(hello.accepts_home_redirect);
    handle.set_accepts_signals(hello.accepts_signals);
    handle.set_accepts_direct_receipts(
        hello.accepts_direct_receipts && gateway.config.direct_receipts,
    );
    let claim = SessionClaim {
        gateway_id: lease.gateway_id,
        incarnation: lease.incarnation,
        item: claim_request::Item {
            device: Some(device.clone()),
            connection_id: handle.connection_id,
            token_issued_at_ms: token.issued_at_ms,
            token_names_no_device: token.names_no_device,
            ..claim_request::Item::default()
        },
    };
    let arrived_at_ms = unix_ms();
    let claimed = claim_with_push_token(gateway, claim, hello.push_token, hello.forget_push_token);
    let result = claimed.await;
    let epoch = check_claim_result(gateway, &result, token, arrived_at_ms)?;
    handle.set_epoch(epoch);
    if result.refuses_direct_receipts {
        handle.set_accepts_direct_receipts(false);
    }
    if let Some(budgets) = &result.budgets {
        gateway.user_limits.update(&device.user, budgets, now());
    }
    if let Some(session) = result.replaced {
        // The claim may have waited for so long that the device has left for another connection.
        // That one is then told to connect again.
        let is_device_gone =
            socket.has_ended() || arrival.is_overtaken_by(&session, &lease, unix_ms());
        let replaced_device = Some(session.device.unwrap_or_else(|| device.clone()));
        let session = SessionInfo { device: replaced_device, ..session };
        gateway.close_replaced(handle, session, is_device_gone);
        if is_device_gone {
            connection.release();
            return Err(CloseReason::DeviceGone);
        }
    }
    // If the lease ended during the claim, the new session has ended with it.
    let current = *gateway.lease.borrow();
    if !current.is_held() || current.incarnation != lease.incarnation {
        return Err(lease_lost_reason(&gateway.connections));
    }
    gateway.metrics.claims.increment(1);
    let welcome = Frame::Welcome(Welcome {
        epoch,
        server_time_ms: unix_ms(),
        keepalive_ms: gateway.config.keepalive_ms,
        backlog: result.backlog,
        push_token_error: result.push_token_error,
        token_expires_at_ms: token.expires_at_ms(),
        one_time_keys: result.one_time_keys,
        device_list_version: result.device_list_version,
        accepts_signals: true,
        device: device.device,
        mailbox_history: result.mailbox_history,
        access_version: result.access_version,
    });
    if socket.queue(&ServerFrame { frame: Some(welcome) }).is_err() {
        connection.release();
        return Err(CloseReason::DeviceGone);
    }
    let window = match hello.window {
        0 => gateway.config.window_default,
        requested => validate::window(requested),
    };
    let session = ClaimedSession { epoch, tail: result.tail };
    let conversation = Box::new(DeviceConversation::new(&device, session, window, rand::random()));
    Ok((connection, conversation))
}

/// Claims a session. If the push token cannot be stored, the session is claimed without it, and
/// `push_token_error` in the result gives the reason.
async fn claim_with_push_token(
    gateway: &Gateway,
    mut claim: SessionClaim,
    push_token: String,
    forgets_token: bool,
) -> claim_response::Result {
    let error = validate::push_token(&push_token).err().map(|error| error.to_string());
    if error.is_none() {
        claim.item.push_token = push_token;
    }
    if claim.item.push_token.is_empty() && forgets_token {
        claim.item.push_token = NO_PUSH_TOKEN.to_owned();
    }
    let mut result = gateway.store.claim(claim).await;
    result.push_token_error = error.unwrap_or(result.push_token_error);
    if !result.push_token_error.is_empty() {
        gateway.metrics.push_tokens_refused.increment(1);
    }
    result
}

fn current_lease(gateway: &Gateway) -> Result<Lease, CloseReason> {
    if gateway.drain.refuses_logins() {
        let retry_after_ms = gateway.connections.random_retry_after_ms();
        return Err(CloseReason::Redirect { reason: Reason::Draining, retry_after_ms });
    }
    let lease = *gateway.lease.borrow();
    if lease.is_held() { Ok(lease) } else { Err(claim_failed_reason(gateway, Code::Unavailable)) }
}

fn check_claim_result(
    gateway: &Gateway,
    result: &claim_response::Result,
    token: TokenGrant,
    arrived_at_ms: u64,
) -> Result<u64, CloseReason> {
    match result.status() {
        ItemStatus::Ok => Ok(result.epoch),
        ItemStatus::UnknownGateway => Err(lease_lost_reason(&gateway.connections)),
        ItemStatus::Fenced => {
            GatewayMetrics::count_refused_token(TokenRefusal::Revoked.reason());
            if result.is_other_device_revoked {
                return Err(token_refused_reason(TokenRefusal::OtherDeviceRevoked));
            }
            let is_clock_right = !gateway.alarms.names().contains(&alarm::CLOCK);
            let refusal = token.refusal_if_revoked(is_clock_right.then_some(arrived_at_ms));
            Err(token_refused_reason(refusal))
        }
        ItemStatus::Invalid => {
            let message = "the store refused this device; its user may have too many devices";
            Err(CloseReason::error(Code::Invalid, message, Duration::ZERO))
        }
        _ if result.is_overtaken => Err(overtaken_reason()),
        ItemStatus::Overloaded if result.is_memory_full => {
            Err(claim_refused_reason(gateway, Code::Overloaded, "the store's memory is full"))
        }
        ItemStatus::Overloaded => Err(claim_failed_reason(gateway, Code::Overloaded)),
        _ => Err(claim_failed_reason(gateway, Code::Unavailable)),
    }
}

fn lease_lost_reason(connections: &ConnectionTable) -> CloseReason {
    let retry_after_ms = connections.random_retry_after_ms();
    CloseReason::Redirect { reason: Reason::LeaseLost, retry_after_ms }
}

fn claim_failed_reason(gateway: &Gateway, code: Code) -> CloseReason {
    claim_refused_reason(gateway, code, "the store cannot accept the login now")
}

fn claim_refused_reason(gateway: &Gateway, code: Code, message: &'static str) -> CloseReason {
    gateway.metrics.claims_failed.increment(1);
    let spread = Duration::from_millis(gateway.connections.random_retry_after_ms());
    let retry_after = CLAIM_RETRY_AFTER + spread;
    CloseReason::error(code, message, retry_after)
}

/// Sets `hello.device` to the number in the token, or to a random one if the token has none.
/// Returns true if the number is random. The caller verifies the token afterwards.
fn assign_number(hello: &mut Hello) -> bool {
    let named = device_in_token(&hello.token);
    hello.device = named.unwrap_or_else(|| rand::random_range(NEW_DEVICE_NUMBERS));
    named.is_none()
}

/// True if the store confirms that the user has no device with the number `hello.device`.
async fn is_number_free(gateway: &Gateway, hello: &Hello) -> bool {
    let located = gateway.store.locate(hello.user.clone()).await;
    located.is_some_and(|located| !located.devices.contains(&hello.device))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_refused_because_of_a_lost_lease_return_at_different_times() {
        let connections = ConnectionTable::default();
        let reasons: Vec<_> = (0..20).map(|_| lease_lost_reason(&connections)).collect();
        assert!(reasons.iter().any(|reason| *reason != reasons[0]), "{reasons:?}");
    }
}
