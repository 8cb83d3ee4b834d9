//! The entry point of libFuzzer for `media_cleaner`.

#![no_main]

use switchboard_fuzz::media_cleaner;

libfuzzer_sys::fuzz_target!(
    init: switchboard_fuzz::write_seeds_if_asked(media_cleaner::seeds),
    |data: &[u8]| media_cleaner::run(data)
);
