//! The text of the alarm `memory`: which limit is near, which data has grown, and what helps.

use std::{cmp::Reverse, time::Duration};

use switchboard_engine::internal::{MemorySample, StateMemory};
use tokio::time::Instant;

use crate::limits::STATE_MEMORY_ALARM_PERCENT;

/// The length of [`StateMemory::by_kind`].
const KIND_COUNT: usize = 7;
/// Growth is measured from the lowest figure of the present period and the last.
const GROWTH_PERIOD: Duration = Duration::from_hours(12);
/// The alarm names a kind of data, or its growth, from this part of all data on.
const NOTABLE_DIVISOR: u64 = 20;

type BytesByKind = [(&'static str, u64); KIND_COUNT];

/// The limit at which this node refuses growth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemoryRefusal {
    /// The configured limit for values.
    Values,
    /// A node that holds the shard has reached its limit for all that is stored.
    State,
    /// The budget for the marks of calls.
    Marks,
    /// The process of a node has almost no memory left.
    Resident,
}

/// How full the memory is, for the status and its alarms.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryPressure {
    /// What the replicas on this node take.
    pub(super) stored: StateMemory,
    /// The limit of this node for `stored`.
    pub(super) stored_bytes_max: u64,
    /// True if the values of this node, or those of the cluster, have almost reached a configured limit.
    pub(super) values_near_limit: bool,
    /// What each kind of data has gained lately. See [`RecentLows`].
    pub(super) growth: BytesByKind,
    /// The memory of this process.
    pub(super) process: MemorySample,
    /// `None` as soon as there is room again.
    pub(super) refusal: Option<MemoryRefusal>,
}

/// The least memory that each kind of data has taken lately.
#[derive(Default)]
pub(super) struct RecentLows {
    /// `None` before the first sample.
    period_began_at: Option<Instant>,
    present: BytesByKind,
    last: BytesByKind,
}

impl RecentLows {
    pub(super) fn add_sample(&mut self, stored: StateMemory, now: Instant) {
        let sample = stored.by_kind();
        if self.period_began_at.is_none_or(|at| now >= at + GROWTH_PERIOD) {
            self.last = if self.period_began_at.is_some() { self.present } else { sample };
            self.present = sample;
            self.period_began_at = Some(now);
        }
        for ((_, low), (_, bytes)) in self.present.iter_mut().zip(sample) {
            *low = bytes.min(*low);
        }
    }

    pub(super) fn measure_growth(&self, stored: StateMemory) -> BytesByKind {
        let mut growth = stored.by_kind();
        for (at, (_, bytes)) in growth.iter_mut().enumerate() {
            let (_, present_low) = self.present[at];
            let (_, last_low) = self.last[at];
            *bytes = bytes.saturating_sub(present_low.min(last_low));
        }
        growth
    }
}

impl MemoryPressure {
    /// The text of the alarm, if the memory is short.
    pub(super) fn explain(&self) -> Option<String> {
        let refusal = self.refusal.and_then(|refusal| self.explain_refusal(refusal));
        refusal.or_else(|| self.explain_shortage())
    }

    fn explain_refusal(&self, refusal: MemoryRefusal) -> Option<String> {
        let data = self.describe_data();
        Some(match refusal {
            MemoryRefusal::Values => {
                "the values have reached `limits.value_memory_bytes_max`, and \
                                      writes are refused: delete some, or raise the limit"
                    .to_owned()
            }
            MemoryRefusal::State => format!(
                "a node has reached its memory limit, so new values, messages and devices are \
                 refused. {data}. {}, or give the smallest node more memory",
                self.advise()
            ),
            MemoryRefusal::Marks => format!(
                "the marks of repeatable calls have used up their part of the memory, so calls that \
                 need a new one are refused. {data}. Wait until marks expire, or give the smallest \
                 node more memory"
            ),
            // The node that is exhausted explains the refusals that it causes.
            MemoryRefusal::Resident if !self.process.is_exhausted() => return None,
            MemoryRefusal::Resident => {
                self.explain_process(", so its data cannot grow, and receipts may be dropped")
            }
        })
    }

