//! Finds out that this node runs on an older copy of its disk, such as a restored snapshot of a
//! virtual machine.
//!
//! The copy has the right disk id, but lacks votes and entries that majorities have relied on. Only
//! the other nodes can show this:
//!
//! ```text
//!  each start is a run ─▶ peers store "run r has reached log position p"
//!      ─▶ after a restart, a peer sends this mark back ─┬─ the disk has it: they may vote together
//!                                                       └─ it does not: the disk is old, for good
//! ```
//! Marks are exchanged once a second. A leader also names the last entry that the node has
//! acknowledged, which covers the time since the last mark. A restarted node gives a peer no vote and
//! takes none of its entries until that peer has asked for a mark of the new run.
//!
//! The module `file` stores the runs and the marks, and `report` sends them.
//!
//! The check has two gaps:
//! - A peer that was away can accept an older copy. It then stops the original node, if that still
//!   runs.
//! - A copy from a node's first second has no history, so it can vote until a peer reports it.
//!
//! Rejected alternatives:
//! - Let the leader fill the old disk. The node can vote before that, and elect a node that lacks
//!   committed entries.
//! - Store a counter every second. That costs a sync a second, and an isolated copy counts past the
//!   original.
//! - Wait for all peers after a restart. One node that is down would keep a second one from
//!   returning.

mod file;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::RwLock;
use switchboard_engine::{
    DecodeError, LogOpenError,
    internal::{
        codec::{ByteReader, put_count},
        fs::Files,
        log::Log,
    },
};
use tokio::sync::Notify;

use self::{file::HistoryFile, report::DiskReport};
use crate::{NodeId, planted_bugs, tasks};

pub(crate) use self::report::AcknowledgedEntry;

/// How many of its starts a node remembers. A peer that has missed more of them cannot check it.
const DISK_RUNS_MAX: usize = 64;

/// The runs of this node on its disk, and what it has seen of the disks of its peers.
pub(crate) struct DiskHistory {
    node_id: NodeId,
    log: Log,
    files: Arc<dyn Files>,
    data_dir: PathBuf,
    /// False for a disk without earlier runs. No peer has to check such a disk before it votes.
    has_earlier_runs: bool,
    /// The lock is never held during I/O.
    state: RwLock<HistoryState>,
    /// What the file contains, or `None` until it has this run. Held while the file is written.
    saved: Arc<tokio::sync::Mutex<Option<HistoryFile>>>,
    /// Notified when reports should be exchanged at once.
    exchange_requests: Notify,
}

/// How a report has arrived. Only a response can announce a new run, because it comes from the address
/// of the member. A request may come from a copy of its directory that was started beside it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportOrigin {
    Request,
    Response,
}

struct HistoryState {
    file: HistoryFile,
    is_run_saved: bool,
    /// The peers that have found nothing missing on this disk, in this run.
    checked_by: BTreeSet<NodeId>,
    /// The peers that have got a response in this run, and so have a mark of this run.
    marked_by: BTreeSet<NodeId>,
    /// The peers that were refused since the last exchange, because a check or a mark is missing.
    refused: BTreeSet<NodeId>,
    /// The peers that have reported an older copy of their disk, with the id of that disk.
    old_peers: BTreeMap<NodeId, [u8; 16]>,
}

impl DiskHistory {
    /// Reads the history and begins a run, which is stored with the first report. Blocks the
    /// calling thread.
    pub(crate) fn open(
        node_id: NodeId,
        log: Log,
        files: Arc<dyn Files>,
        data_dir: PathBuf,
    ) -> Result<Self, LogOpenError> {
        let stored = HistoryFile::read(&*files, &data_dir)?;
        let has_earlier_runs = stored.is_some();
        let mut file = stored.unwrap_or_default();
        let mut run_id = [0; 8];
        files.fill_random(&mut run_id).map_err(|it| file::fault("create", &data_dir, it))?;
        file.runs.begin(u64::from_le_bytes(run_id), log.position_at_open());
        let state = RwLock::new(HistoryState {
            file,
            is_run_saved: false,
            checked_by: BTreeSet::new(),
            marked_by: BTreeSet::new(),
            refused: BTreeSet::new(),
            old_peers: BTreeMap::new(),
        });
        let (saved, exchange_requests) = Default::default();
        Ok(Self {
            node_id,
            log,
            files,
            data_dir,
            has_earlier_runs,
            state,
            saved,
            exchange_requests,
        })
    }

