//! Fuzz targets for the engine, for the messages between replicas, for the protocol between
//! devices and gateways, for the Redis protocol, and for pictures and videos.
//!
//! ```text
//!   libFuzzer ──bytes──▶ fuzz_targets/NAME.rs ──▶ src/NAME.rs: run(bytes)
//!                                                    │  on a simulated disk in memory
//!                                                    ▼
//!                                     calls the public API and checks the results
//! ```
//! | target | input | checks |
//! |---|---|---|
//! | [`command_codec`] | an entry | if it decodes, it encodes to the same bytes |
//! | [`log_recovery`] | appends, then changes to the files | the log is refused, or opens with the content that it had after one of the appends (unless CRCs were corrected); it returns only entries that are in its files |
//! | [`checkpoint_load`] | a checkpoint with corrected CRCs | if it loads, it can be written and loaded again with the same state hash |
//! | [`state_model`] | commands, restarts, checkpoints | the shard returns the same replies as a model made of ordinary maps |
//! | [`export_import`] | an export with corrected CRCs | it is imported completely or changes nothing; an imported state can be exported and imported again with the same state hash |
//! | [`locate_request`] | a request on a stream of look-ups | the node reads it as prost does |
//! | [`locate_reply`] | a number of users and a packed reply | if it is accepted, it has that many users, and packs to the same bytes |
//! | [`peer_codec`] | a message between replicas | if it decodes, encoding, decoding and encoding it again gives the same bytes |
//! | [`device_frames`] | the byte stream of a device | the size of reads does not change the decoded frames or the error; every frame survives a round trip |
//! | [`device_conversation`] | actions of a device, the store and a chat process | delivery is in order and within the window, receipts come first, and in the end all messages are delivered and acknowledged |
//! | [`resp_parser`] | the byte stream of a Redis client | the size of reads does not change the commands or the error; buffer and commands stay within their limits; every command survives a round trip |
//! | [`dump_parser`] | the payload of `RESTORE` with a corrected CRC | a value that decodes is within the limit, and survives a round trip |
//! | [`pipe_parser`] | the input of `switchboard directory` | the size of reads does not change the lines; an error is one short line of ASCII; no line harms the next |
//! | [`media_cleaner`] | a picture or a video | reads stay within the file and end; cleaning only erases, and does not depend on the size of chunks |
//!
//! A target is deterministic: it reads no clock, no file and no randomness of the system. The
//! engine loads and recovers with several threads, whose order does not change the result. So an
//! artifact reproduces its failure, but the coverage counters may differ slightly between runs.
//!
//! The targets use the public API of the engine only. In addition, [`sections`] and [`frames`]
//! contain the byte layout of two file formats. They correct the CRCs after the fuzzer has changed
//! a file.

pub mod checkpoint_load;
pub mod command_codec;
pub mod device_conversation;
pub mod device_frames;
pub mod dump_parser;
pub mod export_import;
mod field_model;
pub mod frames;
mod fuzz_replica;
pub mod input;
pub mod locate_reply;
pub mod locate_request;
pub mod log_recovery;
pub mod media_cleaner;
pub mod peer_codec;
pub mod pipe_parser;
pub mod resp_parser;
pub mod sections;
#[path = "../../engine/tests/engine/shard/shard_model.rs"]
mod shard_model;
pub mod state_model;
mod value_model;

// Tells Cargo that this dependency is used. Only the files in `fuzz_targets` need it, but it cannot be
// a dev-dependency, because those are never optional.
#[cfg(feature = "libfuzzer")]
use libfuzzer_sys as _;

use std::path::Path;

/// Replaces the store's limits for its parser, which [`crate::resp_parser`] includes. These limits
/// are so small that short inputs exceed each of them.
mod limits {
    pub(crate) const RESP_ARGUMENTS_MAX: usize = 32;
    pub(crate) const RESP_LINE_BYTES_MAX: usize = 64;
    pub(crate) const RESP_WORD_BYTES_MAX: usize = 256;
    pub(crate) const RESP_COMMAND_BYTES_MAX: usize = 320;
    pub(crate) const RESP_SKIPPED_BYTES_MAX: usize = 1_024;
}

/// The name and the bytes of an input from which the fuzzer starts.
pub type SeedInput = (&'static str, Vec<u8>);

/// If `FUZZ_SEEDS` names a directory, writes the seeds of a target to it and exits. The seeds come
/// from the build that is fuzzed, so they always match its file formats.
pub fn write_seeds_if_asked(seeds: impl FnOnce() -> Vec<SeedInput>) {
    let Some(dir) = std::env::var_os("FUZZ_SEEDS") else { return };
    for (name, bytes) in seeds() {
        let path = Path::new(&dir).join(name);
        if let Err(error) = std::fs::write(&path, bytes) {
            eprintln!("cannot write {}: {error}", path.display());
            std::process::exit(1);
        }
    }
    std::process::exit(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(seeds: Vec<SeedInput>, run: impl Fn(&[u8])) {
        assert!(!seeds.is_empty());
        for (name, bytes) in seeds {
            println!("{name}");
            run(&bytes);
            run(&bytes[..bytes.len() / 2]);
        }
        run(&[]);
    }

    #[test]
    fn every_target_passes_on_its_seeds() {
        check(command_codec::seeds(), command_codec::run);
        check(log_recovery::seeds(), log_recovery::run);
        check(checkpoint_load::seeds(), checkpoint_load::run);
        check(state_model::seeds(), state_model::run);
        check(export_import::seeds(), export_import::run);
        check(locate_request::seeds(), locate_request::run);
        check(locate_reply::seeds(), locate_reply::run);
        check(peer_codec::seeds(), peer_codec::run);
        check(device_frames::seeds(), device_frames::run);
        check(device_conversation::seeds(), device_conversation::run);
        check(resp_parser::seeds(), resp_parser::run);
        check(dump_parser::seeds(), dump_parser::run);
        check(pipe_parser::seeds(), pipe_parser::run);
        check(media_cleaner::seeds(), media_cleaner::run);
    }
}
