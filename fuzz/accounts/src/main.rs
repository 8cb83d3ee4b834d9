//! `switchboard-accounts FIRST_SEED COUNT` runs histories, and prints those with a violation.

use std::process::ExitCode;

use switchboard_accounts::{Tally, run_history};

fn main() -> ExitCode {
    let numbers: Result<Vec<u64>, _> = std::env::args().skip(1).map(|it| it.parse()).collect();
    let Ok(&[first, count]) = numbers.as_deref() else {
        eprintln!("usage: switchboard-accounts FIRST_SEED COUNT");
        return ExitCode::from(2);
    };
    let (mut total, mut violations) = (Tally::default(), 0);
    for seed in first..first.saturating_add(count) {
        match run_history(seed, None) {
            Ok(tally) => {
                if tally.false_alarms > 0 {
                    eprintln!("seed {seed} has a false alarm");
                }
                total.add(&tally);
            }
            Err(report) => {
                println!("seed {seed}: {report}\n");
                violations += 1;
            }
        }
    }
    println!("{count} histories, {violations} with a violation; the others: {total:?}");
    ExitCode::from(u8::from(violations > 0))
}
