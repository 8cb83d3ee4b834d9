//! Refuses the calls that the active format does not have yet.

use switchboard_engine::{
    Command, FormatFeature, ValueCondition, ValueKind, ValueOperation, WriteValue,
    limits::{SHORT_KEY_BYTES_MAX, SHORT_VALUE_BYTES_MAX},
};

use super::{
    NodeValues,
    error::{ValueCallError, ValueResult},
    view::{ShardScan, key_in_scope},
};
use crate::errors;

/// The format that a write needs beyond that of values, and what it is needed for.
pub(super) fn find_needed_feature(write: &WriteValue) -> Option<(FormatFeature, &'static str)> {
    if write.key.key().len() > SHORT_KEY_BYTES_MAX {
        return Some((FormatFeature::LongKeys, "a key above 1 KiB"));
    }
    let has_new_operation = match &write.operation {
        ValueOperation::Fields(ValueKind::SortedSet, ..) | ValueOperation::RemoveRanks(_) => {
            return Some((FormatFeature::SortedSets, "a sorted set"));
        }
        ValueOperation::Put(data) => data.len() > SHORT_VALUE_BYTES_MAX,
        ValueOperation::Fields(..) | ValueOperation::Flush | ValueOperation::DeleteRenamed => true,
        _ => false,
    };
    (has_new_operation || write.condition == ValueCondition::ExpiresThen).then_some((
        FormatFeature::Fields,
        "a hash, a set, a flush, a new name or a value above 512 KiB",
    ))
}

impl NodeValues {
    fn check_format(&self, needed: FormatFeature, call: &str) -> ValueResult<()> {
        Ok(self.replicas.require(needed, call)?)
    }

    pub fn check_format_supports_values(&self) -> ValueResult<()> {
        self.check_format(FormatFeature::Values, "using values")
    }

    pub(super) fn check_format_supports_batches(&self) -> ValueResult<()> {
        self.check_format(FormatFeature::Batches, "a batch or a transaction")
    }

    /// The check of the node that proposes `command`.
    pub(super) fn check_format_supports(&self, command: &Command) -> ValueResult<()> {
        if !matches!(command, Command::WriteValue(_)) {
            self.check_format_supports_batches()?;
        }
        let mut needed = command.value_writes().iter().filter_map(find_needed_feature);
        if needed.any(|(feature, _)| !self.replicas.supports(feature)) {
            return Err(ValueCallError::Invalid);
        }
        Ok(())
    }

    /// Also asks the other cells that `writes` go to, until they have the format.
    pub async fn check_format_supports_writes(&self, writes: &[WriteValue]) -> ValueResult<()> {
        for write in writes {
            let Some((needed, call)) = find_needed_feature(write) else { continue };
            self.check_format(needed, call)?;
            if !self.replicas.is_cell() {
                continue;
            }
            let shard = self.shard_of(self.replicas.route_value(&write.key));
            let Some(cell) = self.replicas.other_cell_of(shard) else { continue };
            if self.cell_formats.lock().get(&cell).is_some_and(|format| needed.is_in(*format)) {
                continue;
            }
            let page =
                self.scan_shard(ShardScan::new(shard, key_in_scope(&write.key, &[])?)).await?;
            if !needed.is_in(page.format) {
                let call = format!("in another cell, {call}");
                return Err(errors::format_too_old(&call, needed).into());
            }
            self.cell_formats.lock().insert(cell, page.format);
        }
        Ok(())
    }
}
