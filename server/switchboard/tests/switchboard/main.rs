//! Runs the binary as users and operators do, as processes that talk over loopback.
//! [`repository`] checks the sources instead.

mod abuse;
mod blocking;
mod conversations;
mod dev;
mod encrypted_devices;
mod encrypted_kills;
mod encrypted_traffic;
mod failover;
mod files;
mod home_redirects;
mod key_service;
mod linearizability;
mod operators;
mod outside_services;
mod placement;
mod released;
mod replay_cluster;
mod replay_kills;
mod repository;
mod restores;
mod saved_files;
mod scripts;
mod shutdown;
mod store_files;
mod support;
mod terminal_chat;
mod tls_proxy;
mod top;
mod traces;
mod unsent;
mod usage;
mod values;
mod web_chat;
mod with_chat;
mod zone_loss;
