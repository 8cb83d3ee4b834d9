//! The entry point of libFuzzer for `locate_reply`.

#![no_main]

use switchboard_fuzz::locate_reply;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(locate_reply::seeds),
    |data: &[u8]| locate_reply::run(data)
);
