//! Random but reproducible timing of a replay: when conversations start and pause, when users are
//! offline, and which messages they read. The same seed gives the same plan.

use std::collections::HashMap;
use std::time::Duration;

use clap::Args;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_device::Offline;

use super::corpus::{Corpus, RecordedConversation};
use crate::limits::PRESENCE_MIN;
use crate::options::{number, seconds};

/// The longest expected offline period, as a multiple of the mean. Only 1 period in 440,000 is
/// longer.
const OFFLINE_MEANS_MAX: u32 = 13;

/// The timing of a replay.
#[derive(Debug, Clone, Copy, Args)]
pub struct PlanOptions {
    /// Factor by which pauses are shortened
    #[arg(long, value_name = "X", default_value = "12", value_parser = number(0.01, 1e6))]
    pub speedup: f64,
    /// Longest pause between two messages before --speedup shortens it, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = seconds)]
    pub pause_max: Duration,
    /// Share of the time that each user is offline
    #[arg(long, value_name = "F", default_value = "0.3", value_parser = number(0.0, 0.9))]
    pub offline_fraction: f64,
    /// Mean length of an offline period, in seconds or with a unit; lengths are random
    #[arg(long, value_name = "TIME", default_value = "4", value_parser = seconds)]
    pub offline_mean: Duration,
    /// Seed of all random choices
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
}

impl PlanOptions {
    /// Longest expected time without any event: the longest pause plus the longest offline period.
    pub(super) fn longest_silence(&self) -> Duration {
        self.pause_max.div_f64(self.speedup) + self.offline_mean.saturating_mul(OFFLINE_MEANS_MAX)
    }
}

/// The timing of one conversation.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct ConversationTiming {
    /// Time before the first message.
    pub(super) start: Duration,
    /// For each message, the time since the previous one was submitted; zero for the first.
    pub(super) pauses: Vec<Duration>,
}

impl ConversationTiming {
    fn length(&self) -> Duration {
        self.pauses.iter().sum()
    }
}

/// Plans all conversations, in the order of the corpus. The longest one starts at once. The others
/// start at random times, early enough to end before the longest one if no user is offline.
pub(super) fn plan_conversations(
    corpus: &Corpus,
    options: &PlanOptions,
) -> Vec<ConversationTiming> {
    let mut random = StdRng::seed_from_u64(options.seed);
    let timing = |conversation| ConversationTiming {
        start: Duration::ZERO,
        pauses: plan_pauses(conversation, options),
    };
    let mut timings: Vec<_> = corpus.conversations.iter().map(timing).collect();
    let longest = timings.iter().map(ConversationTiming::length).max().unwrap_or_default();
    for timing in &mut timings {
        let latest_start = longest.saturating_sub(timing.length());
        timing.start = latest_start.mul_f64(random.random_range(0.0..=1.0));
    }
    timings
}

fn plan_pauses(conversation: &RecordedConversation, options: &PlanOptions) -> Vec<Duration> {
    let messages = &conversation.messages;
    let first = messages.first().map(|_| Duration::ZERO);
    let later = messages.iter().zip(messages.iter().skip(1)).map(|(previous, next)| {
        let seconds = u64::try_from(next.at.saturating_sub(previous.at)).unwrap_or(0);
        Duration::from_secs(seconds).min(options.pause_max).div_f64(options.speedup)
    });
    first.into_iter().chain(later).collect()
}

/// Decides which messages of a conversation are marked as read. A message counts as read if its
/// recipient writes something later in the same conversation.
pub(super) fn plan_reads(conversation: &RecordedConversation) -> Vec<bool> {
    let messages = conversation.messages.iter().enumerate();
    let last_by_sender: HashMap<usize, usize> =
        messages.clone().map(|(n, message)| (message.from, n)).collect();
    messages
        .map(|(n, message)| last_by_sender.get(&message.to).is_some_and(|last| *last > n))
        .collect()
}

/// A period online, followed by a period offline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PresencePeriod {
    /// Zero only in the first period of a user who starts offline.
    pub(super) online: Duration,
    /// How the connection ends.
    pub(super) disconnect: Offline,
    pub(super) offline: Duration,
}

/// The endless sequence of a user's periods. Lengths are exponentially distributed above
/// [`PRESENCE_MIN`]; their means are chosen so that users are offline for the requested share of
/// the time.
#[derive(Debug)]
pub(super) struct PresencePlan {
    random: StdRng,
    offline_mean: Duration,
    online_mean: Duration,
    starts_offline: bool,
}

