//! Tests of the engine through its public API.

mod backup;
mod commands;
mod crash;
mod examples;
mod log;
mod shard;
mod store;
mod threads;

/// Unpacks an archive in `tests/engine`.
fn unpack(archive: &str) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    let archive = format!("{}/tests/engine/{archive}", env!("CARGO_MANIFEST_DIR"));
    let tar =
        std::process::Command::new("tar").args(["-xzf", &archive]).current_dir(&root).status();
    assert!(tar.unwrap().success());
    root
}

/// Every fifth case, or all cases with `SWITCHBOARD_TESTS=full`. The step is odd, so that even and
/// odd cases occur.
fn sample_cases<T>(cases: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let is_full_run = std::env::var_os("SWITCHBOARD_TESTS").is_some_and(|value| value == "full");
    cases.step_by(if is_full_run { 1 } else { 5 })
}
