//! The payload of `RESTORE`. The input is a type and its value, and gets a correct checksum.

use switchboard_redis::DumpedValue;

use crate::SeedInput;

/// So small that short inputs exceed it.
const BYTES_MAX: usize = 1_024;
/// Payloads that Redis and Valkey have written. Each line has a server, a name and hex digits.
const PAYLOADS: &str = include_str!("../../server/redis/src/dump/payloads.txt");
/// A payload ends with its version and its checksum.
const TRAILER_BYTES: usize = 10;

/// Decodes the input, and checks the value.
pub fn run(data: &[u8]) {
    let payload = DumpedValue::add_trailer(data.to_vec());
    let Ok(value) = DumpedValue::decode(&payload, BYTES_MAX) else { return };
    let bytes: usize = match &value {
        DumpedValue::String(data) => data.len(),
        DumpedValue::Hash(fields) => {
            fields.iter().map(|(name, value)| name.len() + value.len() + 16).sum()
        }
        DumpedValue::Set(members) => members.iter().map(|member| member.len() + 8).sum(),
        DumpedValue::SortedSet(members) => members.iter().map(|(name, _)| name.len() + 24).sum(),
    };
    assert!(bytes <= BYTES_MAX, "a value of {bytes} bytes was accepted");
    assert_eq!(DumpedValue::decode(&value.encode(), BYTES_MAX), Ok(value));
}

/// Payloads of real servers, in every encoding.
#[must_use]
pub fn seeds() -> Vec<SeedInput> {
    let lines = PAYLOADS.lines().filter(|line| !line.starts_with('#'));
    let seeds = lines.filter_map(|line| line.rsplit_once(' ')).map(|(name, hex)| {
        let byte = |at: usize| u8::from_str_radix(&hex[2 * at..][..2], 16).expect("hex digits");
        (name, (0..hex.len() / 2 - TRAILER_BYTES).map(byte).collect())
    });
    seeds.collect()
}
