//! Writes that take effect together, and at most once.

use switchboard_api::v1::{self, ItemStatus, ValueWrite, write_batches_request::Batch};
use switchboard_engine::{Command, ValueBatch};
use tonic::Status;

use super::{
    Values,
    memory::ShardMemoryLimit,
    write::{WriteResult, build_write},
};

impl Values {
    /// Has the leader of their shard make all `writes` or none. They must have one routing key.
    pub(crate) async fn write_batch(&self, writes: Vec<ValueWrite>) -> Result<WriteResult, Status> {
        self.check_format_supports_batches()?;
        let request = v1::WriteBatchesRequest { batches: vec![Batch { writes }] };
        let answer_here = |request| self.write_batches_locally(request);
        Ok(self.write_once(request, find_first_write, answer_here).await?.pop().unwrap_or_default())
    }

    pub(crate) async fn write_batches_locally(
        &self,
        request: v1::WriteBatchesRequest,
    ) -> Result<v1::WriteValuesResponse, Status> {
        // The caller may be in a cell with a newer format.
        self.check_format_supports_batches()?;
        let limit = self.shard_memory_limit();
        let build = |batch| build_command(batch, limit);
        Ok(self.propose_writes(request.batches.into_iter().map(build)).await)
    }
}

fn find_first_write(request: &mut v1::WriteBatchesRequest) -> &mut [ValueWrite] {
    let first = request.batches.first_mut().and_then(|batch| batch.writes.first_mut());
    first.map(std::slice::from_mut).unwrap_or_default()
}

fn build_command(batch: Batch, limit: ShardMemoryLimit) -> Result<Command, ItemStatus> {
    if batch.writes.windows(2).any(|pair| pair[0].routing_key() != pair[1].routing_key()) {
        return Err(ItemStatus::Invalid);
    }
    let writes = batch.writes.into_iter().map(|write| build_write(write, limit));
    let mut command = ValueBatch::new(writes.collect::<Result<_, _>>()?);
    command.request = command.writes.first_mut().ok_or(ItemStatus::Invalid)?.request.take();
    Ok(Command::WriteBatch(command))
}
