//! Lets a change that another cell has sent take effect once. That cell asks several nodes for one call,
//! and the link between two cells can stall.

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use switchboard_engine::{
    CommandStatus,
    internal::{CellInfo, Command, MarkId},
};
use tokio::sync::Mutex;

use crate::{
    Group,
    cell_client::CellClient,
    cell_protocol::{CellChange, CellError, CellRequest, decode_response, encode_response},
    limits::CELL_CHANGE_WAIT_MAX,
};

/// Has `cell` decide on a change. `request_id` is 0 if the call has none.
pub(super) async fn ask_deciding_cell(
    client: &CellClient,
    cell: &CellInfo,
    change: CellChange,
    shards: u32,
    request_id: u64,
) -> Result<Bytes, CellError> {
    // A removal is permanent, and its repeats need its list of lost shards, which no mark has.
    if request_id != 0 && !matches!(change, CellChange::Remove { .. }) {
        let request = CellRequest::MarkedChange(change, shards, request_id);
        let answer = client.call(cell, &request, CELL_CHANGE_WAIT_MAX).await?;
        let context = format!("cell {} answers", cell.name);
        return decode_response(&answer).map_err(|error| error.with_context(context));
    }
    client.call(cell, &CellRequest::Change(change, shards), CELL_CHANGE_WAIT_MAX).await
}

pub(super) fn compute_mark_id(change: &CellChange, request_id: u64) -> MarkId {
    let mut call = BytesMut::new();
    change.encode(&mut call);
    call.put_u64_le(request_id);
    MarkId::of_call(&call, &Command::Tick, 0)
}

/// The lock is held from the check of a mark until that mark is left.
#[derive(Default)]
pub(super) struct MarkedChanges(Mutex<()>);

impl MarkedChanges {
    /// Runs `decision` unless another attempt has ended. Returns the answer to `MarkedChange`.
    pub(super) async fn decide_once(
        &self,
        meta: &Group,
        id: MarkId,
        decision: BoxFuture<'_, Result<Bytes, CellError>>,
    ) -> Result<Bytes, CellError> {
        let _only_attempt = self.0.lock().await;
        if let Some(status) = meta.shard().marked_status(id) {
            return Ok(encode_response(&rebuild_outcome(status)));
        }
        let outcome = decision.await;
        let status = match &outcome {
            Ok(_) => CommandStatus::Ok,
            Err(CellError::Busy(_)) => CommandStatus::Fenced,
            Err(CellError::Refused(_)) => CommandStatus::Invalid,
            Err(CellError::Unavailable(_)) => return outcome,
        };

        let proposed = meta.propose(vec![Command::Tick.answered_with(id, status)]);
        proposed.map_err(CellError::unavailable)?.await.map_err(CellError::unavailable)?;
        Ok(encode_response(&outcome))
    }
}

fn rebuild_outcome(status: CommandStatus) -> Result<Bytes, CellError> {
    match status {
        CommandStatus::Ok => Ok(Bytes::new()),
        CommandStatus::Fenced => Err(CellError::Busy("a move or a split has to end first".into())),
        _ => {
            let message = "an earlier attempt was refused: repeat the command to see why";
            Err(CellError::Refused(message.into()))
        }
    }
}
