//! Histories of pipelines, and of steps on several keys.
//!
//! A history has five keys. Scripts and transactions append their id to the *log* and to its *copy*.
//! Other writers append to the log only. The final log shows the order of all of them, and so tells
//! what the copy held at each point. `MSET` writes its id to the two keys of the *pair*.
//! Scripts and transactions also publish their id, and share a *counter* with increments by gRPC.

use std::collections::BTreeSet;

use super::appends::{AppendHistory, AppendOutcome, CallSpan, ID_BYTES, format_id};

/// What an increment by gRPC adds to the counter. A step adds 1, so the sum shows both counts.
pub const GRPC_INCREMENT: i64 = 1_000_000;

/// What a step does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MultiKeyCall {
    /// Appends to the log and the copy, with `EVAL`.
    Script,
    /// Appends to the log and the copy, with `MULTI`.
    Transaction,
    /// Appends to the log only, with `APPEND` or by gRPC.
    AppendToLog,
    /// `MGET` of the log and the copy.
    ReadLengths,
    /// `MSET` of the pair.
    WritePair,
    /// `MGET` of the pair.
    ReadPair,
}

/// What a client has learned from a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MultiKeyOutcome {
    /// The lengths that the step has found, before it appended anything.
    Lengths {
        /// The length of the log.
        log: usize,
        /// `None` if the step has not touched the copy.
        copy: Option<usize>,
    },
    /// `MSET` was acknowledged.
    PairWritten,
    /// The ids in the pair. 0: the key is missing.
    PairFound([u64; 2]),
    /// The step got `TRYAGAIN`, or its condition failed.
    NoEffect,
    /// The step got another error or no reply. It may still take effect.
    Unknown,
    /// A reply that the step may never get.
    Unexpected(String),
}

#[derive(Debug)]
struct MultiKeyStep {
    span: CallSpan,
    call: MultiKeyCall,
    outcome: MultiKeyOutcome,
}

/// The steps of all clients.
#[derive(Debug, Default)]
pub struct MultiKeyHistory {
    /// The same steps, as far as they concern the log.
    log: AppendHistory,
    steps: Vec<MultiKeyStep>,
}

impl MultiKeyHistory {
    /// Records the beginning of a step, and returns its id. Ids must rise within a pipeline.
    pub fn invoke(&mut self) -> u64 {
        self.log.invoke()
    }

    /// Records the end of a step. `pipeline` is the id of the first step that was sent with it.
    pub fn finish(&mut self, pipeline: u64, id: u64, call: MultiKeyCall, outcome: MultiKeyOutcome) {
        let in_log = match outcome {
            MultiKeyOutcome::Lengths { log, .. } if call == MultiKeyCall::ReadLengths => {
                AppendOutcome::Found(log)
            }
            MultiKeyOutcome::Lengths { log, .. } => AppendOutcome::AppendedAt(log),
            MultiKeyOutcome::Unknown | MultiKeyOutcome::Unexpected(_) => AppendOutcome::Unknown,
            MultiKeyOutcome::PairWritten
            | MultiKeyOutcome::PairFound(_)
            | MultiKeyOutcome::NoEffect => AppendOutcome::Aborted,
        };
        let span = self.log.finish_in_pipeline(pipeline, id, in_log);
        self.steps.push(MultiKeyStep { span, call, outcome });
    }

    /// The number of steps, whatever their outcome.
    #[must_use]
    pub fn count_steps(&self) -> usize {
        self.steps.len()
    }

    /// The number of scripts that are known to have taken effect.
    #[must_use]
    pub fn count_committed_scripts(&self) -> usize {
        let scripts = self.steps.iter().filter(|step| step.call == MultiKeyCall::Script);
        scripts.filter(|step| matches!(step.outcome, MultiKeyOutcome::Lengths { .. })).count()
    }

