//! Asks the user before a command does what cannot be undone.

use std::io::{IsTerminal as _, Write as _};

use switchboard_api::reasons;
use switchboard_output::{CommandError, ErrorContext};
use switchboard_process::telemetry;
use switchboard_sdk::Error;

/// Asks on standard error. Any answer but `y` and `yes` means no.
pub(super) fn ask_yes_or_no(question: &str) -> Result<bool, CommandError> {
    eprint!("{question} [y/N] ");
    let cannot_ask = "cannot ask for confirmation";
    std::io::stderr().flush().context(cannot_ask)?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).context(cannot_ask)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// Fails if there is nobody to ask before something is deleted.
pub(super) fn require_terminal() -> Result<(), CommandError> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let error = CommandError::usage("cannot ask for confirmation: the input is not a terminal");
    Err(error.with_help("add --yes to delete without confirmation"))
}

/// Makes a call that begins a move. `call` gets the value of `refuse_split`. If the move needs a
/// split, this says so first. On a terminal it then asks, and in a script it splits without asking.
pub(super) async fn begin_move<T, F: Future<Output = Result<T, Error>>>(
    call: impl Fn(bool) -> F,
) -> Result<T, Error> {
    let mut refuse_split = true;
    loop {
        match call(refuse_split).await {
            Err(Error::Rejected { reason, message })
                if reason == reasons::NEEDS_SPLIT && refuse_split =>
            {
                telemetry::print(&message);
                if std::io::stdin().is_terminal() && !ask_yes_or_no("Split?").unwrap_or(false) {
                    let message = "the split was declined, so nothing has changed".to_owned();
                    return Err(Error::Rejected { reason, message });
                }
                refuse_split = false;
            }
            Err(Error::Retryable { reason, .. }) if reason == reasons::SPLITTING_FIRST => {}
            result => return result,
        }
    }
}
