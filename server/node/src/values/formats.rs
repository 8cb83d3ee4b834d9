//! Refuses what the active format does not have yet.

use switchboard_engine::{
    Command, FORMAT_BATCHES, FORMAT_FIELDS, FORMAT_VALUES, ValueCondition, ValueOperation,
    WriteValue, limits::SHORT_VALUE_BYTES_MAX,
};

use super::{
    Values,
    error::{ValueCallError, ValueResult},
    view::ShardScan,
};
use crate::errors;

pub(super) fn needs_fields_format(write: &WriteValue) -> bool {
    let has_new_operation = match &write.operation {
        ValueOperation::Put(data) => data.len() > SHORT_VALUE_BYTES_MAX,
        ValueOperation::Fields(..) | ValueOperation::Flush | ValueOperation::DeleteRenamed => true,
        _ => false,
    };
    has_new_operation || write.condition == ValueCondition::ExpiresThen
}

impl Values {
    fn check_format(&self, needed: u32, call: &str) -> ValueResult<()> {
        if self.replicas.active_format() >= needed {
            Ok(())
        } else if self.replicas.shard_count().is_none() {
            Err(errors::not_initialized().into())
        } else {
            Err(errors::format_too_old(call, needed).into())
        }
    }

    pub(super) fn check_format_supports_values(&self) -> ValueResult<()> {
        self.check_format(FORMAT_VALUES, "using values")
    }

    pub(super) fn check_format_supports_batches(&self) -> ValueResult<()> {
        self.check_format(FORMAT_BATCHES, "a batch or a transaction")
    }

    /// The check of the node that proposes `command`.
    pub(super) fn check_format_supports(&self, command: &Command) -> ValueResult<()> {
        let Command::WriteValue(write) = command else {
            return self.check_format_supports_batches();
        };
        if needs_fields_format(write) && self.replicas.active_format() < FORMAT_FIELDS {
            return Err(ValueCallError::Invalid);
        }
        Ok(())
    }

    /// Also asks the other cells that `writes` go to, once. A node of release 0.3.0 would take an
    /// operation that it does not know for a put.
    pub async fn check_format_supports_fields(&self, writes: &[WriteValue]) -> ValueResult<()> {
        let call = "a hash, a set, a flush, a new name or a value above 512 KiB";
        self.check_format(FORMAT_FIELDS, call)?;
        if !self.replicas.is_cell() {
            return Ok(());
        }
        for write in writes {
            let shard = self.shard_of(self.replicas.route_value(&write.key));
            let Some(cell) = self.replicas.other_cell_of(shard) else { continue };
            if self.cells_with_fields.lock().contains(&cell) {
                continue;
            }
            let page = self.scan_shard(ShardScan::new(shard, write.key.clone())).await?;
            if page.format < FORMAT_FIELDS {
                let call = format!("in another cell, {call}");
                return Err(errors::format_too_old(&call, FORMAT_FIELDS).into());
            }
            self.cells_with_fields.lock().insert(cell);
        }
        Ok(())
    }
}
