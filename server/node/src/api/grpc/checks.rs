//! Checks of a request and its caller, on the node that was called.

use prost::Message;
use switchboard_api::{
    limits::WATCH_USERS_MAX,
    v1::{self, register_request::Kind},
    validate::{self, ValidationError},
};
use switchboard_process::{grpc::Caller, tls::CertificateRole};
use tonic::Status;

use crate::errors;

/// Turns a failed validation into INVALID_ARGUMENT.
pub(super) fn valid<T>(checked: Result<T, ValidationError>) -> Result<(), Status> {
    checked.map(drop).map_err(|fault| errors::invalid_request(&fault))
}

/// Checks the number of items and the size of a batch.
pub(super) fn check_batch(request: &dyn Message, items: usize) -> Result<(), Status> {
    valid(validate::items(items).and_then(|()| validate::request_bytes(request.encoded_len())))
}

/// Permits a restricted request only to operators. `call` describes the request in the error.
pub(super) fn check_operator_if(
    is_restricted: bool,
    caller: &Caller,
    call: &str,
) -> Result<(), Status> {
    if is_restricted { caller.check_roles(&[CertificateRole::Operator], call) } else { Ok(()) }
}

/// A registered process receives messages from other processes, so the caller's certificate must
/// permit the role that it registers for.
pub(super) fn check_registration_role(caller: &Caller, kind: Kind) -> Result<(), Status> {
    let (role, call) = match kind {
        Kind::Gateway => (CertificateRole::Gateway, "registering a gateway"),
        Kind::Chat => (CertificateRole::Chat, "registering a chat process"),
    };
    caller.check_roles(&[role, CertificateRole::Operator], call)
}

pub(super) fn check_session_watch(request: &v1::WatchRequest) -> Result<(), Status> {
    valid(validate::at_most("users", request.users.len(), WATCH_USERS_MAX))?;
    valid(request.users.iter().try_for_each(|user| validate::user(user)))?;
    if request.users.is_empty() && request.gateway_id == 0 {
        return Err(errors::invalid_request(&ValidationError::Empty { field: "users" }));
    }
    Ok(())
}

/// A gateway keeps the records of files in the namespaces `switchboard.*`. It must not reach the
/// values of applications.
pub(super) fn check_namespaces<'a>(
    caller: &Caller,
    names: impl IntoIterator<Item = Option<&'a v1::ValueRef>>,
) -> Result<(), Status> {
    let is_reserved = |name: &v1::ValueRef| name.namespace.starts_with(b"switchboard.");
    let are_reserved = names.into_iter().all(|name| name.is_some_and(is_reserved));
    check_operator_if(!are_reserved, caller, "a value outside `switchboard.`")
}

pub(super) fn check_names(names: &[v1::ValueRef]) -> Result<(), Status> {
    valid(names.iter().try_for_each(validate::value_ref))
}
