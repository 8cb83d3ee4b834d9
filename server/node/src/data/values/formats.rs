//! Refuses what the active format does not have yet.

use switchboard_api::v1::{
    self, ValueKind, ValueWrite,
    value_write::{Condition, Operation},
};
use switchboard_engine::{
    FORMAT_BATCHES, FORMAT_FIELDS, FORMAT_VALUES, limits::SHORT_VALUE_BYTES_MAX,
};
use switchboard_raft::shard_of;
use tonic::Status;

use super::Values;
use crate::errors;

pub(super) fn needs_fields_format(write: &ValueWrite) -> bool {
    write.operation() > Operation::DeleteAll
        || write.kind() != ValueKind::String
        || write.condition() == Condition::ExpiresThen
        || write.data.len() > SHORT_VALUE_BYTES_MAX
}

impl Values {
    pub(super) fn check_format_supports_values(&self) -> Result<(), Status> {
        match self.replicas.active_format() {
            FORMAT_VALUES.. => Ok(()),
            _ if self.replicas.shard_count().is_none() => Err(errors::not_initialized()),
            _ => Err(errors::format_too_old("using values", FORMAT_VALUES)),
        }
    }

    pub(crate) fn check_format_supports_batches(&self) -> Result<(), Status> {
        self.check_format_supports_values()?;
        match self.replicas.active_format() {
            FORMAT_BATCHES.. => Ok(()),
            _ => Err(errors::format_too_old("a batch or a transaction", FORMAT_BATCHES)),
        }
    }

    pub(super) fn has_fields_format(&self) -> bool {
        self.replicas.active_format() >= FORMAT_FIELDS
    }

    /// Also asks the other cells that `writes` go to, once. A node of release 0.3.0 would take an
    /// operation that it does not know for a put.
    pub(crate) async fn check_format_supports_fields(
        &self,
        writes: &[ValueWrite],
    ) -> Result<(), Status> {
        let what = "a hash, a set, a flush, a new name or a value above 512 KiB";
        self.check_format_supports_values()?;
        if !self.has_fields_format() {
            return Err(errors::format_too_old(what, FORMAT_FIELDS));
        }
        for write in writes.iter().take_while(|_| self.replicas.is_cell()) {
            let shard = shard_of(write.routing_key(), self.replicas.shard_count().unwrap_or(1));
            let cell = self.replicas.other_cell_of(shard);
            if let Some(cell) = cell.filter(|cell| !self.cells_with_fields.lock().contains(cell)) {
                let request = v1::ScanShardRequest { shard, ..Default::default() };
                if self.scan_shard(request).await?.format < FORMAT_FIELDS {
                    return Err(errors::format_too_old(
                        &format!("in another cell, {what}"),
                        FORMAT_FIELDS,
                    ));
                }
                self.cells_with_fields.lock().insert(cell);
            }
        }
        Ok(())
    }
}