    /// Whether this node may give `peer` its vote, and take its entries.
    ///
    /// The peer needs a mark of this run. Otherwise a short run could acknowledge entries, and the
    /// peer would later accept a copy from before that run.
    pub(crate) fn admits(&self, peer: NodeId) -> bool {
        self.admits_if_in(peer, |state| &state.marked_by)
    }

    /// Whether this node may ask `peer` for its vote. The peer must have checked this disk.
    ///
    /// The peer needs no mark of this run. To get one, it must call this node, and its link to this
    /// node may be down.
    pub(crate) fn may_ask_for_vote(&self, peer: NodeId) -> bool {
        self.admits_if_in(peer, |state| &state.checked_by)
    }

    /// Admits `peer` if it is in the set that `select` returns. Otherwise this node soon exchanges
    /// reports with it. An old disk admits no peer, and a disk in its first run admits all.
    fn admits_if_in(&self, peer: NodeId, select: fn(&HistoryState) -> &BTreeSet<NodeId>) -> bool {
        let state = self.state.read();
        if state.file.is_old {
            return false;
        }
        if !self.has_earlier_runs || select(&state).contains(&peer) {
            return true;
        }
        drop(state);
        if self.state.write().refused.insert(peer) {
            self.exchange_requests.notify_one();
        }
        false
    }

    /// Whether the file exists, so that the cluster has a format with reports.
    pub(crate) fn is_in_use(&self) -> bool {
        self.has_earlier_runs || self.state.read().is_run_saved
    }

    pub(crate) fn is_old(&self) -> bool {
        self.state.read().file.is_old
    }

    /// Records that this disk is an older copy. [`Self::save`] makes that permanent.
    pub(crate) fn mark_old(&self, witness: NodeId) {
        if planted_bugs::OLD_DISK_VOTES.is_planted() {
            return;
        }
        if !std::mem::replace(&mut self.state.write().file.is_old, true) {
            tracing::error!(witness, "another node has seen a later state of this node's disk");
            self.exchange_requests.notify_one();
        }
    }

    pub(crate) fn old_peers(&self) -> BTreeMap<NodeId, [u8; 16]> {
        self.state.read().old_peers.clone()
    }

    pub(crate) fn is_checked_by(&self, peer: NodeId) -> bool {
        self.state.read().checked_by.contains(&peer)
    }

    /// Admits a peer that keeps no marks, such as one of an older release.
    pub(crate) fn admit_unchecked(&self, peer: NodeId) {
        let mut state = self.state.write();
        state.checked_by.insert(peer);
        state.marked_by.insert(peer);
    }

    /// Records that `peer` gets a response to its report. The peer takes its mark from that response.
    pub(crate) fn record_response(&self, peer: NodeId) {
        self.state.write().marked_by.insert(peer);
    }

