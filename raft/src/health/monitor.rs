//! The task that judges this node, ten times a second.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{
    future::BoxFuture,
    stream::{FuturesUnordered, StreamExt},
};
use switchboard_engine::internal::log::{SpaceLevel, WriteProgress};
use tokio::time::{MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;

use super::{
    HealthFinding, Sickness,
    links::{PeerLinks, PeerOutages},
    report::{HealthReport, ReplicaReport},
    view::{HashVerdict, HealthBoard, HealthView, is_majority},
};
use crate::{
    NodeId,
    admission::DiskState,
    group::Group,
    limits::{DISK_SPACE_INTERVAL, DISK_STALLED_AFTER},
    local_node::{GroupTable, LocalNode},
    planted_bugs,
};

/// How long a sync may take before the peers are told that the disk is slow.
const DISK_SLOW_AFTER: Duration = Duration::from_secs(1);
/// How long the peers are still told so afterwards. The alarm of a stall outlasts it by as much.
const DISK_SLOW_MEMORY: Duration = Duration::from_secs(5);
/// A link is cut if a peer that is up stays silent for this much longer.
const LINK_CUT_AFTER: Duration = Duration::from_millis(1_500);
/// How long a node must be well before the balancer gives it a group to lead.
const RECOVERY_TIME: Duration = Duration::from_secs(30);

/// A peer, and its answer if it gave one in time.
type PollOutcome = (NodeId, Option<Option<Bytes>>);

pub(crate) struct HealthMonitor {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    board: Arc<HealthBoard>,
    /// The sum of the ticks so far.
    now: Duration,
    disk: DiskWatch,
    links: PeerLinks,
    outages: PeerOutages,
    /// When each present sickness was found.
    found_at: BTreeMap<Sickness, Duration>,
    /// When each unlinked peer was first seen to be up.
    cut_at: BTreeMap<NodeId, Duration>,
    /// The last time at which the node was too sick to lead.
    sick_at: Option<Duration>,
}

impl HealthMonitor {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        board: Arc<HealthBoard>,
    ) -> Self {
        let links = PeerLinks::new(local.id(), local.options().timing());
        let (now, disk, found_at, cut_at) = Default::default();
        let outages = PeerOutages::default();
        Self { local, groups, board, now, disk, links, outages, found_at, cut_at, sick_at: None }
    }

    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut interval = tokio::time::interval(DISK_SPACE_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut polls = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(outcome) = polls.next() => self.note_outcome(outcome),
                _ = interval.tick() => {
                    self.now += DISK_SPACE_INTERVAL;
                    self.judge();
                    polls.extend(self.links.take_due(self.now).into_iter().map(|it| self.poll(it)));
                }
            }
        }
    }

    fn poll(&self, peer: NodeId) -> BoxFuture<'static, PollOutcome> {
        let answer = self.local.transport().ask_health(peer);
        let wait_max = self.local.options().timing().peer_silence_max();
        Box::pin(async move { (peer, timeout(wait_max, answer).await.ok().and_then(Result::ok)) })
    }

    fn note_outcome(&mut self, (peer, answer): PollOutcome) {
        let Some(answer) = answer else { return self.links.note_failure(peer, self.now) };
        let report = answer.and_then(|bytes| HealthReport::decode(bytes).ok());
        self.links.note_answer(peer, report, self.now);
    }

    fn judge(&mut self) {
        let log = self.local.log();
        let groups = self.groups.all();
        let now = self.now;
        let progress = log.write_progress();
        let disk = DiskState { level: log.space().level, is_backlogged: progress.is_backlogged };
        self.disk.observe(progress, now);
        let members: BTreeSet<_> = groups.iter().flat_map(|group| group.known_members()).collect();
        self.links.set_members(&members, now);
        let mut found = self.find_link_sicknesses();
        self.count_outages(members.len());
        let mut view = self.begin_view(disk.level, &groups);
        for group in &groups {
            found.extend(judge_replica(group, &view, disk));
        }
        if self.disk.has_stalled_recently(now) {
            let is_alone = groups.iter().any(|group| group.health().is_stalled_alone());
            let sickness = Sickness::DiskStalled { is_alone };
            // The finding lasts as long as the present stall, because a long stall ends the service.
            if !view.is_stalled
                && let Some(found_at) = self.found_at.get_mut(&sickness)
            {
                *found_at = now;
            }
            found.push(sickness);
        }
        found.extend(view.own.lacks_room.then_some(Sickness::DiskFull));
        let log_damage = self.local.log().damage();
        found.extend(log_damage.map(|detail| Sickness::Damaged { group: None, detail }));
        view.findings = self.date_findings(found);
        self.board.publish(view);
    }

    fn count_outages(&mut self, member_count: usize) {
        let out = self.links.list_out(self.now);
        let voters = self.groups.meta().known_voters();
        let working = voters.iter().filter(|voter| !out.contains(voter)).count();
        let elapsed =
            if is_majority(working, &voters) { DISK_SPACE_INTERVAL } else { Duration::ZERO };
        self.outages.advance(&out, elapsed, &self.links.list_linked(self.now), member_count);
    }

    fn find_link_sicknesses(&mut self) -> Vec<Sickness> {
        let now = self.now;
        let mut cut = self.links.list_cut(now);
        cut.retain(|_| !planted_bugs::CUT_LINK_GOES_UNSEEN.is_planted());
        let since = |peer| (peer, self.cut_at.get(&peer).copied().unwrap_or(now));
        self.cut_at = cut.into_iter().map(since).collect();
        let mut found: Vec<_> = self.cut_peers().map(|peer| Sickness::LinkCut { peer }).collect();
        let voters = self.groups.meta().known_voters();
        let reached = voters.iter().filter(|voter| !self.links.is_unlinked(**voter, now)).count();
        if !voters.is_empty() && !is_majority(reached, &voters) {
            found.push(Sickness::CutOff);
        }
        found
    }

    /// After a restart of a peer, each node needs a moment to connect. That is no cut.
    fn cut_peers(&self) -> impl Iterator<Item = NodeId> {
        let lasting = self.cut_at.iter().filter(|(_, at)| self.now - **at >= LINK_CUT_AFTER);
        lasting.map(|(peer, _)| *peer)
    }

    fn begin_view(&mut self, space: SpaceLevel, groups: &[Arc<Group>]) -> HealthView {
        let now = self.now;
        let is_stalled = self.disk.is_stalled(now);
        let lacks_room = space != SpaceLevel::Ample;
        let cut_links = u32::try_from(self.cut_peers().count()).unwrap_or(u32::MAX);
        if is_stalled || lacks_room || cut_links > 0 {
            self.sick_at = Some(now);
        }
        let own = HealthReport {
            is_disk_slow: self.disk.is_slow(now),
            lacks_room,
            is_disk_full: space == SpaceLevel::Full,
            is_recovering: self.sick_at.is_some_and(|at| now - at < RECOVERY_TIME),
            cut_links,
            heard: self.links.list_heard(now),
            silent: self.links.list_silent(now),
            replicas: groups.iter().map(|group| (group.id(), describe_replica(group))).collect(),
            is_disk_stalled: self.disk.has_stalled_recently(now),
            outages: self.outages.own.clone(),
        };
        let node_id = self.local.id();
        let peers = self.links.list_linked(now);
        let one_way_peers = self.links.list_one_way(now);
        let outages = self.outages.agreed.clone();
        HealthView { node_id, is_stalled, own, peers, one_way_peers, outages, findings: Vec::new() }
    }

    /// Logs what has begun and what has ended.
    fn date_findings(&mut self, found: Vec<Sickness>) -> Vec<HealthFinding> {
        let mut before = std::mem::take(&mut self.found_at);
        for sickness in found {
            let found_at = before.remove(&sickness).unwrap_or_else(|| {
                tracing::warn!(%sickness, "node is sick");
                self.now
            });
            self.found_at.insert(sickness, found_at);
        }
        for sickness in before.keys() {
            tracing::info!(%sickness, "sickness has ended");
        }
        let describe = |(sickness, at): (&Sickness, &Duration)| HealthFinding {
            sickness: sickness.clone(),
            duration: self.now - *at,
        };
        self.found_at.iter().map(describe).collect()
    }
}

