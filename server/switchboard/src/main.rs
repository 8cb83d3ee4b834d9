//! The Switchboard binary. The commands are in `switchboard-cli`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use switchboard_cli::BuildInfo;

/// Servers make many small allocations on many threads, which mimalloc serves from separate heaps.
/// Every allocation passes through code of this crate, so `--release` must optimize it.
#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

fn main() -> ExitCode {
    if let Some(memory_bytes) = switchboard_cli::find_memory_bytes() {
        switchboard_allocator::Allocator::fit_to_machine(memory_bytes);
    }
    // Without the thread, an idle process only keeps its memory longer.
    let _ = switchboard_allocator::Allocator::start_purging();
    let version = env!("BUILD_VERSION");
    switchboard_cli::run(BuildInfo { version, is_optimized: cfg!(not(unoptimized)) })
}
