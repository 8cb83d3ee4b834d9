//! Tests of replication through the crate's public API.

mod sim;
mod single_node;

/// True if `SWITCHBOARD_TESTS=full` asks for all cases instead of a sample.
fn is_full_run() -> bool {
    std::env::var_os("SWITCHBOARD_TESTS").is_some_and(|value| value == "full")
}

/// Every fifth case, or all cases in a full run. The step is odd, so that even and odd cases occur.
fn sample_cases<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    cases.step_by(if is_full_run() { 1 } else { 5 })
}
