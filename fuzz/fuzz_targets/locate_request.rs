//! The entry point of libFuzzer for `locate_request`.

#![no_main]

use switchboard_fuzz::locate_request;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(locate_request::seeds),
    |data: &[u8]| locate_request::run(data)
);
