//! The entry point of libFuzzer for `resp_parser`.

#![no_main]

use switchboard_fuzz::resp_parser;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(resp_parser::seeds),
    |data: &[u8]| resp_parser::run(data)
);