    pub(crate) fn take_refused(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut self.state.write().refused)
    }

    pub(crate) async fn wait_for_exchange_request(&self) {
        self.exchange_requests.notified().await;
    }

    /// Drops the marks of nodes that have left the cluster.
    pub(crate) fn forget_peers(&self, is_removed: impl Fn(NodeId) -> bool) {
        self.state.write().file.marks.retain(|node, _| !is_removed(*node));
    }

    /// The report for `peer`. `acknowledged` is what that peer has confirmed to this node's leaders.
    pub(crate) fn write_report(&self, peer: NodeId, acknowledged: Vec<AcknowledgedEntry>) -> Bytes {
        let state = self.state.read();
        let report = DiskReport {
            from: self.node_id,
            disk_id: self.log.disk_id(),
            is_old: state.file.is_old,
            // After a crash, a mark of a run that is not stored would prove the disk old.
            runs: if state.is_run_saved { state.file.runs.clone() } else { Default::default() },
            position: self.log.durable_position(),
            receiver_mark: state.file.marks.get(&peer).copied(),
            acknowledged,
        };
        report.encode()
    }

    /// Checks this disk against a peer's report, and takes that peer's mark from it. Returns the
    /// peer. `lacks` tells whether this node has lost an entry.
    pub(crate) fn read_report(
        &self,
        bytes: Bytes,
        origin: ReportOrigin,
        lacks: &dyn Fn(&AcknowledgedEntry) -> bool,
    ) -> Result<NodeId, DecodeError> {
        let report = DiskReport::decode(bytes)?;
        let peer = report.from;
        let position = self.log.durable_position();
        let own_mark = report.receiver_mark.filter(|it| it.disk_id == self.log.disk_id());
        let is_behind = |mark| !self.state.read().file.runs.has_reached(&mark, position);
        // Without a mark, the entries may be those of an earlier disk of this node.
        if own_mark.is_some_and(|it| is_behind(it) || report.acknowledged.iter().any(lacks)) {
            self.mark_old(peer);
        }
        let mut state = self.state.write();
        state.checked_by.insert(peer);
        if report.is_old {
            state.old_peers.insert(peer, report.disk_id);
            return Ok(peer);
        }
        state.old_peers.remove(&peer);
        // An older copy must not replace the mark that exposes it. Neither must a delayed report.
        let known = state.file.marks.get(&peer).filter(|it| it.disk_id == report.disk_id);
        if known.is_none_or(|it| report.runs.has_reached(it, report.position))
            && let Some(mark) = report.runs.mark(report.disk_id, report.position)
        {
            if origin == ReportOrigin::Request && known.is_some_and(|it| it.run_id != mark.run_id) {
                self.exchange_requests.notify_one();
            } else {
                state.file.marks.insert(peer, mark);
            }
        }
        Ok(peer)
    }

    /// Writes the file if it lacks a run of this node or of a peer, or the finding that the disk is
    /// old. With `includes_positions`, also if a peer has advanced.
    ///
    /// A failure is only logged, because a node with a full disk must still be able to vote.
    pub(crate) async fn save(&self, includes_positions: bool) {
        let mut saved = self.saved.clone().lock_owned().await;
        let file = self.state.read().file.clone();
        let is_current = |saved: &HistoryFile| {
            if includes_positions { *saved == file } else { saved.has_same_runs(&file) }
        };
        if !saved.as_ref().is_some_and(is_current) {
            let files = self.files.clone();
            let dir = self.data_dir.clone();
            // The lock moves along, because the write goes on if this future is dropped.
            let write = move || file.write(&*files, &dir).map(|()| *saved = Some(file));
            if let Err(error) = tasks::run_or_panic(write).await {
                return tracing::debug!(%error, "history of the disk could not be written");
            }
        }
        self.state.write().is_run_saved = true;
    }
}

/// A state that a node's disk has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DiskMark {
    disk_id: [u8; 16],
    run_number: u64,
    run_id: u64,
    /// The log was durable up to this position.
    position: u64,
}

