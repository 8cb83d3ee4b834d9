//! Checks of a request and its caller, on the node that was called.

use prost::Message;
use switchboard_api::{
    DEADLINE_NAMESPACE, v1,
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

/// Gateways keep the records of files in the namespaces `switchboard.*`, and applications have all
/// others. Neither may reach the values of the other.
pub(super) fn may_use_namespace(caller: &Caller, namespace: &[u8]) -> bool {
    let owner = if is_reserved(namespace) {
        CertificateRole::Gateway
    } else {
        CertificateRole::Application
    };
    caller.has_role(owner) || caller.has_role(CertificateRole::Operator)
}

fn is_reserved(namespace: &[u8]) -> bool {
    namespace.starts_with(b"switchboard.")
}

pub(super) fn check_namespace(caller: &Caller, namespace: &[u8]) -> Result<(), Status> {
    let call = if is_reserved(namespace) {
        "a value in `switchboard.`"
    } else {
        "a value outside `switchboard.`"
    };
    check_operator_if(!may_use_namespace(caller, namespace), caller, call)
}

/// Notices need the role of their values. Those of deadlines need the role that stores messages.
pub(super) fn check_notices(caller: &Caller, namespace: &[u8]) -> Result<(), Status> {
    if namespace == DEADLINE_NAMESPACE {
        let roles = [CertificateRole::Chat, CertificateRole::Operator];
        return caller.check_roles(&roles, "the deadline of a message");
    }
    let roles = [CertificateRole::Application, CertificateRole::Operator];
    caller.check_roles(&roles, "an expired value")?;
    check_namespace(caller, namespace)
}

pub(super) fn check_namespaces<'a>(
    caller: &Caller,
    names: impl IntoIterator<Item = Option<&'a v1::ValueRef>>,
) -> Result<(), Status> {
    let mut namespaces = names.into_iter().map(|name| name.map_or(&[][..], |name| &name.namespace));
    namespaces.try_for_each(|namespace| check_namespace(caller, namespace))
}

/// A node watches any values for its own callers.
pub(super) fn check_watch(caller: &Caller, request: &v1::WatchValuesRequest) -> Result<(), Status> {
    if caller.has_role(CertificateRole::Node) {
        return Ok(());
    }
    check_operator_if(request.all_removals, caller, "a watch of all namespaces")?;
    check_namespaces(caller, [request.prefix.as_ref()])
}

pub(super) fn check_names(names: &[v1::ValueRef]) -> Result<(), Status> {
    valid(names.iter().try_for_each(validate::value_ref))
}
