//! Tests of gateways with a real store, a chat process and devices.

#[path = "../../../process/tests/process/bad_requests.rs"]
#[allow(dead_code, reason = "devices do not use HTTP/2")]
mod bad_requests;
mod bursts;
mod cells;
mod direct_receipts;
mod drain;
mod end_to_end;
#[path = "../../../../client/sdk/tests/sdk/fake_store/mod.rs"]
mod fake_store;
#[path = "../../../../fuzz/harness/shared/in_process.rs"]
mod in_process;
mod local_chat;
mod misbehaving_devices;
mod multi_device;
mod protocol_errors;
mod refused_tokens;
mod signals;
mod stale_sessions;
mod support;
#[path = "../../../../fuzz/harness/shared/test_device.rs"]
mod test_device;
mod transports;
