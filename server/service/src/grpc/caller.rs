//! The processes that call a gRPC server, and the check of their roles.

use std::{collections::HashMap, sync::Arc};

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use tracing::warn;

use crate::{
    CertificateRole, ProcessCertificate,
    limits::LOG_THROTTLE_INTERVAL,
    log_lines::{LogThrottle, printable},
};

/// Limits the log lines about refused calls.
static LOG_THROTTLE: LogThrottle = LogThrottle::new(LOG_THROTTLE_INTERVAL);

/// The identity of the calling process.
#[derive(Clone, Debug)]
pub enum Caller {
    /// Connected in plain text, which is accepted only where all processes are trusted.
    Trusted,
    /// Connected with a certificate of a trusted authority.
    Certified(Arc<ProcessCertificate>),
}

impl Caller {
    /// A trusted caller has every role.
    #[must_use]
    pub fn has_role(&self, role: CertificateRole) -> bool {
        match self {
            Self::Trusted => true,
            Self::Certified(certificate) => certificate.roles.contains(&role),
        }
    }

    /// Checks that the caller has one of `roles`. The server does this for each call. A handler does
    /// it again if a request needs a stricter check. `call` describes the request in the error.
    ///
    /// # Errors
    /// PERMISSION_DENIED, with the caller's roles and the required roles. The refusal is also logged.
    pub fn check_roles(&self, roles: &[CertificateRole], call: &str) -> Result<(), Status> {
        let Self::Certified(certificate) = self else { return Ok(()) };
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
    let name = printable(&caller.name);
    let message =
        format!("{call} needs the role {needed}, but the certificate of `{name}` has {role}");
    let reason =
        if roles == [CertificateRole::Operator] { "OPERATORS_ONLY" } else { "ROLE_NOT_PERMITTED" };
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
        let caller = Caller::Certified(Arc::new(certificate));
        let check = |role| caller.check_roles(&[role], "registering");
        check(CertificateRole::Chat).unwrap();
        let refusal = check(CertificateRole::Gateway).unwrap_err();
        let expected =
            "registering needs the role gateway, but the certificate of `chat-1` has the role chat";
        assert_eq!((refusal.code(), refusal.message()), (Code::PermissionDenied, expected));
    }
}
