//! Runs seeds of the simulation. `--help` lists the options.

use std::process::ExitCode;

#[cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
fn main() -> ExitCode {
    switchboard_simulation::run()
}

#[cfg(not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu")))]
fn main() -> ExitCode {
    eprintln!("this system cannot run the simulation: it needs Linux on x86-64, with glibc");
    ExitCode::from(2)
}
