//! Plans where the processes of one run crash.
//!
//! Each run has a target: a crash point that it must hit. The first crashes of a run are random,
//! some of them at the target. After that the run continues until it has crashed at the target.
//!
//! Most rare points are removals of files that a crash has left behind. To reach such a point, the
//! plan first causes a crash that leaves such files behind.

use switchboard_engine::internal::fs::sim::Random;

use super::point_names::{CrashPhase, CrashPoint};

use CrashPhase::{Open, Work};

/// Number of random crashes at the start of a run.
const RANDOM_CRASHES: u64 = 6;
/// After this many crashes, a run gives up its target.
const CRASHES_MAX: u64 = 30;
/// Maximum number of actions of one process. If the process has not reached its crash point by
/// then, it ends without a crash.
const ACTIONS_MAX: u64 = 120;
/// Replaces `ACTIONS_MAX` after the random crashes, when processes aim for the target.
const ACTIONS_TO_TARGET: u64 = 400;

/// The plan of one process, from its start to its crash.
pub(crate) struct ProcessPlan {
    /// Whether the process starts with an empty disk.
    pub(crate) new_disk: bool,
    pub(crate) crash_point: Option<CrashPoint>,
    /// How many times the process passes the crash point before it crashes there.
    pub(crate) passes: u64,
    /// Replaces `crash_point` once the data directory is open.
    pub(crate) crash_point_when_open: Option<CrashPoint>,
    pub(crate) action_count: u64,
}

/// What a crash does to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// Only the process dies. The next process sees everything that this process wrote, synced or
    /// not.
    Kill,
    /// Writes that were not synced may be lost.
    PowerCut,
}

/// What must happen before a process can reach a certain crash point.
#[derive(Clone, Copy)]
struct CrashPointSetup {
    new_disk: bool,
    /// A crash at one of these points makes the target reachable.
    crash_before_at: &'static [CrashPoint],
    /// Exclusive upper bound for how often the process passes the point in `crash_before_at` before
    /// it crashes there.
    passes_max: u64,
    crash_kind: CrashKind,
    /// How often a run tries to crash at the point.
    hits: u64,
}

impl CrashPointSetup {
    const NONE: Self = Self {
        new_disk: false,
        crash_before_at: &[],
        passes_max: 1,
        crash_kind: CrashKind::Kill,
        hits: 1,
    };
    const NEW_DISK: Self = Self { new_disk: true, ..Self::NONE };
}

/// A crash at these points leaves an unfinished new segment.
const NEW_SEGMENT: &[CrashPoint] = &[
    (Work, "new segment", "create"),
    (Work, "new segment", "write"),
    (Work, "new segment", "sync"),
];

/// A crash at these points leaves an unfinished checkpoint.
const NEW_CHECKPOINT: &[CrashPoint] =
    &[(Work, "checkpoint", "create"), (Work, "checkpoint", "write"), (Work, "checkpoint", "sync")];

/// Returns what must happen before a process can reach a point. `None` if normal work reaches it.
fn setup_for(point: CrashPoint) -> Option<CrashPointSetup> {
    let after_crash_at =
        |points| CrashPointSetup { crash_before_at: points, ..CrashPointSetup::NONE };
    Some(match point {
        (Open, "lock" | "segment header" | "frame of entries", _) => CrashPointSetup::NEW_DISK,
        (Open, "disk id", how) if how != "remove" => CrashPointSetup::NEW_DISK,
        // An earlier process crashed before it had written the disk id. Opening removes its
        // leftovers: the first segment and the temporary disk id file.
        (Open, "disk id" | "surplus segment", "remove") => CrashPointSetup {
            crash_before_at: &[
                (Open, "disk id", "create"),
                (Open, "disk id", "write"),
                (Open, "disk id", "sync"),
            ],
            ..CrashPointSetup::NEW_DISK
        },
        // Opening recycles a segment only if no next segment is prepared. So the preceding crash
        // must undo the rename of the prepared segment.
        (Open, "recycled segment", _) => CrashPointSetup {
            crash_before_at: &[
                (Work, "recycled segment", "rename"),
                (Work, "recycled segment", "sync directory"),
            ],
            crash_kind: CrashKind::PowerCut,
            ..CrashPointSetup::NONE
        },
        (Open, "new segment", "remove") => after_crash_at(NEW_SEGMENT),
        // If a reader held a segment before the crash, the next start can recycle this segment. The
        // unfinished new segment is then removed only later, during work.
        (Work, "new segment", "remove") => {
            CrashPointSetup { passes_max: 12, ..after_crash_at(NEW_SEGMENT) }
        }
        // Only few power cuts undo the rename of the newer checkpoint, and keep this removal.
        (Open, "older checkpoint", _) => CrashPointSetup {
            hits: CRASHES_MAX,
            ..after_crash_at(&[
                (Work, "checkpoint", "rename"),
                (Work, "checkpoint", "sync directory"),
            ])
        },
        (Work, "checkpoint", "remove") => after_crash_at(NEW_CHECKPOINT),
        // Opening takes the checkpoint that the process before it has not finished.
        (Open, "checkpoint" | "frame with a checkpoint mark" | "frame with a purge", _) => {
            after_crash_at(NEW_CHECKPOINT)
        }
        (Open, "body file, rewriting", _) => after_crash_at(&[
            (Work, "body file, rewriting", "write"),
            (Work, "body file, rewriting", "sync"),
        ]),
        (Open, "id file", _) => after_crash_at(&[
            (Work, "id file", "write"),
            (Work, "id file", "sync"),
            (Work, "checkpoint", "write"),
        ]),
        (Open, "body file" | "body file, copying", _) => after_crash_at(&[
            (Work, "body file, copying", "write"),
            (Work, "body file, copying", "sync"),
        ]),
        _ => return None,
    })
}

