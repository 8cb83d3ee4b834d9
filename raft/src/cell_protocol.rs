//! Requests between the nodes of different cells. `docs/file-format.md` has their byte tables.

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::internal::codec::{
    ByteReader, put_bytes_with_u16_len, put_count, put_strings,
};
use switchboard_engine::{
    DecodeError, GroupId,
    internal::{CellGateways, CellMap},
};

const VERSION: u8 = 1;
const TEXT_BYTES_MAX: usize = u16::MAX as usize;

/// Why a request about cells has failed. The text is for operators.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CellError {
    /// A node or a leader is missing. The request may have had its effect, and is safe to repeat.
    #[error("{0}")]
    Unavailable(String),
    /// A move or a split has to end first.
    #[error("{0}")]
    Busy(String),
    /// Repeating the request does not help.
    #[error("{0}")]
    Refused(String),
}

impl CellError {
    pub(crate) fn unavailable(cause: impl std::fmt::Display) -> Self {
        Self::Unavailable(cause.to_string())
    }

    /// Puts `context` before the text, such as the cluster that the text comes from.
    pub(crate) fn with_context(self, context: impl std::fmt::Display) -> Self {
        match self {
            Self::Unavailable(text) => Self::Unavailable(format!("{context}: {text}")),
            Self::Busy(text) => Self::Busy(format!("{context}: {text}")),
            Self::Refused(text) => Self::Refused(format!("{context}: {text}")),
        }
    }
}

impl From<DecodeError> for CellError {
    fn from(error: DecodeError) -> Self {
        Self::Refused(format!("invalid message from another cell: {error}"))
    }
}

/// What an operator asks for. Cells are given by name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum CellChange {
    /// Makes this cluster the first cell.
    Init { name: String, device_urls: Vec<String> },
    /// Adds the empty cluster that has a node at `address`.
    Add { name: String, device_urls: Vec<String>, address: String },
    /// Changes where devices reach a cell.
    Set { name: String, device_urls: Vec<String> },
    /// Begins to hand a shard over.
    BeginMove { shard: u32, to: String },
    /// Undoes a move that is not decided.
    AbortMove { shard: u32 },
    /// Lets this cluster serve as the cell, after a restore or an outage; with `force`, although other
    /// cells do not answer. `address` is empty, or has nodes of other cells, separated by commas.
    Resume { name: String, address: String, force: bool },
    /// Takes empty cells out; with `force` also lost ones, whose shards start empty.
    Remove { names: Vec<String>, force: bool },
}

/// What the leader of a cell's meta group tells others.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CellReport {
    /// The sender's copy.
    pub map: CellMap,
    /// Why nodes make no copy of the arriving shard.
    pub failures: Vec<String>,
    /// True while the sender [waits for the other cells](crate::Node::is_waiting_for_cells).
    pub is_waiting: bool,
    /// True if the sender's format has removed cells. Like `is_waiting`, it is only in answers.
    pub(crate) knows_removal: bool,
    pub(crate) arrival: ArrivalStage,
    pub(crate) gateways: CellGateways,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ArrivalStage {
    /// No majority works on it, or the nodes were not asked.
    #[default]
    Stalled,
    Copying,
    Ready,
    TakenOver,
    /// The move is decided, and a majority has not got the seal. So the successor has never served.
    Unsealed,
}

