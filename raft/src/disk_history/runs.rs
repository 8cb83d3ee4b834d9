//! The runs of a node on one disk, and the marks that peers keep of them.

use bytes::{BufMut, BytesMut};
use switchboard_engine::DecodeError;
use switchboard_engine::codec::{ByteReader, put_count};

use crate::limits::DISK_RUNS_MAX;

/// A state that a node's disk has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskMark {
    pub(super) disk_id: [u8; 16],
    pub(super) run_number: u64,
    pub(super) run_id: u64,
    /// The log was durable up to this position.
    pub(super) position: u64,
}

impl DiskMark {
    pub(super) const BYTES: usize = 16 + 3 * 8;

    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_slice(&self.disk_id);
        out.put_u64_le(self.run_number);
        out.put_u64_le(self.run_id);
        out.put_u64_le(self.position);
    }

    pub(super) fn read(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        Ok(Self {
            disk_id: reader.array()?,
            run_number: reader.u64()?,
            run_id: reader.u64()?,
            position: reader.u64()?,
        })
    }
}

/// The time from one start of a node to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeRun {
    /// Random, because a copy of the disk repeats the numbers and positions of the original.
    id: u64,
    /// The position of the log at the start, and so at the end of the previous run.
    start: u64,
}

/// The latest runs on a disk, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeRuns {
    first_number: u64,
    runs: Vec<NodeRun>,
}

impl NodeRuns {
    pub(super) fn begin(&mut self, id: u64, start: u64) {
        self.runs.push(NodeRun { id, start });
        let excess = self.runs.len().saturating_sub(DISK_RUNS_MAX);
        self.runs.drain(..excess);
        self.first_number = self.first_number.saturating_add(excess as u64);
    }

    /// The mark of the latest run at `position`.
    pub(super) fn mark(&self, disk_id: [u8; 16], position: u64) -> Option<DiskMark> {
        let run_id = self.runs.last()?.id;
        let run_number = self.first_number.checked_add(self.runs.len() as u64 - 1)?;
        Some(DiskMark { disk_id, run_number, run_id, position })
    }

    /// Whether the disk has had the state `mark`, if its log is now at `position`. Also true for a
    /// mark that is older than all runs here.
    pub(super) fn has_reached(&self, mark: &DiskMark, position: u64) -> bool {
        let Some(index) = mark.run_number.checked_sub(self.first_number) else { return true };
        let mut runs = self.runs.iter().skip(usize::try_from(index).unwrap_or(usize::MAX));
        runs.next().is_some_and(|run| run.id == mark.run_id)
            && mark.position <= runs.next().map_or(position, |next| next.start)
    }

    pub(super) fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.first_number);
        put_count(out, self.runs.len());
        for run in &self.runs {
            out.put_u64_le(run.id);
            out.put_u64_le(run.start);
        }
    }

    pub(super) fn read(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let first_number = reader.u64()?;
        let runs = reader.list(16, |it| Ok(NodeRun { id: it.u64()?, start: it.u64()? }))?;
        Ok(Self { first_number, runs })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: [u8; 16] = [1; 16];

    fn with_run(mut runs: NodeRuns, id: u64, start: u64) -> NodeRuns {
        runs.begin(id, start);
        runs
    }

    #[test]
    fn a_disk_has_reached_its_own_marks_after_restarts() {
        let first = with_run(NodeRuns::default(), 7, 0);
        let mark = first.mark(DISK, 50).unwrap();
        assert!(first.has_reached(&mark, 50));
        assert!(with_run(with_run(first, 8, 50), 9, 60).has_reached(&mark, 60));
    }

    #[test]
    fn a_copy_of_a_running_node_stays_old_however_much_it_writes() {
        let original = with_run(NodeRuns::default(), 7, 0);
        let mark = original.mark(DISK, 50).unwrap();
        assert!(!original.has_reached(&mark, 49), "a machine is resumed with its memory");
        assert!(!with_run(original, 8, 49).has_reached(&mark, 1_000));
    }

    #[test]
    fn a_copy_of_a_stopped_node_stays_old_however_often_it_starts() {
        let copy = with_run(NodeRuns::default(), 7, 0);
        let mark = with_run(copy.clone(), 8, 50).mark(DISK, 50).unwrap();
        assert!(!copy.has_reached(&mark, 50));
        assert!(!with_run(with_run(copy, 9, 50), 10, 99).has_reached(&mark, 99));
        assert!(!with_run(NodeRuns::default(), 11, 99).has_reached(&mark, 99), "it had no runs");
    }

    #[test]
    fn a_node_that_restarts_often_while_a_peer_is_down_is_not_old() {
        let mut runs = with_run(NodeRuns::default(), 0, 0);
        let mark = runs.mark(DISK, 1).unwrap();
        for run in 1..3 * DISK_RUNS_MAX as u64 {
            runs.begin(run, run);
            assert!(runs.has_reached(&mark, run) && runs.runs.len() <= DISK_RUNS_MAX);
            assert_eq!(runs.mark(DISK, run).unwrap().run_number, run);
        }
    }
}
