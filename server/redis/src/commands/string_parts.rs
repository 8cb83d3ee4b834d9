//! The commands for parts of a string. Those that write log the whole string.

use bytes::Bytes;
use switchboard_engine::{Expiry, ValueKind};
use switchboard_node::DataSelection;

use crate::{
    RespError, RespReply,
    execution::plan::{CommandPlan, RespStep},
    replies::parse_number,
    results::{RespResult, check_value_len, expect_kind},
    writes::build_put,
};

pub(super) fn length(plan: &mut CommandPlan, key: &Bytes) -> RespResult<()> {
    plan.inspect(key, |value| {
        Ok(RespReply::Integer(
            expect_kind(value, ValueKind::String)?.map_or(0, |it| it.size.into()),
        ))
    })
}

pub(super) fn append(plan: &mut CommandPlan, key: &Bytes, end: &Bytes) -> RespResult<()> {
    let end = end.clone();
    plan.update(key, move |draft, key| {
        let data = [&draft.string()?.unwrap_or_default()[..], &end].concat();
        let len = RespReply::Integer(data.len() as i64);
        draft.write(&build_put(key, data.into(), Expiry::Keep)).map(|_| len)
    })
}

pub(super) fn get_range(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    let (first, last) = (parse_number(&arguments[1])?, parse_number(&arguments[2])?);
    let key = plan.key(&arguments[0])?;
    let reply = move |value| {
        let data = expect_kind(value, ValueKind::String)?.map(|it| it.data).unwrap_or_default();
        // A negative place counts from the end.
        let find = |at: i64| (if at < 0 { at + data.len() as i64 } else { at }).max(0) as usize;
        let range = find(first)..find(last).saturating_add(1).min(data.len());
        let is_empty = range.is_empty() || (first < 0 && last < first);
        Ok(RespReply::text(if is_empty { Bytes::new() } else { data.slice(range) }))
    };
    plan.push(RespStep::Read(key, DataSelection::All, Box::new(reply)))
}

pub(super) fn set_range(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    let start = usize::try_from(parse_number(&arguments[1])?)
        .map_err(|_| RespError::new("ERR offset is out of range"))?;
    let part = arguments[2].clone();
    plan.update(&arguments[0], move |draft, key| {
        let mut data = draft.string()?.unwrap_or_default().to_vec();
        let len = if part.is_empty() { data.len() } else { data.len().max(start + part.len()) };
        check_value_len(len)?;
        if !part.is_empty() {
            data.resize(len, 0);
            data[start..][..part.len()].copy_from_slice(&part);
            draft.write(&build_put(key, data.into(), Expiry::Keep))?;
        }
        Ok(RespReply::Integer(len as i64))
    })
}
