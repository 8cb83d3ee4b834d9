//! Decides whether the next commit waits for the callers of the last one.
//!
//! Many callers send their next command once they have a reply. Without a wait, they split into
//! two halves that take turns, and each command waits for two commits:
//!
//! ```text
//!  taking turns   │ commit A │ commit B │ commit A │ commit B │
//!  gathered       │ commit A B │ wait │ commit A B │ wait │
//! ```
//! A wait only delays commands that arrive at random. So the rule judges each wait. If waits do not
//! pay, it pauses, and tries again after ever more commits.

use std::time::Duration;

#[cfg(test)]
mod tests;

/// A wait ends this long after the commit, or after the time of that commit if it is shorter. That
/// leaves the callers about 2 ms once their replies are sent.
const WAIT_MAX: Duration = Duration::from_micros(2_500);
/// A wait has paid if it has saved this many times the delay that it has caused.
const GAIN_FACTOR_MIN: u32 = 2;
/// More commands keep a core busy for about the time of a commit. It is then better to answer one half
/// of them while the other half is committed.
const GATHERED_COMMANDS_MAX: usize = 512;

/// The credit that a wait earns if it pays. The rule pauses when its credit is used up.
const CREDIT_GAIN: u32 = 4;
/// The credit that a wait in vain loses, for each time of a commit that the wait has taken.
const CREDIT_LOSS: u32 = 12;
const CREDIT_MAX: u32 = 64;

/// Commits without a wait before a trial. One chance meeting of two callers starts no trial.
const PAUSE_COMMITS_MIN: u32 = 8;
const PAUSE_GROWTH: u32 = 4;
/// Under a load that gains nothing, about one commit in a thousand is delayed.
const PAUSE_COMMITS_MAX: u32 = 2_048;

/// A commit whose callers are about to get their replies.
#[derive(Clone, Copy, Debug)]
pub struct FinishedCommit {
    /// A call is a request with one or more commands.
    pub calls: usize,
    /// The commands of all calls.
    pub commands: usize,
    /// How long the commit has taken.
    pub duration: Duration,
    /// The commands that have arrived during the commit.
    pub waiting: usize,
}

/// How many of the answered commands must be followed by new ones to end a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AwaitedShare {
    /// No straggler waits for two commits.
    All,
    /// For callers that do not always come back.
    Most,
}

/// The rule for one log.
#[derive(Debug)]
pub struct GatherRule {
    /// `None` until the first wait of a trial has been judged.
    credit: Option<u32>,
    /// The commits that are left until the next trial.
    pause: u32,
    next_pause: u32,
    share: AwaitedShare,
}

impl Default for GatherRule {
    fn default() -> Self {
        Self {
            credit: None,
            pause: PAUSE_COMMITS_MIN,
            next_pause: PAUSE_COMMITS_MIN,
            share: AwaitedShare::All,
        }
    }
}

impl GatherRule {
    /// Returns the wait that should follow `commit`, if any. Give it to [`Self::judge`] afterwards.
    pub fn plan(&mut self, commit: FinishedCommit) -> Option<GatherWait> {
        let is_lone = commit.calls <= 1 && commit.waiting == 0;
        if is_lone {
            if self.credit.is_none() {
                self.pause = self.pause.max(PAUSE_COMMITS_MIN);
            }
            return None;
        }
        if commit.commands + commit.waiting > GATHERED_COMMANDS_MAX || commit.duration.is_zero() {
            return None;
        }
        if self.pause > 0 {
            self.pause -= 1;
            return None;
        }
        Some(GatherWait::new(commit, self.share))
    }

    /// Learns from a wait that has ended.
    pub fn judge(&mut self, wait: &GatherWait) {
        let Some(first) = wait.first else { return };
        let delay = wait.now - first.at;
        if delay.is_zero() {
            return;
        }
        // The first wait joins the halves, which may pay only from the second one on.
        let has_joined = self.credit.is_none() && wait.is_complete();
        let credit = self.credit.unwrap_or(0);
        if has_joined || wait.has_paid(first) {
            self.earn_credit(credit);
            return;
        }
        let commits = delay.div_duration_f32(wait.commit_time).round().max(1.0) as u32;
        self.credit = credit.checked_sub(CREDIT_LOSS.saturating_mul(commits));
        if self.credit.is_none() {
            self.begin_pause();
        }
    }

    fn earn_credit(&mut self, credit: u32) {
        self.credit = Some(CREDIT_MAX.min(credit + CREDIT_GAIN));
        if credit == CREDIT_MAX {
            self.next_pause = PAUSE_COMMITS_MIN;
        }
    }

    fn begin_pause(&mut self) {
        // A share that has lately paid gets one more trial before the other one is tried.
        if self.next_pause > PAUSE_COMMITS_MIN {
            self.share = match self.share {
                AwaitedShare::All => AwaitedShare::Most,
                AwaitedShare::Most => AwaitedShare::All,
            };
        }
        self.pause = self.next_pause;
        self.next_pause = PAUSE_COMMITS_MAX.min(self.next_pause * PAUSE_GROWTH);
    }
}

/// So many commands were waiting at this time after the commit.
#[derive(Clone, Copy, Debug)]
struct WaitingCommands {
    count: usize,
    at: Duration,
}

/// One wait. All its times count from the end of the commit.
#[derive(Debug)]
pub struct GatherWait {
    commit_time: Duration,
    /// The wait is complete when this many commands are waiting.
    target: usize,
    /// With this many commands, most callers are back.
    count_with_most: usize,
    /// The commands that would have left without the wait.
    first: Option<WaitingCommands>,
    /// The count after the latest arrival.
    latest: WaitingCommands,
    now: Duration,
}

impl GatherWait {
    fn new(commit: FinishedCommit, share: AwaitedShare) -> Self {
        let count_with_all = commit.waiting + commit.commands;
        let count_with_most = count_with_all - commit.commands / 4;
        let target = match share {
            AwaitedShare::All => count_with_all,
            AwaitedShare::Most => count_with_most,
        };
        let waiting = WaitingCommands { count: commit.waiting, at: Duration::ZERO };
        Self {
            commit_time: commit.duration,
            target,
            count_with_most,
            first: (waiting.count > 0).then_some(waiting),
            latest: waiting,
            now: Duration::ZERO,
        }
    }

    /// Notes that `waiting` commands are there at the time `now`. Returns how much longer to wait
    /// for the next arrival, or `None` if the commands should leave.
    pub fn observe(&mut self, waiting: usize, now: Duration) -> Option<Duration> {
        self.now = self.now.max(now);
        if waiting != self.latest.count {
            self.latest = WaitingCommands { count: waiting, at: self.now };
        }
        self.first.get_or_insert(self.latest);
        let is_over = self.is_complete() || self.now >= self.limit();
        if is_over { None } else { Some(self.limit() - self.now) }
    }

    fn limit(&self) -> Duration {
        self.commit_time.min(WAIT_MAX)
    }

    fn is_complete(&self) -> bool {
        self.latest.count >= self.target
    }

    /// Each command that came has saved a commit, and each of the `first` ones was delayed.
    fn has_paid(&self, first: WaitingCommands) -> bool {
        let silence = self.now - self.latest.at;
        if self.latest.count < self.count_with_most || silence > self.limit() / 2 {
            return false;
        }
        let came = self.latest.count.saturating_sub(first.count);
        let saved = self.commit_time.saturating_mul(came as u32);
        let lost = (self.now - first.at).saturating_mul(first.count as u32);
        saved > lost.saturating_mul(GAIN_FACTOR_MIN)
    }
}