fn describe_replica(group: &Group) -> ReplicaReport {
    let health = group.health();
    ReplicaReport {
        is_wrong: health.is_wrong(),
        is_frozen: health.is_frozen(),
        is_behind: group.is_behind(),
        last_index: group.last_index(),
        digest: health.digest(),
    }
}

/// Tells a replica what it may do, and returns what is wrong with it.
fn judge_replica(group: &Group, view: &HealthView, disk: DiskState) -> Option<Sickness> {
    let id = group.id();
    let health = group.health();
    let voters = group.known_voters();
    let verdict = health.digest().map(|own| view.compare_hashes(id, own, &voters));
    if verdict == Some(HashVerdict::Outvoted) && !planted_bugs::WRONG_HASH_SERVES.is_planted() {
        health.mark_diverged();
    }
    let has_peers = group.known_members().len() > 1;
    health.update(view.is_stalled, view.assess_other_voters(id, &voters), has_peers);
    group.follow_health(disk, view.lacks_room(&voters));
    if health.has_diverged() {
        Some(Sickness::Diverged { group: id })
    } else if let Some(detail) = group.shard().damage() {
        Some(Sickness::Damaged { group: Some(id), detail })
    } else {
        (verdict == Some(HashVerdict::Undecided)).then_some(Sickness::ReplicasDiffer { group: id })
    }
}

/// Watches whether the log's writes advance. All times are those of the monitor's ticks.
#[derive(Default)]
struct DiskWatch {
    syncs: u64,
    /// When the log was last seen idle, or had finished a sync.
    advanced_at: Duration,
    slow_at: Option<Duration>,
    stalled_at: Option<Duration>,
}

impl DiskWatch {
    fn observe(&mut self, progress: WriteProgress, now: Duration) {
        let has_synced = std::mem::replace(&mut self.syncs, progress.syncs) != progress.syncs;
        if has_synced || !progress.is_busy || planted_bugs::STALL_GOES_UNSEEN.is_planted() {
            self.advanced_at = now;
        }
        if now - self.advanced_at >= DISK_SLOW_AFTER {
            self.slow_at = Some(now);
        }
        if self.is_stalled(now) {
            self.stalled_at = Some(now);
        }
    }

    fn is_stalled(&self, now: Duration) -> bool {
        now - self.advanced_at >= DISK_STALLED_AFTER
    }

    /// Stays true between the syncs of a disk that stalls in each, so that its alarm does not flap.
    fn has_stalled_recently(&self, now: Duration) -> bool {
        self.stalled_at.is_some_and(|at| now - at < DISK_SLOW_MEMORY)
    }

    /// Whether a sync has recently taken long. Peers learn this before their own disks count as
    /// stalled, so none steps back for a disk that is as slow as its own.
    fn is_slow(&self, now: Duration) -> bool {
        self.slow_at.is_some_and(|at| now - at < DISK_SLOW_MEMORY)
    }
}
