//! The entry point of libFuzzer for `dump_parser`.

#![no_main]

use switchboard_fuzz::dump_parser;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(dump_parser::seeds),
    |data: &[u8]| dump_parser::run(data)
);