impl PresencePlan {
    /// Creates the plan for `user`. Returns `None` if the options keep users always online.
    pub(super) fn new(options: &PlanOptions, user: u64) -> Option<PresencePlan> {
        let fraction = options.offline_fraction;
        if fraction <= 0.0 {
            return None;
        }
        let mut random = StdRng::seed_from_u64(options.seed ^ user.wrapping_add(1).rotate_left(32));
        let starts_offline = random.random_bool(fraction.clamp(0.0, 1.0));
        let offline_mean = options.offline_mean.max(PRESENCE_MIN);
        let online_mean = offline_mean.mul_f64((1.0 - fraction).max(0.0) / fraction);
        let online_mean = online_mean.max(PRESENCE_MIN);
        Some(PresencePlan { random, offline_mean, online_mean, starts_offline })
    }

    fn random_length(&mut self, mean: Duration) -> Duration {
        let mean_above_min = mean.saturating_sub(PRESENCE_MIN);
        let uniform: f64 = self.random.random_range(f64::MIN_POSITIVE..1.0);
        PRESENCE_MIN + mean_above_min.mul_f64(-uniform.ln())
    }
}

impl Iterator for PresencePlan {
    type Item = PresencePeriod;

    fn next(&mut self) -> Option<PresencePeriod> {
        let online = if std::mem::take(&mut self.starts_offline) {
            Duration::ZERO
        } else {
            self.random_length(self.online_mean)
        };
        let disconnect =
            if self.random.random_bool(0.5) { Offline::Goodbye } else { Offline::Drop };
        let offline = self.random_length(self.offline_mean);
        Some(PresencePeriod { online, disconnect, offline })
    }
}

#[cfg(test)]
mod tests {
    use super::super::corpus::CorpusBuilder;
    use super::*;

    fn sample_options() -> PlanOptions {
        PlanOptions {
            pause_max: Duration::from_secs(2),
            speedup: 4.0,
            offline_fraction: 0.3,
            offline_mean: Duration::from_secs(4),
            seed: 7,
        }
    }

    fn sample_corpus() -> Corpus {
        let mut corpus = CorpusBuilder::default();
        for (at, from, to) in
            [(10, "a", "b"), (11, "a", "b"), (500, "b", "a"), (400, "b", "a"), (401, "a", "b")]
        {
            corpus.push("long", from, to, at, String::new());
        }
        corpus.push("short", "c", "a", 0, String::new());
        corpus.finish()
    }

    #[test]
    fn pauses_are_capped_scaled_and_never_negative() {
        let timings = plan_conversations(&sample_corpus(), &sample_options());
        let milliseconds: Vec<_> = timings[0].pauses.iter().map(Duration::as_millis).collect();
        assert_eq!(milliseconds, [0, 250, 500, 0, 250]);
        assert_eq!(timings[0].start, Duration::ZERO, "the longest starts at once");
        assert!(timings[1].start <= Duration::from_secs(1));
        assert_eq!(
            timings,
            plan_conversations(&sample_corpus(), &sample_options()),
            "the plan is reproducible"
        );
    }

    #[test]
    fn answered_messages_are_read() {
        assert_eq!(plan_reads(&sample_corpus().conversations[0]), [true, true, true, true, false]);
        assert_eq!(plan_reads(&sample_corpus().conversations[1]), [false]);
    }

    #[test]
    fn users_are_offline_for_the_requested_share_of_the_time() {
        let mut online = 0.0;
        let mut offline = 0.0;
        let mut goodbyes = 0;
        let mut start_offline = 0;
        let users = 400;
        for user in 0..users {
            for (n, period) in
                PresencePlan::new(&sample_options(), user).unwrap().take(50).enumerate()
            {
                assert!(period.offline >= PRESENCE_MIN);
                assert!(period.online >= PRESENCE_MIN || (n == 0 && period.online.is_zero()));
                start_offline += u32::from(period.online.is_zero());
                online += period.online.as_secs_f64();
                offline += period.offline.as_secs_f64();
                goodbyes += u32::from(period.disconnect == Offline::Goodbye);
            }
        }
        let fraction = offline / (online + offline);
        assert!((0.28..0.32).contains(&fraction), "{fraction}");
        assert!((8_000..12_000).contains(&goodbyes), "{goodbyes} of 20,000");
        assert!((80..160).contains(&start_offline), "{start_offline} of {users}");
    }

    #[test]
    fn users_are_always_online_at_fraction_zero() {
        let options = PlanOptions { offline_fraction: 0.0, ..sample_options() };
        assert!(PresencePlan::new(&options, 1).is_none());
    }
}