#[derive(Clone, Debug)]
pub(crate) enum CellRequest {
    /// For the leader of the meta group, which answers with its own report.
    Report(Option<Box<CellReport>>),
    /// For the leader of the meta group. Has the number of shards that the operator's node counts.
    Change(CellChange, u32),
    /// Like `Change`, but takes effect once for each id of a call. A refusal is the body of the answer,
    /// as an encoded response. So a plain refusal comes from a node that does not know this request.
    MarkedChange(CellChange, u32, u64),
    /// For the leader of the meta group, which answers with the cluster's id if it can become a cell.
    CheckEmpty,
    /// The answer has two flags: the node has a replica of a shard, and it has data.
    Inventory,
    /// For a node with the predecessor of this group.
    Copy(GroupId, CopyPart),
    /// For the leader of the meta group of the cluster with this id, which removes its own cell if
    /// that is empty.
    Leave([u8; 16]),
    /// Succeeds if the node belongs to the cluster with this id, and may serve.
    CheckConfirmed([u8; 16]),
    /// Makes a node of the cluster with this id create empty replicas of these groups.
    CreateReplicas([u8; 16], Vec<GroupId>),
    /// Has the id of the receiver's cluster, a generation, and the groups that must reach it. The
    /// answer lists the groups whose generation may still be lower.
    RaiseGeneration([u8; 16], u8, Vec<GroupId>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CopyPart {
    /// From this offset. The answer has the snapshot's last index, its size, and bytes.
    Snapshot(u64),
    /// The answer has an index and the state hash there.
    Hash,
    /// After this index. The answer has the last applied index, and entries.
    Entries(u64),
    /// The answer has the current log time. Only for a shard in format 6 or later.
    Time,
}

impl CellReport {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.map.encode(out);
        put_strings(out, &self.failures);
        out.put_u8(self.arrival as u8);
        self.gateways.encode(out);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        use ArrivalStage::{Copying, Ready, Stalled, TakenOver, Unsealed};
        Ok(Self {
            map: CellMap::decode(reader)?,
            failures: reader.strings("failure", TEXT_BYTES_MAX)?,
            arrival: *[Stalled, Copying, Ready, TakenOver, Unsealed]
                .get(usize::from(reader.u8()?))
                .unwrap_or(&Stalled),
            gateways: CellGateways::decode(reader)?,
            ..Self::default()
        })
    }

    /// From format 6 on, an answer ends with a flag. Release 0.3.0 does not read that far.
    pub(crate) fn to_answer(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.encode(&mut out);
        if self.knows_removal {
            out.put_u8(self.is_waiting.into());
        }
        out.freeze()
    }

    pub(crate) fn from_answer(answer: Bytes) -> Result<Self, DecodeError> {
        let reader = &mut ByteReader::new(answer);
        let mut report = Self::decode(reader)?;
        report.knows_removal = reader.remaining() > 0;
        report.is_waiting = report.knows_removal && reader.bool("waiting flag")?;
        Ok(report)
    }
}

impl CellChange {
    /// Every change has the same fields on the wire: kind, number, name, address and texts.
    pub(crate) fn fields(&self) -> (u8, u32, &str, &str, &[String]) {
        match self {
            Self::Init { name, device_urls } => (1, 0, name, "", device_urls),
            Self::Add { name, device_urls, address } => (2, 0, name, address, device_urls),
            Self::Set { name, device_urls } => (3, 0, name, "", device_urls),
            Self::BeginMove { shard, to } => (4, *shard, to, "", &[]),
            Self::AbortMove { shard } => (5, *shard, "", "", &[]),
            Self::Resume { name, address, force } => (6, (*force).into(), name, address, &[]),
            Self::Remove { names, force } => (7, (*force).into(), "", "", names),
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let (kind, number, name, address, urls) = self.fields();
        out.put_u8(kind);
        out.put_u32_le(number);
        put_bytes_with_u16_len(out, name.as_bytes());
        put_bytes_with_u16_len(out, address.as_bytes());
        put_strings(out, urls);
    }

    fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let at = reader.offset();
        let kind = reader.u8()?;
        let number = reader.u32()?;
        let name = reader.string("name", TEXT_BYTES_MAX)?;
        let address = reader.string("address", TEXT_BYTES_MAX)?;
        let device_urls = reader.strings("URL", TEXT_BYTES_MAX)?;
        Ok(match kind {
            1 => Self::Init { name, device_urls },
            2 => Self::Add { name, device_urls, address },
            3 => Self::Set { name, device_urls },
            4 => Self::BeginMove { shard: number, to: name },
            5 => Self::AbortMove { shard: number },
            6 => Self::Resume { name, address, force: number != 0 },
            7 => Self::Remove { names: device_urls, force: number != 0 },
            tag => return Err(DecodeError::Tag { what: "change of cells", tag, at }),
        })
    }
}

impl CellRequest {
    /// Whether only the leader of the meta group answers the request.
    pub(crate) fn is_for_leader(&self) -> bool {
        matches!(
            self,
            Self::Report(_)
                | Self::Change(..)
                | Self::MarkedChange(..)
                | Self::CheckEmpty
                | Self::Leave(_)
        )
    }

