//! Replaces the login token of a connection. A connection ends when its token expires.
//!
//! A revoked token must not extend a connection. The store knows the revocations, but is not asked
//! about renewals. Instead, a new token must not be older than the token that it replaces. This is
//! enough, because the store has checked the first token at the claim, and ends the session if the
//! login is revoked later. The revocation of another device leaves the connection open, and its renewals
//! too.

use switchboard_api::{
    device::v1::{Error, Hello, Renewed, ServerFrame, error::Code, server_frame::Frame},
    v1::DeviceRef,
};
use switchboard_process::tasks::spawn;

use super::ConnectionTask;
use crate::{
    clock::now,
    metrics::GatewayMetrics,
    tokens::{TokenGrant, TokenRefusal},
    user_limits::Demand,
};

impl ConnectionTask {
    /// Checks a new token in a background task. Only one renewal runs at a time, and each counts
    /// against the device's send rate limit.
    pub(super) fn renew_token(&mut self, token: String) {
        let device = self.handle().user_and_device();
        let pause = self.gateway().user_limits.admit(device, &Demand::default(), now());
        if self.is_renewing_token || pause.is_some() {
            let retry_after_ms = pause.map_or(1_000, |pause| pause.as_millis() as u64 + 1);
            let message = "too many renewals: wait for the answer to the last one".to_owned();
            let code = Code::RateLimited.into();
            let error = Error { code, message, retry_after_ms, ..Error::default() };
            return self.answer_renewal(Some(error));
        }
        self.is_renewing_token = true;
        let gateway = self.gateway().clone();
        let handle = self.handle().clone();
        spawn(async move {
            let DeviceRef { user, device } = handle.device_ref();
            let hello = Hello { user, device, token, ..Hello::default() };
            handle.complete_token_check(gateway.tokens.check(&hello).await);
        });
    }

    pub(super) fn complete_renewal(&mut self, checked: Result<TokenGrant, TokenRefusal>) {
        self.is_renewing_token = false;
        let checked = checked.and_then(|grant| {
            if grant.issued_at_ms >= self.registration.token_issued_at_ms {
                return Ok(grant);
            }
            GatewayMetrics::count_refused_token(TokenRefusal::Outdated.reason());
            Err(TokenRefusal::Outdated)
        });
        match checked {
            Ok(grant) => {
                self.registration.set_token(grant);
                self.answer_renewal(None);
            }
            Err(refusal) => self.answer_renewal(Some(Error {
                code: refusal.code().into(),
                message: refusal.to_string(),
                retry_after_ms: refusal.retry_after().as_millis() as u64,
                ..Error::default()
            })),
        }
    }

    fn answer_renewal(&mut self, error: Option<Error>) {
        if let Some(error) = &error {
            GatewayMetrics::count_refusal(error.code().as_str_name());
        }
        let token_expires_at_ms = u64::from(self.handle().token_expires_at_s()) * 1_000;
        let renewed = Frame::Renewed(Renewed { token_expires_at_ms, error });
        // If queueing fails, the connection has ended, which the task's main loop detects.
        let _ = self.io.socket.queue(&ServerFrame { frame: Some(renewed) });
    }
}
