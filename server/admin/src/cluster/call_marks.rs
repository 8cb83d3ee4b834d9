//! Keeps the late attempts of an operator's call from running after the call was answered.
//!
//! Such a call has several steps, so its mark cannot be part of one command. The mark follows the last
//! step, and the answer follows the mark. If the leader dies in between, a repeat takes the steps
//! again. Each of them changes nothing where it was taken before.

use prost::Message;
use switchboard_engine::{
    CommandStatus,
    internal::{Command, MarkId},
};
use switchboard_node::propose;
use switchboard_raft::Group;
use tonic::{Code, Status};

use crate::errors;

/// The mark of a request with this `request_id`. `None` without an id.
pub(crate) fn compute_mark_id(request_id: u64, request: &impl Message) -> Option<MarkId> {
    if request_id == 0 {
        return None;
    }
    Some(MarkId::of_call(&request.encode_to_vec(), &Command::Tick, 0))
}

/// Runs `call` unless another attempt has ended, and marks its outcome. Returns `None` if that attempt
/// has succeeded.
///
/// The caller has confirmed that this node leads `group`, and runs one attempt at a time.
pub(crate) async fn run_once<T>(
    group: &Group,
    id: Option<MarkId>,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<Option<T>, Status> {
    let Some(id) = id else { return call.await.map(Some) };
    match group.shard().marked_status(id) {
        Some(CommandStatus::Ok) => return Ok(None),
        Some(_) => return Err(errors::refused_before()),
        None => {}
    }
    let outcome = call.await;
    let status = match &outcome {
        Ok(_) => CommandStatus::Ok,
        Err(error) if is_final(error) => CommandStatus::Invalid,
        Err(_) => return outcome.map(Some),
    };
    leave_mark(group, id, status).await?;
    outcome.map(Some)
}

pub(crate) async fn leave_mark(
    group: &Group,
    id: MarkId,
    status: CommandStatus,
) -> Result<(), Status> {
    let marked = propose(group, Command::Tick.answered_with(id, status)).await;
    marked.map(drop).map_err(|_| errors::outcome_not_recorded())
}

/// True if the caller does not repeat its call after this error.
fn is_final(error: &Status) -> bool {
    use Code::{AlreadyExists, FailedPrecondition, InvalidArgument, NotFound};
    matches!(error.code(), AlreadyExists | FailedPrecondition | InvalidArgument | NotFound)
}