    pub(crate) fn encode(&self, is_forwarded: bool) -> Bytes {
        let mut out = BytesMut::from(&[VERSION, is_forwarded.into()][..]);
        match self {
            Self::Report(report) => {
                out.put_slice(&[1, report.is_some().into()]);
                if let Some(report) = report {
                    report.encode(&mut out);
                }
            }
            Self::Change(change, shards) => {
                out.put_u8(2);
                change.encode(&mut out);
                out.put_u32_le(*shards);
            }
            Self::MarkedChange(change, shards, request_id) => {
                out.put_u8(13);
                change.encode(&mut out);
                out.put_u32_le(*shards);
                out.put_u64_le(*request_id);
            }
            Self::CheckEmpty => out.put_u8(3),
            Self::Inventory => out.put_u8(4),
            Self::Copy(successor, part) => {
                let (kind, from) = match *part {
                    CopyPart::Snapshot(offset) => (5, Some(offset)),
                    CopyPart::Hash => (6, None),
                    CopyPart::Entries(after) => (7, Some(after)),
                    CopyPart::Time => (11, None),
                };
                out.put_u8(kind);
                out.put_u32_le(*successor);
                if let Some(from) = from {
                    out.put_u64_le(from);
                }
            }
            Self::Leave(cluster) => out.put_slice(&[&[8], &cluster[..]].concat()),
            Self::CheckConfirmed(cluster) => out.put_slice(&[&[9], &cluster[..]].concat()),
            Self::CreateReplicas(cluster, groups) => {
                out.put_slice(&[&[10], &cluster[..]].concat());
                put_groups(&mut out, groups);
            }
            Self::RaiseGeneration(cluster, generation, groups) => {
                out.put_slice(&[&[12], &cluster[..], &[*generation]].concat());
                put_groups(&mut out, groups);
            }
        }
        out.freeze()
    }

