//! Tests the chat process with simulated and real neighbours.

mod connection_events;
mod ended_sessions;
#[path = "../../../../client/sdk/tests/sdk/fake_store/mod.rs"]
mod fake_store;
mod gateway;
#[path = "../../../../fuzz/harness/shared/in_process.rs"]
mod in_process;
mod pushing;
mod receiver;
mod routing;
#[path = "../../../../fuzz/harness/shared/test_device.rs"]
mod test_device;
mod with_store;
