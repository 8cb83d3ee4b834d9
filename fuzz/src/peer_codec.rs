//! Decodes arbitrary bytes as a message between replicas: as a request, as a response and as a
//! vote.
//!
//! A message can have several encodings, for example with the voters of a membership in another
//! order. So the check decodes and re-encodes twice, and compares the two outputs with each other
//! instead of with the input.

use bytes::{BufMut, Bytes};
use switchboard_raft::{PeerRequest, PeerResponse, decode_vote, encode_vote};

use crate::SeedInput;

/// Returns the seed corpus: a message of each kind, laid out as `raft/src/openraft/wire.rs` says.
pub fn seeds() -> Vec<SeedInput> {
    let log_id = |out: &mut Vec<u8>, index: u64| {
        out.put_u8(1);
        out.put_u64_le(7);
        out.put_u64_le(index);
    };
    let vote = |out: &mut Vec<u8>| {
        out.put_u64_le(7);
        out.put_u64_le(3);
        out.put_u8(1);
    };
    let with_kind = |kind: u8| vec![1, kind];
    let with_vote = |kind: u8| {
        let mut out = with_kind(kind);
        vote(&mut out);
        out
    };
    let mut vote_request = with_vote(2);
    log_id(&mut vote_request, 6);
    vote_request.put_u8(1);
    let mut transfer = with_vote(4);
    transfer.put_u64_le(2);
    log_id(&mut transfer, 6);
    let mut vote_response = with_vote(5);
    vote_response.put_u8(1);
    log_id(&mut vote_response, 6);
    let mut changed = with_vote(7);
    vote(&mut changed);
    let mut unflushed = with_kind(8);
    log_id(&mut unflushed, 6);
    unflushed.put_u8(0);
    let mut part = with_kind(2);
    log_id(&mut part, 6);
    let mut clock = with_kind(9);
    clock.put_u64_le(1_700_000_000_000);
    vec![
        ("append", build_append_request(&log_id, with_vote(1))),
        ("vote", vote_request),
        ("transfer", transfer),
        ("clock", with_kind(5)),
        ("appended", with_kind(1)),
        ("part", part),
        ("higher_vote", with_vote(4)),
        ("voted", vote_response),
        ("vote_changed", changed),
        ("not_flushed", unflushed),
        ("clock_is", clock),
    ]
}

/// An append with one entry of each kind: blank, commands, and a joint membership with two sets of
/// voters.
fn build_append_request(log_id: &impl Fn(&mut Vec<u8>, u64), mut out: Vec<u8>) -> Vec<u8> {
    log_id(&mut out, 4);
    log_id(&mut out, 3);
    let mut membership = vec![1, 2];
    for voters in [&[1_u64, 2, 3][..], &[1, 2, 4]] {
        membership.put_u16_le(3);
        voters.iter().for_each(|id| membership.put_u64_le(*id));
    }
    membership.put_u16_le(4);
    (1..=4).for_each(|id| membership.put_u64_le(id));
    let entries: [(u8, &[u8]); 3] = [(0, b""), (1, b"commands"), (2, &membership)];
    out.put_u32_le(entries.len() as u32);
    for ((kind, payload), index) in entries.into_iter().zip(5..) {
        out.put_u64_le(7);
        out.put_u64_le(index);
        out.put_u8(kind);
        out.put_u32_le(payload.len() as u32);
        out.put_slice(payload);
    }
    out
}

/// Checks one message.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    if let Ok(request) = PeerRequest::decode(bytes.clone()) {
        let encoded = request.encode();
        let again = PeerRequest::decode(encoded.clone()).expect("a valid message");
        assert_eq!(again.encode(), encoded);
    }
    if let Ok(response) = PeerResponse::decode(bytes) {
        let encoded = response.encode();
        let again = PeerResponse::decode(encoded.clone()).expect("a valid message");
        assert_eq!(again.encode(), encoded);
    }
    if let Ok(vote) = decode_vote(data) {
        let encoded = encode_vote(&vote);
        assert_eq!(decode_vote(&encoded), Ok(vote));
        assert_eq!(encoded.len(), data.len());
    }
}
