//! A program that names every public item of the released version, with its type.
//!
//! If this file compiles, programs written against the released version still compile, and the test
//! passes. The old name of a renamed item stays as a deprecated alias. After a release, add its new
//! items here.

#![allow(
    dead_code,
    deprecated,
    missing_docs,
    clippy::all,
    unused_imports,
    reason = "nothing here is called"
)]

use std::future::Future;

use switchboard_api::*;

fn ahead_into_message<M: prost::Message + std::default::Default>(
    this: Ahead<M>,
) -> Result<M, prost::DecodeError> {
    Ahead::into_message(this)
}
fn ahead_variants<M>(value: &Ahead<M>) -> bool {
    matches!(value, Ahead::Message(_) | Ahead::Encoded(_))
}
const _: &[u8] = FILE_DESCRIPTOR_SET;
fn locate_stream_response_literal(
    id: u64,
    response: Option<Ahead<v1::LocateResponse>>,
) -> LocateStreamResponse {
    LocateStreamResponse { id, response, ..Default::default() }
}
fn frame_decoder_new() -> frame::Decoder {
    frame::Decoder::new()
}
fn frame_decoder_with_limit(frame_bytes_max: usize) -> frame::Decoder {
    frame::Decoder::with_limit(frame_bytes_max)
}
fn frame_decoder_next_bytes(
    this: &frame::Decoder,
    buffer: &mut bytes::BytesMut,
) -> Result<Option<bytes::Bytes>, frame::FrameError> {
    frame::Decoder::next_bytes(this, buffer)
}
fn frame_decoder_next<M: prost::Message + std::default::Default>(
    this: &frame::Decoder,
    buffer: &mut bytes::BytesMut,
) -> Result<Option<M>, frame::FrameError> {
    frame::Decoder::next(this, buffer)
}
fn frame_decoder_missing(this: &frame::Decoder, buffer: &[u8]) -> Result<usize, frame::FrameError> {
    frame::Decoder::missing(this, buffer)
}
fn frame_decoder_finish(this: &frame::Decoder, buffer: &[u8]) -> Result<(), frame::FrameError> {
    frame::Decoder::finish(this, buffer)
}
fn frame_frame_error_variants(value: &frame::FrameError) -> bool {
    matches!(
        value,
        frame::FrameError::TooLarge { length: _, max: _, .. }
            | frame::FrameError::Length
            | frame::FrameError::Message(_)
            | frame::FrameError::Cut { missing: _, .. }
    )
}
fn call_frame_encode(
    message: &impl prost::Message,
    out: &mut bytes::BytesMut,
) -> Result<(), frame::FrameError> {
    frame::encode(message, out)
}
const _: usize = limits::ACK_SEQS_MAX;
const _: usize = limits::ADDRESS_BYTES_MAX;
const _: usize = limits::BODY_BYTES_MAX;
const _: u32 = limits::CONNECTIONS_PER_ADDRESS_MAX;
const _: u64 = limits::DEDUP_HORIZON_MS;
const _: u64 = limits::DEDUP_IDS_PER_SHARD_MAX;
const _: usize = limits::DEVICES_PER_USER_MAX;
const _: usize = limits::DEVICE_FRAME_BYTES_MAX;
const _: u32 = limits::DEVICE_MAX;
const _: usize = limits::ENVELOPE_BYTES_MAX;
const _: u32 = limits::FETCH_BYTES_DEFAULT;
const _: u32 = limits::FETCH_BYTES_MAX;
const _: u32 = limits::FETCH_MESSAGES_DEFAULT;
const _: u32 = limits::FETCH_MESSAGES_MAX;
const _: usize = limits::GRPC_MESSAGE_BYTES_MAX;
const _: u64 = limits::HELLO_TIMEOUT_MS;
const _: usize = limits::ITEMS_PER_BATCH_MAX;
const _: u64 = limits::LEASE_MS;
const _: u64 = limits::LEASE_MS_MIN;
const _: u64 = limits::MAILBOX_BYTES_MAX;
const _: u64 = limits::MAILBOX_MESSAGES_MAX;
const _: u64 = limits::MAILBOX_RECEIPTS_DIVISOR;
const _: usize = limits::MESSAGE_ID_BYTES;
const _: usize = limits::NAME_BYTES_MAX;
const _: usize = limits::PURGE_REASON_BYTES_MAX;
const _: usize = limits::PUSH_TOKEN_BYTES_MAX;
const _: usize = limits::READ_IDS_MAX;
const _: usize = limits::RECEIPT_IDS_MAX;
const _: usize = limits::REQUEST_BYTES_MAX;
const _: usize = limits::ROUTE_ITEMS_MAX;
const _: u32 = limits::SENDS_BURST;
const _: u32 = limits::SENDS_PER_SECOND;
const _: u32 = limits::SHARDS_DEFAULT;
const _: u32 = limits::SHARDS_MAX;
const _: usize = limits::TOKEN_BYTES_MAX;
const _: u64 = limits::TTL_MS_MAX;
const _: usize = limits::USER_BYTES_MAX;
const _: usize = limits::WATCH_USERS_MAX;
const _: u32 = limits::WINDOW_DEFAULT;
const _: u32 = limits::WINDOW_MAX;
fn call_own_copy_id(message_id: &[u8]) -> Option<[u8; 16]> {
    own_copy::id(message_id)
}
fn call_own_copy_original(copy_id: &[u8]) -> Option<[u8; 16]> {
    own_copy::original(copy_id)
}
fn call_shard_of(user: &[u8], shards: u32) -> u32 {
    shard_of(user, shards)
}
fn validate_fault_status(this: &validate::Fault) -> v1::ItemStatus {
    validate::Fault::status(this)
}
fn validate_fault_reason(this: &validate::Fault) -> &'static str {
    validate::Fault::reason(this)
}
fn validate_fault_variants(value: &validate::Fault) -> bool {
    matches!(
        value,
        validate::Fault::DeviceMissing { field: _, .. }
            | validate::Fault::UserLength { length: _, .. }
            | validate::Fault::DeviceRange { device: _, .. }
            | validate::Fault::MessageIdLength { length: _, .. }
            | validate::Fault::NoCopyId
            | validate::Fault::CopyId
            | validate::Fault::BodyTooLarge { length: _, .. }
            | validate::Fault::TooMany { field: _, count: _, max: _, .. }
            | validate::Fault::Empty { field: _, .. }
            | validate::Fault::TextLength { field: _, length: _, min: _, max: _, .. }
            | validate::Fault::RequestTooLarge { length: _, .. }
            | validate::Fault::UnknownValue { field: _, value: _, .. }
    )
}
fn call_validate_ack(ack: &device::v1::Ack) -> Result<(), validate::Fault> {
    validate::ack(ack)
}
fn call_validate_ack_item(item: &v1::ack_request::Item) -> Result<(), validate::Fault> {
    validate::ack_item(item)
}
fn call_validate_at_most(
    field: &'static str,
    count: usize,
    max: usize,
) -> Result<(), validate::Fault> {
    validate::at_most(field, count, max)
}
fn call_validate_body(body: &[u8]) -> Result<(), validate::Fault> {
    validate::body(body)
}
fn call_validate_claim_item(item: &v1::claim_request::Item) -> Result<(), validate::Fault> {
    validate::claim_item(item)
}
fn call_validate_destination<'a>(
    field: &'static str,
    device: Option<&'a v1::DeviceRef>,
) -> Result<&'a v1::DeviceRef, validate::Fault> {
    validate::destination(field, device)
}
fn call_validate_device<'a>(
    field: &'static str,
    device: Option<&'a v1::DeviceRef>,
) -> Result<&'a v1::DeviceRef, validate::Fault> {
    validate::device(field, device)
}
fn call_validate_enqueue_item(item: &v1::enqueue_request::Item) -> Result<(), validate::Fault> {
    validate::enqueue_item(item)
}
fn call_validate_enqueue_request(request: &v1::EnqueueRequest) -> Result<(), validate::Fault> {
    validate::enqueue_request(request)
}
fn call_validate_hello(hello: &device::v1::Hello) -> Result<(), validate::Fault> {
    validate::hello(hello)
}
fn call_validate_items(count: usize) -> Result<(), validate::Fault> {
    validate::items(count)
}
fn call_validate_message_id(id: &[u8]) -> Result<[u8; 16], validate::Fault> {
    validate::message_id(id)
}
fn call_validate_page_bytes(asked: u32) -> u32 {
    validate::page_bytes(asked)
}
fn call_validate_page_messages(asked: u32) -> u32 {
    validate::page_messages(asked)
}
fn call_validate_purge_reason(reason: &str) -> Result<(), validate::Fault> {
    validate::purge_reason(reason)
}
fn call_validate_read(read: &device::v1::Read) -> Result<(), validate::Fault> {
    validate::read(read)
}
fn call_validate_register(request: &v1::RegisterRequest) -> Result<(), validate::Fault> {
    validate::register(request)
}
fn call_validate_release_item(item: &v1::release_request::Item) -> Result<(), validate::Fault> {
    validate::release_item(item)
}
fn call_validate_request_bytes(length: usize) -> Result<(), validate::Fault> {
    validate::request_bytes(length)
}
fn call_validate_route_receipts(
    receipts: &v1::route_request::Receipts,
) -> Result<(), validate::Fault> {
    validate::route_receipts(receipts)
}
fn call_validate_route_send(send: &v1::route_request::Send) -> Result<(), validate::Fault> {
    validate::route_send(send)
}
fn call_validate_send(from: &[u8], send: &device::v1::Send) -> Result<(), validate::Fault> {
    validate::send(from, send)
}
fn call_validate_ttl_ms(asked: u64) -> u64 {
    validate::ttl_ms(asked)
}
fn call_validate_user(user: &[u8]) -> Result<(), validate::Fault> {
    validate::user(user)
}
fn call_validate_window(asked: u32) -> u32 {
    validate::window(asked)
}
fn traits_0() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default>() {}
    has::<frame::Decoder>();
}
fn traits_1() {
    fn has<T: Clone + std::fmt::Debug + Default + PartialEq>() {}
    has::<LocateStreamResponse>();
}
fn traits_2() {
    fn has<T: Clone + std::fmt::Debug + std::fmt::Display + Eq + std::error::Error + PartialEq>() {}
    has::<frame::FrameError>();
    has::<validate::Fault>();
}

#[test]
fn programs_written_against_the_released_version_compile() {}

#[test]
fn frames_of_a_gateway_can_be_kept_in_a_set() {
    use device::v1::{ServerFrame, Welcome, server_frame::Frame};

    let frame = |one_time_keys| Frame::Welcome(Welcome { one_time_keys, ..Default::default() });
    let frames = std::collections::HashSet::from([frame(1), frame(2), frame(1)]);
    let whole = frames.into_iter().map(|frame| ServerFrame { frame: Some(frame) });
    assert_eq!(whole.collect::<std::collections::HashSet<_>>().len(), 2);
}

#[test]
fn news_for_clients_can_be_kept_in_a_set_and_its_answer_can_be_copied() {
    use switchboard_api::v1::{TellClientsRequest, TellClientsResponse};

    let requests = [TellClientsRequest::default(), TellClientsRequest::default()];
    assert_eq!(std::collections::HashSet::from(requests).len(), 1);
    let answers = [TellClientsResponse::default(); 2];
    assert_eq!(answers[0], answers[1]);
}
