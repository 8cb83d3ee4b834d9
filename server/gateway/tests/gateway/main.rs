//! Tests of gateways with a real store, a chat process and devices.

mod drain;
mod end_to_end;
mod local_chat;
mod misbehaving_devices;
mod multi_device;
mod protocol_errors;
mod signals;
mod stale_sessions;
mod support;
mod transports;