    fn explain_shortage(&self) -> Option<String> {
        if self.process.is_almost_full() {
            Some(self.explain_process(""))
        } else if self.stored.total() > self.stored_bytes_max / 100 * STATE_MEMORY_ALARM_PERCENT {
            Some(format!(
                "the memory is filling up. At its limit, new values, messages and devices are \
                 refused. {}. {}, or give this node more memory",
                self.describe_data(),
                self.advise()
            ))
        } else if self.values_near_limit {
            let text = "the values have almost reached `limits.value_memory_bytes_max`: delete some, \
                        or raise the limit";
            Some(text.to_owned())
        } else {
            None
        }
    }

    fn explain_process(&self, effect: &str) -> String {
        format!(
            "this node uses {} of its {} MiB of memory{effect}. {}. {}, or give it more memory",
            self.process.resident_bytes >> 20,
            self.process.machine_bytes.unwrap_or(0) >> 20,
            self.describe_data(),
            self.advise()
        )
    }

    /// The notable kinds, the one with most bytes first.
    fn list_notable(&self, kinds: BytesByKind) -> Vec<(&'static str, u64)> {
        let mut kinds = Vec::from(kinds);
        kinds.retain(|(_, bytes)| *bytes > self.stored.total() / NOTABLE_DIVISOR);
        kinds.sort_by_key(|(_, bytes)| Reverse(*bytes));
        kinds
    }

    fn describe_data(&self) -> String {
        let list = |kinds| {
            let describe = |(kind, bytes): (&str, u64)| {
                format!("{} {} MiB", kind.replace('_', " "), bytes.div_ceil(1 << 20))
            };
            Vec::from_iter(self.list_notable(kinds).into_iter().map(describe)).join(", ")
        };
        let used = self.stored.total() >> 20;
        let limit = self.stored_bytes_max >> 20;
        let usage = format!("The data on this node takes {used} of {limit} MiB");
        match (list(self.stored.by_kind()).as_str(), list(self.growth).as_str()) {
            ("", _) => usage,
            (kinds, "") => format!("{usage} ({kinds})"),
            (kinds, growth) if kinds == growth => format!("{usage}, all grown lately ({kinds})"),
            (kinds, growth) => format!("{usage} ({kinds}). Grown lately: {growth}"),
        }
    }

    /// What frees the kind of data that has grown most, or else the largest.
    fn advise(&self) -> &'static str {
        let grown = self.list_notable(self.growth);
        let (kind, _) = grown.first().copied().unwrap_or_else(|| self.stored.largest_kind());
        // A message to an unknown user also stores that user.
        let is_backlog = grown.iter().any(|(kind, _)| *kind == "messages");
        match kind {
            "values" => "Delete values",
            _ if is_backlog || kind == "messages" => {
                "Let devices fetch their messages, purge mailboxes"
            }
            "message_ids" | "marks" => "Wait until they expire",
            _ => "Erase users that are gone",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn stored(value_mib: u64, message_mib: u64) -> StateMemory {
        StateMemory { values: value_mib * MIB, messages: message_mib * MIB, ..Default::default() }
    }

    fn explain(lows: &RecentLows, stored: StateMemory) -> Option<String> {
        let pressure = MemoryPressure {
            stored,
            stored_bytes_max: 100 * MIB,
            values_near_limit: false,
            growth: lows.measure_growth(stored),
            process: MemorySample::default(),
            refusal: None,
        };
        pressure.explain()
    }

    #[test]
    fn the_early_alarm_names_the_data_that_has_grown_although_other_data_is_larger() {
        let mut lows = RecentLows::default();
        lows.add_sample(stored(50, 0), Instant::now());
        assert_eq!(explain(&lows, stored(50, 24)), None);
        let text = explain(&lows, stored(50, 26)).unwrap();
        let expected = "76 of 100 MiB (values 50 MiB, messages 26 MiB). Grown lately: messages 26 \
                        MiB. Let devices fetch";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn old_growth_is_forgotten() {
        let start = Instant::now();
        let mut lows = RecentLows::default();
        lows.add_sample(stored(0, 0), start);
        lows.add_sample(stored(80, 0), start + GROWTH_PERIOD);
        assert!(explain(&lows, stored(80, 0)).unwrap().contains("grown lately"));
        lows.add_sample(stored(80, 0), start + 2 * GROWTH_PERIOD);
        let text = explain(&lows, stored(80, 0)).unwrap();
        assert!(text.contains("(values 80 MiB). Delete values"), "{text}");
    }
}