    /// `log` and `copy` were read in one step, after all others had ended.
    ///
    /// # Errors
    /// Says why the history is not strictly serializable.
    pub fn check(&self, log: &[u8], copy: &[u8]) -> Result<(), String> {
        self.log.check(log)?;
        let copied_ids: BTreeSet<Vec<u8>> = self
            .steps
            .iter()
            .filter(|step| matches!(step.call, MultiKeyCall::Script | MultiKeyCall::Transaction))
            .map(|step| format_id(step.span.id).into_bytes())
            .collect();
        // The check of the log has shown that each length lies within the log.
        let copy_at = |log_length: usize| -> Vec<u8> {
            let ids = log[..log_length].chunks(ID_BYTES);
            ids.filter(|id| copied_ids.contains(*id)).flatten().copied().collect()
        };
        if copy_at(log.len()) != copy {
            return Err("ends with different steps in the log and in its copy".to_owned());
        }
        for step in &self.steps {
            match step.outcome {
                MultiKeyOutcome::Lengths { log, copy: Some(copy) }
                    if copy_at(log).len() != copy =>
                {
                    return Err(format!("shows half of a step to {step:?}"));
                }
                MultiKeyOutcome::PairFound([first, second]) if first != second => {
                    return Err(format!("shows half of an MSET to {step:?}"));
                }
                MultiKeyOutcome::PairFound([id, _]) => self.check_pair(step, id)?,
                MultiKeyOutcome::Unexpected(_) => return Err(format!("has {step:?}")),
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that `read` may find `id` in the pair.
    fn check_pair(&self, read: &MultiKeyStep, id: u64) -> Result<(), String> {
        let source = self.steps.iter().find(|step| {
            step.span.id == id
                && step.call == MultiKeyCall::WritePair
                && step.outcome != MultiKeyOutcome::NoEffect
                && !read.span.precedes(step.span)
        });
        if source.is_none() && id != 0 {
            return Err(format!("shows an MSET that has not run to {read:?}"));
        }
        for earlier in self.steps.iter().filter(|step| step.span.precedes(read.span)) {
            let has_other_id = match earlier.outcome {
                MultiKeyOutcome::PairWritten => earlier.span.id != id,
                MultiKeyOutcome::PairFound([found, _]) => found != id,
                _ => false,
            };
            // A write with an unknown outcome may take effect after any other step.
            let follows_source = source.is_none_or(|source| {
                source.outcome == MultiKeyOutcome::PairWritten && source.span.precedes(earlier.span)
            });
            if has_other_id && follows_source {
                return Err(format!("goes back from {earlier:?} to {read:?}"));
            }
        }
        Ok(())
    }
}

/// Compares the final counter with the numbers of committed steps and of increments by gRPC.
///
/// # Errors
/// An update was lost, or took effect twice.
pub fn check_counter(counter: &str, steps: usize, increments: u64) -> Result<(), String> {
    let expected = steps as i64 + increments.cast_signed() * GRPC_INCREMENT;
    if counter == expected.to_string() || (counter.is_empty() && expected == 0) {
        return Ok(());
    }
    Err(format!("ends with the counter at `{counter}` instead of {expected}"))
}

#[cfg(test)]
mod tests {
    use super::{MultiKeyCall::*, MultiKeyOutcome::*, *};

    /// Takes numbers of ids.
    fn found(log: usize, copy: usize) -> MultiKeyOutcome {
        Lengths { log: log * ID_BYTES, copy: Some(copy * ID_BYTES) }
    }

    fn encode(ids: &[u64]) -> Vec<u8> {
        ids.iter().flat_map(|id| format_id(*id).into_bytes()).collect()
    }

    /// The steps are one pipeline, and have the ids 1, 2 and so on.
    fn is_valid(steps: &[(MultiKeyCall, MultiKeyOutcome)], log: &[u64], copy: &[u64]) -> bool {
        let mut history = MultiKeyHistory::default();
        let ids: Vec<u64> = steps.iter().map(|_| history.invoke()).collect();
        for (id, (call, outcome)) in ids.into_iter().zip(steps) {
            history.finish(1, id, *call, outcome.clone());
        }
        history.check(&encode(log), &encode(copy)).is_ok()
    }

    #[test]
    fn a_step_is_whole_beside_a_writer_of_one_key() {
        let steps = |read| [(AppendToLog, Unknown), (Script, found(1, 0)), (ReadLengths, read)];
        assert!(is_valid(&steps(found(2, 1)), &[1, 2], &[2]));
        assert!(!is_valid(&steps(found(2, 0)), &[1, 2], &[2]));
        assert!(!is_valid(&steps(found(2, 1)), &[1, 2], &[]));
    }

    #[test]
    fn the_reply_tells_how_often_a_step_may_take_effect() {
        for (outcome, allowed) in [(NoEffect, 0..=0), (Unknown, 0..=1), (found(0, 0), 1..=1)] {
            let steps = [(Transaction, outcome)];
            for times in 0..=2 {
                let ids = vec![1; times];
                assert_eq!(is_valid(&steps, &ids, &ids), allowed.contains(&times), "{steps:?}");
            }
        }
    }

    #[test]
    fn a_pipeline_keeps_the_order_of_its_acknowledged_steps() {
        assert!(is_valid(&[(Script, Unknown), (Script, found(0, 0))], &[2, 1], &[2, 1]));
        assert!(!is_valid(&[(Script, found(1, 1)), (Script, found(0, 0))], &[2, 1], &[2, 1]));
        assert!(!is_valid(&[(Script, found(0, 0)), (ReadLengths, found(0, 0))], &[1], &[1]));
        assert!(!is_valid(&[(ReadLengths, found(1, 1)), (Script, found(0, 0))], &[2], &[2]));
    }

    #[test]
    fn a_lost_or_doubled_update_of_the_counter_is_found() {
        assert_eq!(check_counter("", 0, 0), Ok(()));
        assert_eq!(check_counter("2000003", 3, 2), Ok(()));
        for counter in ["", "1000003", "3000003", "2000002", "2000004", "1000004"] {
            assert!(check_counter(counter, 3, 2).is_err(), "{counter}");
        }
    }

    #[test]
    fn a_step_must_not_overwrite_a_conditional_put() {
        let put = (AppendToLog, Lengths { log: 0, copy: None });
        assert!(is_valid(&[put.clone(), (Script, found(1, 0))], &[1, 2], &[2]));
        assert!(!is_valid(&[put, (Script, found(0, 0))], &[2], &[2]));
    }

    #[test]
    fn concurrent_pipelines_may_run_in_any_order() {
        let mut history = MultiKeyHistory::default();
        let first = history.invoke();
        let second = history.invoke();
        history.finish(first, first, Script, found(1, 1));
        history.finish(second, second, Script, found(0, 0));
        let log = encode(&[second, first]);
        assert_eq!(history.check(&log, &log), Ok(()));
    }

    #[test]
    fn the_pair_has_the_last_acknowledged_write_or_an_unknown_one() {
        for ids in [[0, 0], [1, 1], [2, 2], [3, 3], [4, 4], [6, 6], [3, 1]] {
            let steps = [
                (WritePair, Unknown),
                (WritePair, PairWritten),
                (WritePair, PairWritten),
                (WritePair, NoEffect),
                (ReadPair, PairFound(ids)),
                (WritePair, PairWritten),
            ];
            assert_eq!(is_valid(&steps, &[], &[]), matches!(ids, [1, 1] | [3, 3]), "{ids:?}");
        }
    }

    #[test]
    fn a_pair_that_was_read_does_not_go_back() {
        let steps =
            [(WritePair, Unknown), (ReadPair, PairFound([1, 1])), (ReadPair, PairFound([0, 0]))];
        assert!(is_valid(&steps[..2], &[], &[]));
        assert!(!is_valid(&steps, &[], &[]));
    }
}
