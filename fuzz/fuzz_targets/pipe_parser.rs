//! The entry point of libFuzzer for `pipe_parser`.

#![no_main]

use switchboard_fuzz::pipe_parser;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(pipe_parser::seeds),
    |data: &[u8]| pipe_parser::run(data)
);