impl DiskMark {
    const BYTES: usize = 16 + 3 * 8;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(&self.disk_id);
        out.put_u64_le(self.run_number);
        out.put_u64_le(self.run_id);
        out.put_u64_le(self.position);
    }

    fn read(reader: &mut ByteReader) -> Result<Self, DecodeError> {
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
struct NodeRuns {
    first_number: u64,
    runs: Vec<NodeRun>,
}

impl NodeRuns {
    fn begin(&mut self, id: u64, start: u64) {
        self.runs.push(NodeRun { id, start });
        let excess = self.runs.len().saturating_sub(DISK_RUNS_MAX);
        self.runs.drain(..excess);
        self.first_number = self.first_number.saturating_add(excess as u64);
    }

    /// The mark of the latest run at `position`.
    fn mark(&self, disk_id: [u8; 16], position: u64) -> Option<DiskMark> {
        let run_id = self.runs.last()?.id;
        let run_number = self.first_number.checked_add(self.runs.len() as u64 - 1)?;
        Some(DiskMark { disk_id, run_number, run_id, position })
    }

    /// Whether the disk has had the state `mark`, if its log is now at `position`. Also true for a
    /// mark that is older than all runs here.
    fn has_reached(&self, mark: &DiskMark, position: u64) -> bool {
        let Some(index) = mark.run_number.checked_sub(self.first_number) else { return true };
        let mut runs = self.runs.iter().skip(usize::try_from(index).unwrap_or(usize::MAX));
        runs.next().is_some_and(|run| run.id == mark.run_id)
            && mark.position <= runs.next().map_or(position, |next| next.start)
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_u64_le(self.first_number);
        put_count(out, self.runs.len());
        for run in &self.runs {
            out.put_u64_le(run.id);
            out.put_u64_le(run.start);
        }
    }

    fn read(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let first_number = reader.u64()?;
        let runs = reader.list(16, |it| Ok(NodeRun { id: it.u64()?, start: it.u64()? }))?;
        Ok(Self { first_number, runs })
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::{LogOptions, internal::fs::sim::SimFiles};

    use super::*;

    fn disk(seed: u64) -> Arc<dyn Files> {
        Arc::new(SimFiles::new(seed))
    }

    async fn start(node: NodeId, files: Arc<dyn Files>) -> DiskHistory {
        let options = LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() };
        let log = Log::open(files.clone(), "/data".as_ref(), options).unwrap();
        let history = DiskHistory::open(node, log, files, "/data".into()).unwrap();
        history.save(true).await;
        history
    }

    fn tell(from: &DiskHistory, to: &DiskHistory, origin: ReportOrigin) {
        to.read_report(from.write_report(to.node_id, Vec::new()), origin, &|_| false).unwrap();
    }

    #[tokio::test]
    async fn a_copy_that_starts_beside_its_original_does_not_replace_its_mark() {
        let copied_disk = disk(1);
        let peer = start(2, disk(2)).await;
        let marked_run = || peer.state.read().file.marks[&1].run_number;
        let original = start(1, copied_disk.clone()).await;
        tell(&original, &peer, ReportOrigin::Response);
        let original_run = marked_run();
        drop(original);
        let copy = start(1, copied_disk).await;
        tell(&copy, &peer, ReportOrigin::Request);
        assert_eq!(marked_run(), original_run);

        // Now the copy answers at the member's address, so it is the member.
        tell(&copy, &peer, ReportOrigin::Response);
        assert_eq!(marked_run(), original_run + 1);
    }

    #[tokio::test]
    async fn a_restarted_node_admits_only_a_peer_that_has_a_mark_of_its_new_run() {
        let own_disk = disk(1);
        let peer = start(2, disk(2)).await;
        let first_run = start(1, own_disk.clone()).await;
        tell(&first_run, &peer, ReportOrigin::Response);
        drop(first_run);
        let node = start(1, own_disk).await;
        assert!(!node.may_ask_for_vote(2));

        tell(&node, &peer, ReportOrigin::Request);
        tell(&peer, &node, ReportOrigin::Response);
        assert!(node.may_ask_for_vote(2));
        assert!(!node.admits(2), "the peer has only a mark of the first run");

        tell(&peer, &node, ReportOrigin::Request);
        node.record_response(2);
        assert!(node.admits(2));
    }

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