/// Chooses the crash point that a run must hit. Hard-to-reach points are chosen more often.
fn choose_target(seed: u64, points: &[CrashPoint]) -> Option<CrashPoint> {
    let weighted: Vec<CrashPoint> = points
        .iter()
        .flat_map(|point| std::iter::repeat_n(*point, target_weight(*point)))
        .collect();
    weighted.get((seed % weighted.len().max(1) as u64) as usize).copied()
}

fn target_weight(point: CrashPoint) -> usize {
    match point {
        (Work, "new segment", "remove") => 4,
        (Work, "frame with a drop" | "recycled segment" | "surplus segment", _) => 2,
        _ if setup_for(point).is_some() => 2,
        _ => 1,
    }
}

/// Plans the processes of one run.
pub(crate) struct CrashPlan<'a> {
    points: &'a [CrashPoint],
    target: Option<CrashPoint>,
    crash_count: u64,
    target_hits: u64,
    /// Whether the last crash has left the files that are needed to reach the target.
    is_set_up: bool,
}

impl<'a> CrashPlan<'a> {
    pub(crate) fn new(seed: u64, points: &'a [CrashPoint]) -> Self {
        let target = choose_target(seed, points);
        Self { points, target, crash_count: 0, target_hits: 0, is_set_up: false }
    }

    pub(crate) fn crash_count(&self) -> u64 {
        self.crash_count
    }

    /// Plans the next process. `None` at the end of the run.
    pub(crate) fn next_process(&mut self, random: &mut Random) -> Option<ProcessPlan> {
        if self.crash_count < RANDOM_CRASHES {
            return Some(self.plan_random_process(random));
        }
        let target = self.target?;
        let wanted_hits = setup_for(target).map_or(1, |setup| setup.hits);
        if self.target_hits >= wanted_hits || self.crash_count >= CRASHES_MAX {
            return None;
        }
        Some(self.plan_process_to_target(target, random))
    }

    fn plan_random_process(&self, random: &mut Random) -> ProcessPlan {
        // Some points are only reachable after a crash at another point.
        let crash_point =
            if random.one_in(4) { random_point(self.points, random) } else { self.target };
        let is_at_start = crash_point.is_some_and(|(phase, ..)| phase == Open);
        let passes =
            if is_at_start { random.below(4) / 2 } else { random.below(4) * random.below(3) };
        let action_count = if random.one_in(4) { random.below(5) } else { ACTIONS_MAX };
        // Opening has files to remove only if the previous process crashed in the `Work` phase.
        let crash_point_when_open =
            if is_at_start { random_point_during_work(self.points, random) } else { None };
        ProcessPlan { new_disk: false, crash_point, passes, crash_point_when_open, action_count }
    }

    fn plan_process_to_target(&self, target: CrashPoint, random: &mut Random) -> ProcessPlan {
        let setup = setup_for(target).unwrap_or(CrashPointSetup::NONE);
        let crash_before = random_point(setup.crash_before_at, random);
        let passes = random.below(setup.passes_max);
        let at_target = ProcessPlan {
            new_disk: false,
            crash_point: Some(target),
            passes: 0,
            crash_point_when_open: None,
            action_count: ACTIONS_TO_TARGET,
        };
        if self.is_set_up {
            return at_target;
        }
        if setup.new_disk {
            let crash_point = crash_before.or(Some(target));
            return ProcessPlan { new_disk: true, crash_point, ..at_target };
        }
        match (target.0, crash_before) {
            // This process may hit the target while opening. If not, it crashes in the `Work`
            // phase, which sets up the target for the next process.
            (Open, Some(_)) => ProcessPlan { crash_point_when_open: crash_before, ..at_target },
            (Open, None) => {
                let crash_point_when_open = random_point_during_work(self.points, random);
                ProcessPlan { crash_point_when_open, ..at_target }
            }
            (Work, Some(_)) => ProcessPlan { crash_point: crash_before, passes, ..at_target },
            (Work, None) => at_target,
        }
    }

    /// Records where a process has crashed, or that it ended without a crash. Returns what the
    /// crash does to the disk.
    pub(crate) fn record_process_end(
        &mut self,
        crashed_at: Option<CrashPoint>,
        random: &mut Random,
    ) -> CrashKind {
        self.crash_count += 1;
        self.target_hits += u64::from(crashed_at.is_some() && crashed_at == self.target);
        let setup = self.target.and_then(setup_for);
        let completed =
            setup.filter(|setup| crashed_at.is_some_and(|at| setup.crash_before_at.contains(&at)));
        self.is_set_up = completed.is_some();
        let random_kind = if random.one_in(3) { CrashKind::Kill } else { CrashKind::PowerCut };
        match completed {
            Some(setup) if self.crash_count > RANDOM_CRASHES => setup.crash_kind,
            _ => random_kind,
        }
    }
}

fn random_point_during_work(points: &[CrashPoint], random: &mut Random) -> Option<CrashPoint> {
    let during_work: Vec<CrashPoint> =
        points.iter().copied().filter(|(phase, ..)| *phase == Work).collect();
    random_point(&during_work, random)
}

fn random_point(points: &[CrashPoint], random: &mut Random) -> Option<CrashPoint> {
    if points.is_empty() {
        return None;
    }
    points.get(random.below(points.len() as u64) as usize).copied()
}
