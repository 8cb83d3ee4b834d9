//! Checks of a request and its caller, on the node that was called.

use prost::Message;
use switchboard_api::{
    v1,
    validate::{self, ValidationError},
};
use switchboard_service::{CertificateRole, grpc::Caller};
use tonic::Status;

use crate::errors;

/// Turns a failed validation into INVALID_ARGUMENT.
pub fn valid<T>(checked: Result<T, ValidationError>) -> Result<(), Status> {
    checked.map(drop).map_err(|fault| errors::invalid_request(&fault))
}

/// Checks the number of items and the size of a batch.
pub fn check_batch(request: &dyn Message, items: usize) -> Result<(), Status> {
    valid(validate::items(items).and_then(|()| validate::request_bytes(request.encoded_len())))
}

/// Permits a restricted request only to operators. `call` describes the request in the error.
pub fn check_operator_if(is_restricted: bool, caller: &Caller, call: &str) -> Result<(), Status> {
    if is_restricted { caller.check_roles(&[CertificateRole::Operator], call) } else { Ok(()) }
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
