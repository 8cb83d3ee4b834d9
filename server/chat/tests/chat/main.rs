//! Tests the chat process with simulated and real neighbours.

mod connection_events;
#[path = "../../../../client/sdk/tests/sdk/fake_store/mod.rs"]
mod fake_store;
mod gateway;
mod pushing;
mod receiver;
mod routing;
mod with_store;
