//! Runs the gateway's side of a device connection with random events. See the module `fuzzing` of
//! the gateway.

use crate::SeedInput;

/// Returns the seed corpus: a connection with acknowledged pushes, and a connection with lost
/// pushes and with sends.
pub fn seeds() -> Vec<SeedInput> {
    let quiet = [8, 2, 3, 1, 9, 0, 0, 6, 0, 0, 7, 1].repeat(8);
    let busy: Vec<u8> = (0..200_u8).map(|n| n.wrapping_mul(37)).collect();
    vec![("quiet", quiet), ("busy", busy)]
}

/// Checks one connection.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    switchboard_gateway::fuzzing::run_conversation(data);
}
