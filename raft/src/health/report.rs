//! What a node tells its peers about its health. `docs/file-format.md` has the byte table.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::internal::codec::{ByteReader, put_count};
use switchboard_engine::{DecodeError, GroupId};

use crate::NodeId;
use crate::replica_health::StateDigest;
use crate::time::whole_millis;

const VERSION: u8 = 1;
const REPLICA_BYTES_MIN: usize = 4 + 4 + 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct HealthReport {
    pub(super) is_disk_slow: bool,
    /// Only the reserve of the disk is left, or less.
    pub(super) lacks_room: bool,
    /// The log takes no further entries.
    pub(super) is_disk_full: bool,
    /// The node is sick, or was a short while ago.
    pub(super) is_recovering: bool,
    pub(super) cut_links: u32,
    /// The peers that have just answered.
    pub(super) heard: Vec<NodeId>,
    /// The peers that have not answered for a while.
    pub(super) silent: Vec<NodeId>,
    pub(super) replicas: BTreeMap<GroupId, ReplicaReport>,
    /// A sync has hung, now or a moment ago.
    pub(super) is_disk_stalled: bool,
    /// For how long each peer has been silent, or its disk stalled.
    pub(super) outages: BTreeMap<NodeId, Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ReplicaReport {
    /// It is damaged, or has diverged.
    pub(super) is_wrong: bool,
    pub(super) is_frozen: bool,
    pub(super) is_behind: bool,
    pub(super) last_index: u64,
    pub(super) digest: Option<StateDigest>,
}

impl HealthReport {
    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        for flag in [self.is_disk_slow, self.lacks_room, self.is_disk_full, self.is_recovering] {
            out.put_u8(flag.into());
        }
        out.put_u32_le(self.cut_links);
        for nodes in [&self.heard, &self.silent] {
            put_count(&mut out, nodes.len());
            for node in nodes {
                out.put_u64_le(*node);
            }
        }
        put_count(&mut out, self.replicas.len());
        for (group, replica) in &self.replicas {
            out.put_u32_le(*group);
            replica.put(&mut out);
        }
        out.put_u8(self.is_disk_stalled.into());
        put_count(&mut out, self.outages.len());
        for (node, outage) in &self.outages {
            out.put_u64_le(*node);
            out.put_u64_le(whole_millis(*outage));
        }
        out.freeze()
    }

    /// Ignores bytes at the end, so that a later release can add fields.
    pub(super) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        reader.version("health report", VERSION)?;
        let read_replica = |it: &mut ByteReader| Ok((it.u32()?, ReplicaReport::read(it)?));
        let mut report = Self {
            is_disk_slow: reader.bool("slow disk flag")?,
            lacks_room: reader.bool("lack of room flag")?,
            is_disk_full: reader.bool("full disk flag")?,
            is_recovering: reader.bool("recovery flag")?,
            cut_links: reader.u32()?,
            heard: reader.list(8, ByteReader::u64)?,
            silent: reader.list(8, ByteReader::u64)?,
            replicas: reader.list(REPLICA_BYTES_MIN, read_replica)?.into_iter().collect(),
            ..Self::default()
        };
        if reader.remaining() > 0 {
            let read_outage =
                |it: &mut ByteReader| Ok((it.u64()?, Duration::from_millis(it.u64()?)));
            report.is_disk_stalled = reader.bool("stalled disk flag")?;
            report.outages = reader.list(8 + 8, read_outage)?.into_iter().collect();
        }
        Ok(report)
    }
}

impl ReplicaReport {
    fn put(&self, out: &mut BytesMut) {
        for flag in [self.is_wrong, self.is_frozen, self.is_behind] {
            out.put_u8(flag.into());
        }
        out.put_u64_le(self.last_index);
        out.put_u8(self.digest.is_some().into());
        if let Some(digest) = self.digest {
            out.put_u64_le(digest.index);
            out.put_u128_le(digest.hash);
        }
    }

    fn read(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            is_wrong: reader.bool("wrong replica flag")?,
            is_frozen: reader.bool("frozen replica flag")?,
            is_behind: reader.bool("lag flag")?,
            last_index: reader.u64()?,
            digest: if reader.bool("presence of a hash")? {
                Some(StateDigest {
                    index: reader.u64()?,
                    hash: u128::from_le_bytes(reader.array()?),
                })
            } else {
                None
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_unchanged_and_may_be_extended_but_not_cut() {
        let digest = Some(StateDigest { index: 5, hash: 6 });
        let replica =
            ReplicaReport { is_frozen: true, last_index: 4, digest, ..Default::default() };
        let report = HealthReport {
            lacks_room: true,
            cut_links: 1,
            heard: vec![2],
            silent: vec![3],
            replicas: BTreeMap::from([(1, replica)]),
            ..HealthReport::default()
        };
        let [two, three, four, five] = [2, 3, 4, 5].map(u64::to_le_bytes);
        let one = 1_u32.to_le_bytes();
        let six = 6_u128.to_le_bytes();
        let node = [&[1, 0, 1, 0, 0][..], &one, &one, &two, &one, &three].concat();
        let replicas = [&one[..], &one, &[0, 1, 0], &four, &[1], &five, &six].concat();
        let golden = Bytes::from([node, replicas].concat());
        assert_eq!(HealthReport::decode(golden.clone()).unwrap(), report);

        let outages = BTreeMap::from([(3, Duration::from_millis(4))]);
        let report = HealthReport { is_disk_stalled: true, outages, ..report };
        let extended = [&golden[..], &[1], &one, &three, &four].concat();
        assert_eq!(report.encode(), extended);
        assert_eq!(HealthReport::decode([&extended[..], &[9]].concat().into()).unwrap(), report);
        for length in 0..golden.len() {
            assert!(HealthReport::decode(golden.slice(..length)).is_err(), "{length}");
        }
    }
}
