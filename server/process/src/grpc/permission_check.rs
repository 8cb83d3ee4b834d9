//! Refuses calls that the role of the caller may not make.

use std::{
    collections::HashMap,
    convert::Infallible,
    future::{Ready, ready},
};

use futures::future::Either;
use tonic::{
    Code, Request, Status,
    body::Body,
    codegen::{Context, Poll, Service, http},
    service::Routes,
};
use tonic_types::{ErrorDetails, StatusExt as _};
use tracing::warn;

use super::{Caller, permissions::permitted_roles};
use crate::{
    limits::LOG_THROTTLE_INTERVAL,
    telemetry::{LogThrottle, printable},
    tls::{CertificateRole, ProcessCertificate},
};

/// Limits the log lines about refused calls.
static LOG_THROTTLE: LogThrottle = LogThrottle::new(LOG_THROTTLE_INTERVAL);

/// Checks that the caller of a request has one of these roles. Use this when a particular request
/// needs a stricter check than its rpc as a whole. `call` describes the request in the error.
///
/// # Errors
/// PERMISSION_DENIED, with the caller's roles and the required roles. The refusal is also logged.
pub fn check_roles<T>(
    request: &Request<T>,
    roles: &[CertificateRole],
    call: &str,
) -> Result<(), Status> {
    check_caller(request.extensions().get(), roles, call)
}

fn check_caller(
    caller: Option<&Caller>,
    roles: &[CertificateRole],
    call: &str,
) -> Result<(), Status> {
    match caller {
        Some(Caller::Trusted) => Ok(()),
        Some(Caller::Certified(caller)) => {
            if caller.roles.iter().any(|role| roles.contains(role)) {
                return Ok(());
            }
            let refusal = refusal_status(call, roles, caller);
            metrics::counter!("switchboard_grpc_calls_refused_total").increment(1);
            if LOG_THROTTLE.allows_line() {
                warn!("call refused: {}", refusal.message());
            }
            Err(refusal)
        }
        None => Err(Status::internal("the caller is unknown")),
    }
}

/// Wraps the services of a server, and forwards a call only if the caller has one of its
/// [`permitted_roles`].
#[derive(Clone, Debug)]
pub(super) struct PermissionCheck {
    routes: Routes,
}

impl PermissionCheck {
    pub(super) fn new(routes: Routes) -> Self {
        Self { routes: routes.prepare() }
    }

    fn check(request: &http::Request<Body>) -> Result<(), Status> {
        let path = request.uri().path();
        let Some(roles) = permitted_roles(path) else {
            return Err(Status::unimplemented("this server has no such method"));
        };
        check_caller(request.extensions().get(), roles, path.trim_start_matches('/'))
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

impl Service<http::Request<Body>> for PermissionCheck {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Either<
        <Routes as Service<http::Request<Body>>>::Future,
        Ready<Result<Self::Response, Infallible>>,
    >;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.routes, context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match Self::check(&request) {
            Ok(()) => Either::Left(self.routes.call(request)),
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_refusal_names_the_role_of_the_caller_and_the_one_that_is_needed() {
        let certificate = ProcessCertificate {
            name: "chat-1".to_owned(),
            roles: vec![CertificateRole::Chat],
            valid_from: 0,
            expires_at: 0,
        };
        let mut request = Request::new(());
        request.extensions_mut().insert(Caller::Certified(Arc::new(certificate)));
        let check = |role| check_roles(&request, &[role], "registering");
        check(CertificateRole::Chat).unwrap();
        let refusal = check(CertificateRole::Gateway).unwrap_err();
        let expected =
            "registering needs the role gateway, but the certificate of `chat-1` has the role chat";
        assert_eq!((refusal.code(), refusal.message()), (Code::PermissionDenied, expected));
    }
}
