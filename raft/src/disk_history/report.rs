//! What two nodes tell each other about their disks. Request and response have the same form.
//! `docs/file-format.md` has the byte table.

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::internal::codec::{ByteReader, put_count};
use switchboard_engine::{DecodeError, GroupId};

use super::{DiskMark, NodeRuns};
use crate::NodeId;

const VERSION: u8 = 1;

/// The last entry that a follower has confirmed to the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AcknowledgedEntry {
    pub(crate) group: GroupId,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct DiskReport {
    pub(super) from: NodeId,
    pub(super) disk_id: [u8; 16],
    /// The sender knows that its disk is an older copy.
    pub(super) is_old: bool,
    /// Empty if the sender could not store its current run.
    pub(super) runs: NodeRuns,
    /// The sender's log is durable up to this position.
    pub(super) position: u64,
    pub(super) receiver_mark: Option<DiskMark>,
    /// What the receiver has confirmed in the groups that the sender leads.
    pub(super) acknowledged: Vec<AcknowledgedEntry>,
}

impl DiskReport {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_u64_le(self.from);
        out.put_slice(&self.disk_id);
        out.put_u8(self.is_old.into());
        self.runs.put(&mut out);
        out.put_u64_le(self.position);
        out.put_u8(self.receiver_mark.is_some().into());
        if let Some(mark) = &self.receiver_mark {
            mark.put(&mut out);
        }
        put_count(&mut out, self.acknowledged.len());
        for entry in &self.acknowledged {
            out.put_u32_le(entry.group);
            out.put_u64_le(entry.term);
            out.put_u64_le(entry.index);
        }
        out.freeze()
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        reader.version("disk report", VERSION)?;
        let report = Self {
            from: reader.u64()?,
            disk_id: reader.array()?,
            is_old: reader.bool("old disk flag")?,
            runs: NodeRuns::read(&mut reader)?,
            position: reader.u64()?,
            receiver_mark: if reader.bool("presence of a mark")? {
                Some(DiskMark::read(&mut reader)?)
            } else {
                None
            },
            acknowledged: reader.list(4 + 8 + 8, |it| {
                Ok(AcknowledgedEntry { group: it.u32()?, term: it.u64()?, index: it.u64()? })
            })?,
        };
        reader.expect_end()?;
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_unchanged_and_other_lengths_are_refused() {
        let mut runs = NodeRuns::default();
        runs.begin(3, 4);
        let report = DiskReport {
            from: 2,
            disk_id: [8; 16],
            is_old: false,
            runs,
            position: 5,
            receiver_mark: Some(DiskMark {
                disk_id: [9; 16],
                run_number: 2,
                run_id: 3,
                position: 4,
            }),
            acknowledged: vec![AcknowledgedEntry { group: 1, term: 4, index: 5 }],
        };
        let [zero, two, three, four, five] = [0, 2, 3, 4, 5].map(u64::to_le_bytes);
        let one = 1_u32.to_le_bytes();
        let sender = [&[1][..], &two, &[8; 16], &[0], &zero, &one, &three, &four, &five].concat();
        let receiver = [&[1][..], &[9; 16], &two, &three, &four, &one, &one, &four, &five].concat();
        let golden = Bytes::from([sender, receiver].concat());
        assert_eq!(report.encode(), golden);
        assert_eq!(DiskReport::decode(golden.clone()).unwrap(), report);
        for length in 0..golden.len() {
            assert!(DiskReport::decode(golden.slice(..length)).is_err(), "{length}");
        }
        assert!(DiskReport::decode([&golden[..], &[0]].concat().into()).is_err());
    }
}
