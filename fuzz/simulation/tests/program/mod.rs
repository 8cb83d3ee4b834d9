//! Runs the simulation as a process.

use std::process::{Command, Output};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_switchboard-simulation");

pub(crate) fn simulate(arguments: &str, planted_bug: Option<&str>) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(arguments.split(' ')).env_remove("PLANTED_BUG");
    command.envs(planted_bug.map(|bug| ("PLANTED_BUG", bug)));
    command.output().expect("the program starts")
}

pub(crate) fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).expect("the output is text")
}

#[track_caller]
pub(crate) fn assert_passes(arguments: &str) {
    let output = simulate(arguments, None);
    assert!(output.status.success(), "{}{}", text(&output.stderr), text(&output.stdout));
}
