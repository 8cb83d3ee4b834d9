//! Fails a seed that has found no violation only because it has checked too few of its histories.

use anyhow::{Result, ensure};
use switchboard_histories::grpc_client::USERS;
use switchboard_histories::values::KEYS;

use crate::limits::UNCHECKED_HISTORY_ONE_IN;
use crate::results::{Guarantee, SeedRecord};

/// Rows of the report's counts.
pub(super) const USERS_UNDECIDED: &str = "histories not checked: too complex";
pub(super) const USERS_UNREAD: &str = "histories not checked: their nodes were gone";
pub(super) const VALUES_UNDECIDED: &str = "histories of values not checked: too complex";
pub(super) const VALUES_UNANSWERED: &str = "histories of values not checked: a call got no answer";
pub(super) const VALUE_CALLS: &str = "calls in checked histories of values";
pub(super) const ATOMIC_APPENDS: &str = "committed scripts and transactions in checked histories";
pub(super) const REDIS_READS: &str = "values that they have found by the Redis protocol";
pub(super) const PIPELINED_STEPS: &str = "steps in checked histories of pipelines";
pub(super) const MULTI_KEY_SCRIPTS: &str = "committed scripts on two keys in checked histories";
pub(super) const ORDERED_PUBLICATIONS: &str = "publications checked for order and gaps";

/// Faults close subscribers, but among this many committed scripts, some reach one that stays open.
const SCRIPTS_WITH_PUBLICATION: u64 = 500;
/// About one step in seven is a script, so this many steps have one that is committed.
const STEPS_WITH_SCRIPT: u64 = 500;
/// About one call in ten finds a value by the Redis protocol, so this many calls have such a one.
const CALLS_WITH_REDIS_READ: u64 = 500;

fn count(record: &SeedRecord, row: &str) -> u64 {
    record.counts.get(row).copied().unwrap_or_default()
}

/// Holds for every seed. One round may always be unchecked, because a short seed has only a few.
pub fn ensure_histories_were_checked(record: &SeedRecord) -> Result<()> {
    for (name, guarantee, rows, per_round) in [
        ("users", Guarantee::Linearizable, [USERS_UNDECIDED, USERS_UNREAD], USERS),
        ("values", Guarantee::Values, [VALUES_UNDECIDED, VALUES_UNANSWERED], KEYS),
    ] {
        let unchecked: u64 = rows.iter().map(|row| count(record, row)).sum();
        let all = record.checks(guarantee) + unchecked;
        ensure!(
            unchecked <= (all / UNCHECKED_HISTORY_ONE_IN).max(per_round as u64),
            "{unchecked} of {all} histories of {name} could not be checked: the counts say why"
        );
    }
    ensure!(
        count(record, VALUE_CALLS) < CALLS_WITH_REDIS_READ || count(record, REDIS_READS) > 0,
        "no read by the Redis protocol has found a value"
    );
    ensure!(
        count(record, PIPELINED_STEPS) < STEPS_WITH_SCRIPT || count(record, MULTI_KEY_SCRIPTS) > 0,
        "no script on two keys with one hash tag was committed"
    );
    ensure!(
        count(record, MULTI_KEY_SCRIPTS) < SCRIPTS_WITH_PUBLICATION
            || count(record, ORDERED_PUBLICATIONS) > 0,
        "no publication has reached a subscriber that stayed open"
    );
    Ok(())
}

/// For scenarios about histories. Fails if more than one history in ten rounds was too hard to decide,
/// or if none was checked.
pub(crate) fn ensure_histories_were_decided(record: &SeedRecord) -> Result<()> {
    let decided = record.checks(Guarantee::Linearizable);
    let undecided = count(record, USERS_UNDECIDED);
    let rounds = (decided + undecided) / USERS as u64;
    ensure!(
        decided > 0 && undecided <= rounds / 10,
        "{decided} histories were checked, and {undecided} were too complex: lower --rate"
    );
    ensure!(record.checks(Guarantee::Values) > 0, "no history of values was checked");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::SeedJournal;

    fn record(checked: u64, counts: &[(&str, u64)]) -> SeedRecord {
        let journal = SeedJournal::new(SeedRecord::default());
        journal.add_checks(Guarantee::Linearizable, checked);
        journal.add_checks(Guarantee::Values, checked);
        counts.iter().for_each(|(row, count)| journal.count(row, *count));
        journal.finish(None)
    }

    #[test]
    fn one_history_in_ten_rounds_may_be_undecided() {
        let all = 10 * USERS as u64;
        for (decided, undecided, is_enough) in
            [(all - 1, 1, true), (all - 2, 2, false), (0, 0, false)]
        {
            let record = record(decided, &[(USERS_UNDECIDED, undecided)]);
            assert_eq!(ensure_histories_were_decided(&record).is_ok(), is_enough);
        }
    }

    #[test]
    fn too_many_unchecked_histories_fail_a_seed_whatever_the_reason() {
        for row in [USERS_UNDECIDED, USERS_UNREAD, VALUES_UNDECIDED, VALUES_UNANSWERED] {
            for (checked, unchecked, is_enough) in
                [(90, 10, true), (89, 11, false), (6, 3, true), (6, 4, false)]
            {
                let result = ensure_histories_were_checked(&record(checked, &[(row, unchecked)]));
                assert_eq!(result.is_ok(), is_enough, "{row}: {unchecked} beside {checked}");
            }
        }
    }

    #[test]
    fn a_seed_fails_if_all_scripts_on_two_keys_are_refused() {
        for (scripts, is_enough) in [(0, false), (1, true)] {
            let counts = [(PIPELINED_STEPS, STEPS_WITH_SCRIPT), (MULTI_KEY_SCRIPTS, scripts)];
            assert_eq!(ensure_histories_were_checked(&record(9, &counts)).is_ok(), is_enough);
        }
    }

    #[test]
    fn a_seed_fails_if_no_publication_was_checked() {
        for (publications, is_enough) in [(0, false), (1, true)] {
            let counts = [
                (MULTI_KEY_SCRIPTS, SCRIPTS_WITH_PUBLICATION),
                (ORDERED_PUBLICATIONS, publications),
            ];
            assert_eq!(ensure_histories_were_checked(&record(9, &counts)).is_ok(), is_enough);
        }
    }

    #[test]
    fn a_seed_fails_if_the_redis_protocol_has_never_answered() {
        for (reads, is_enough) in [(0, false), (1, true)] {
            let record = record(9, &[(VALUE_CALLS, CALLS_WITH_REDIS_READ), (REDIS_READS, reads)]);
            assert_eq!(ensure_histories_were_checked(&record).is_ok(), is_enough);
        }
    }
}