    /// Also returns whether the request was forwarded.
    pub(crate) fn decode(bytes: Bytes) -> Result<(Self, bool), DecodeError> {
        let reader = &mut ByteReader::new(bytes);
        reader.version("request of a cell", VERSION)?;
        let is_forwarded = reader.bool("forwarding flag")?;
        let at = reader.offset();
        let request = match reader.u8()? {
            1 => Self::Report(reader.optional("report", CellReport::decode)?.map(Box::new)),
            2 => Self::Change(CellChange::decode(reader)?, reader.u32()?),
            3 => Self::CheckEmpty,
            4 => Self::Inventory,
            5 => Self::Copy(reader.u32()?, CopyPart::Snapshot(reader.u64()?)),
            6 => Self::Copy(reader.u32()?, CopyPart::Hash),
            7 => Self::Copy(reader.u32()?, CopyPart::Entries(reader.u64()?)),
            8 => Self::Leave(reader.array()?),
            9 => Self::CheckConfirmed(reader.array()?),
            10 => Self::CreateReplicas(reader.array()?, reader.list(4, ByteReader::u32)?),
            11 => Self::Copy(reader.u32()?, CopyPart::Time),
            12 => Self::RaiseGeneration(
                reader.array()?,
                reader.u8()?,
                reader.list(4, ByteReader::u32)?,
            ),
            13 => Self::MarkedChange(CellChange::decode(reader)?, reader.u32()?, reader.u64()?),
            tag => return Err(DecodeError::Tag { what: "request of a cell", tag, at }),
        };
        reader.expect_end().map(|()| (request, is_forwarded))
    }
}

fn put_groups(out: &mut BytesMut, groups: &[GroupId]) {
    put_count(out, groups.len());
    for id in groups {
        out.put_u32_le(*id);
    }
}

/// Encodes the ids of shards or groups as the body of an answer.
pub(crate) fn encode_ids(ids: Vec<u32>) -> Bytes {
    ids.into_iter().flat_map(u32::to_le_bytes).collect()
}

pub(crate) fn decode_ids(body: &[u8]) -> Vec<u32> {
    body.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect()
}

pub(crate) fn encode_response(response: &Result<Bytes, CellError>) -> Bytes {
    let (kind, body) = match response {
        Ok(body) => (0, &body[..]),
        Err(CellError::Unavailable(message)) => (1, message.as_bytes()),
        Err(CellError::Busy(message)) => (2, message.as_bytes()),
        Err(CellError::Refused(message)) => (3, message.as_bytes()),
    };
    [&[kind], body].concat().into()
}

pub(crate) fn decode_response(bytes: &Bytes) -> Result<Bytes, CellError> {
    let message = || String::from_utf8_lossy(bytes.get(1..).unwrap_or_default()).into_owned();
    match bytes.first() {
        Some(0) => Ok(bytes.slice(1..)),
        Some(1) => Err(CellError::Unavailable(message())),
        Some(2) => Err(CellError::Busy(message())),
        _ => Err(CellError::Refused(message())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_requests_stay_and_other_lengths_are_refused() {
        let id = [9; 16];
        let group = &[2, 1, 0, 0][..];
        let offset = &[3, 0, 0, 0, 0, 0, 0, 0][..];
        let remove = CellChange::Remove { names: vec!["b".into()], force: true };
        let removal = [2, 7, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, b'b', 4, 0, 0, 0];
        let golden: [(CellRequest, &[&[u8]]); 13] = [
            (CellRequest::Report(None), &[&[1, 0]]),
            (CellRequest::MarkedChange(remove.clone(), 4, 3), &[&[13], &removal[1..], offset]),
            (CellRequest::Change(remove, 4), &[&removal]),
            (CellRequest::CheckEmpty, &[&[3]]),
            (CellRequest::Inventory, &[&[4]]),
            (CellRequest::Copy(258, CopyPart::Snapshot(3)), &[&[5], group, offset]),
            (CellRequest::Copy(258, CopyPart::Hash), &[&[6], group]),
            (CellRequest::Copy(258, CopyPart::Entries(3)), &[&[7], group, offset]),
            (CellRequest::Leave(id), &[&[8], &id]),
            (CellRequest::CheckConfirmed(id), &[&[9], &id]),
            (CellRequest::CreateReplicas(id, vec![258]), &[&[10], &id, &[1, 0, 0, 0], group]),
            (CellRequest::Copy(258, CopyPart::Time), &[&[11], group]),
            (
                CellRequest::RaiseGeneration(id, 5, vec![258]),
                &[&[12], &id, &[5, 1, 0, 0, 0], group],
            ),
        ];
        for (request, fields) in golden {
            let bytes = Bytes::from([&[1, 1][..], &fields.concat()].concat());
            assert_eq!(request.encode(true), bytes, "{request:?}");
            let (decoded, is_forwarded) = CellRequest::decode(bytes.clone()).unwrap();
            assert_eq!(decoded.encode(is_forwarded), bytes);
            assert!((0..bytes.len()).all(|len| CellRequest::decode(bytes.slice(..len)).is_err()));
            assert!(CellRequest::decode([&bytes[..], &[0]].concat().into()).is_err());
        }
    }
}
