//! The processes that call a gRPC server, and the check of their roles.

use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use switchboard_api::{
    limits::WATCHES_PER_CONNECTION_MAX,
    reasons,
    rpc::{HOLD_MS_HEADER, WAITED_MS_HEADER},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status, codegen::http::HeaderMap};
use tonic_types::{ErrorDetails, StatusExt as _};
use tracing::warn;

use super::outage::ClientConnection;
use crate::{
    CertificateRole, ProcessCertificate,
    budget::ClientAccount,
    limits::LOG_THROTTLE_INTERVAL,
    log_lines::{LogThrottle, printable_line},
    unix_seconds,
};

/// Limits the log lines about refused calls.
static LOG_THROTTLE: LogThrottle = LogThrottle::new(LOG_THROTTLE_INTERVAL);

/// The last role has the best claim to a connection.
const ROLES_BY_RANK: [CertificateRole; 5] = [
    CertificateRole::Application,
    CertificateRole::Gateway,
    CertificateRole::Chat,
    CertificateRole::Operator,
    CertificateRole::Node,
];

/// The calling process, and what it has said about its call.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` for a caller in plain text, which is accepted only where all processes are trusted.
    certificate: Option<Arc<ProcessCertificate>>,
    /// `None` for a caller in this process.
    pub(super) address: Option<SocketAddr>,
    /// `None` for a caller in this process, which has no other server to go to.
    pub(super) connection: Option<Arc<ClientConnection>>,
    /// `None` for a caller in this process, and on a server without a budget.
    pub account: Option<Arc<ClientAccount>>,
    /// Shared by the calls of one connection.
    watch_slots: Arc<Semaphore>,
    pub patience: Patience,
}

/// How long a call has waited, and how long it may still wait for a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Patience {
    /// The time since the first attempt of the call.
    pub waited: Duration,
    /// `None`: as long as the server holds calls.
    pub hold_max: Option<Duration>,
}

impl Patience {
    /// The call gets one attempt.
    pub const NONE: Self = Self::up_to(Duration::ZERO);

    #[must_use]
    pub const fn up_to(hold_max: Duration) -> Self {
        Self { waited: Duration::ZERO, hold_max: Some(hold_max) }
    }

    pub(super) fn from_headers(headers: &HeaderMap) -> Result<Self, Status> {
        let waited = read_milliseconds(headers, WAITED_MS_HEADER)?.unwrap_or_default();
        Ok(Self { waited, hold_max: read_milliseconds(headers, HOLD_MS_HEADER)? })
    }
}

fn read_milliseconds(headers: &HeaderMap, name: &str) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(name) else { return Ok(None) };
    let Some(ms) = value.to_str().ok().and_then(|text| text.parse::<u32>().ok()) else {
        let message = format!("invalid `{name}` {value:?}: expected milliseconds, below 2^32");
        let details =
            ErrorDetails::with_error_info(reasons::INVALID, "switchboard", HashMap::new());
        return Err(Status::with_error_details(Code::InvalidArgument, message, details));
    };
    Ok(Some(Duration::from_millis(ms.into())))
}

impl Caller {
    pub(super) fn trusted() -> Self {
        let watch_slots = Arc::new(Semaphore::new(WATCHES_PER_CONNECTION_MAX));
        Self {
            certificate: None,
            address: None,
            connection: None,
            account: None,
            watch_slots,
            patience: Patience::default(),
        }
    }

    pub(super) fn certified(certificate: ProcessCertificate) -> Self {
        Self { certificate: Some(Arc::new(certificate)), ..Self::trusted() }
    }

