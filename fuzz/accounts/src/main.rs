//! `switchboard-accounts FIRST_SEED COUNT [accidents|conversations]` runs histories, and prints those
//! with a violation. By default, each seed runs one history of each kind.

use std::process::ExitCode;

use switchboard_accounts::{Tally, run_conversation, run_history};

fn main() -> ExitCode {
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    let kind = args.pop_if(|it| ["accidents", "conversations"].contains(&it.as_str()));
    let runs = |wanted| kind.as_deref().is_none_or(|it| it == wanted);
    let numbers: Result<Vec<u64>, _> = args.iter().map(|it| it.parse()).collect();
    let Ok(&[first, count]) = numbers.as_deref() else {
        eprintln!("usage: switchboard-accounts FIRST_SEED COUNT [accidents|conversations]");
        return ExitCode::from(2);
    };
    let mut total = Tally::default();
    let mut violations = 0;
    for seed in first..first.saturating_add(count) {
        if runs("conversations")
            && let Err(report) = run_conversation(seed)
        {
            println!("seed {seed}, conversation: {report}\n");
            violations += 1;
        }
        if !runs("accidents") {
            continue;
        }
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
    println!("{count} seeds, {violations} violations; the histories of accidents: {total:?}");
    ExitCode::from(u8::from(violations > 0))
}
