//! Runs the binary as users and operators do, as processes that talk over loopback.
//!
//! These tests wait most of the time. They are in one test program, so that they run concurrently.

mod abuse;
mod blocking;
mod conversations;
mod dev;
mod encrypted_devices;
mod encrypted_kills;
mod encrypted_traffic;
mod home_redirects;
mod key_service;
mod operators;
mod outside_services;
mod placement;
mod replay_cluster;
mod replay_kills;
mod saved_files;
mod scripts;
mod shutdown;
mod store_files;
#[path = "../support/mod.rs"]
mod support;
mod tls_proxy;
mod top;
mod traces;
mod usage;
mod values;
mod web_chat;
mod with_chat;
mod zone_loss;