    /// The caller's end of its connection. `None` for a caller in this process.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// The name in the caller's certificate.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.certificate.as_ref().map(|certificate| certificate.name.as_str())
    }

    /// A trusted caller has every role.
    #[must_use]
    pub fn has_role(&self, role: CertificateRole) -> bool {
        self.certificate.as_ref().is_none_or(|certificate| certificate.roles.contains(&role))
    }

    /// Counts a watch on the caller's connection until the result is dropped. `None` if the connection
    /// needs its other streams for calls.
    #[must_use]
    pub fn take_watch_slot(&self) -> Option<OwnedSemaphorePermit> {
        self.watch_slots.clone().try_acquire_owned().ok()
    }

    /// How long the caller's certificate stays valid, which it is during its last second too.
    pub(super) fn remaining_certificate_life(&self) -> Duration {
        let Some(certificate) = &self.certificate else { return Duration::MAX };
        let seconds = certificate.expires_at.saturating_sub(unix_seconds()).saturating_add(1);
        Duration::from_secs(seconds.try_into().unwrap_or(0))
    }

    /// Checks that the port has room for the caller's connection. `roles` may make the call.
    ///
    /// In plain text, only the call tells who calls. Operators begin with calls that applications
    /// make too, so only a call that `needs_service` is refused then.
    ///
    /// # Errors
    /// UNAVAILABLE if the port is full.
    pub(super) fn check_admission(
        &self,
        roles: &[CertificateRole],
        needs_service: bool,
    ) -> Result<(), Status> {
        let Some(connection) = &self.connection else { return Ok(()) };
        let mut by_rank = ROLES_BY_RANK.into_iter();
        let role = match &self.certificate {
            Some(certificate) => by_rank.rfind(|role| certificate.roles.contains(role)),
            None => by_rank.find(|role| roles.contains(role)),
        };
        let needs_slot = self.certificate.is_some() || needs_service;
        connection.admit_call(role.unwrap_or(CertificateRole::Application), needs_slot)
    }

    /// Lets go of the caller's connection as soon as the server is out of service.
    pub fn mark_as_client(&self) {
        if let Some(connection) = &self.connection {
            connection.mark_as_client();
        }
    }

    /// Runs `call` for a client.
    ///
    /// # Errors
    /// UNAVAILABLE if the server is out of service, or as soon as it goes out of service.
    pub async fn while_in_service<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        match &self.connection {
            Some(connection) => connection.while_in_service(call).await,
            None => call.await,
        }
    }

    /// Checks that the caller has one of `roles`. The server does this for each call. A handler does
    /// it again if a request needs a stricter check. `call` describes the request in the error.
    ///
    /// # Errors
    /// PERMISSION_DENIED, with the caller's roles and the required roles. The refusal is also logged.
    pub fn check_roles(&self, roles: &[CertificateRole], call: &str) -> Result<(), Status> {
        let Some(certificate) = &self.certificate else { return Ok(()) };
        if certificate.roles.iter().any(|role| roles.contains(role)) {
            return Ok(());
        }
        let refusal = refusal_status(call, roles, certificate);
        metrics::counter!("switchboard_grpc_calls_refused_total").increment(1);
        if LOG_THROTTLE.allows_line() {
            warn!("call refused: {}", refusal.message());
        }
        Err(refusal)
    }
}

fn refusal_status(call: &str, roles: &[CertificateRole], caller: &ProcessCertificate) -> Status {
    let join = |roles: &[CertificateRole], word| {
        roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(word)
    };
    let needed = join(roles, " or ");
    let role = match join(&caller.roles, " and ") {
        found if found.is_empty() => "no role".to_owned(),
        found => format!("the role {found}"),
    };
    let name = printable_line(&caller.name);
    let message =
        format!("{call} needs the role {needed}, but the certificate of `{name}` has {role}");
    let reason = if roles == [CertificateRole::Operator] {
        reasons::OPERATORS_ONLY
    } else {
        reasons::ROLE_NOT_PERMITTED
    };
    let details = ErrorDetails::with_error_info(reason, "switchboard", HashMap::new());
    Status::with_error_details(Code::PermissionDenied, message, details)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_role_of_the_caller_and_the_one_that_is_needed() {
        let certificate = ProcessCertificate {
            name: "chat-1".to_owned(),
            roles: vec![CertificateRole::Chat],
            valid_from: 0,
            expires_at: 0,
        };
        let caller = Caller::certified(certificate);
        let check = |role| caller.check_roles(&[role], "registering");
        check(CertificateRole::Chat).unwrap();
        let refusal = check(CertificateRole::Gateway).unwrap_err();
        let expected =
            "registering needs the role gateway, but the certificate of `chat-1` has the role chat";
        assert_eq!((refusal.code(), refusal.message()), (Code::PermissionDenied, expected));
    }
}
