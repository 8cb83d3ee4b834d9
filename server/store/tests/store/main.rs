//! Tests of the store over loopback sockets, through the generated clients.

mod backup;
mod cluster;
mod console;
mod disk_failures;
mod enqueue;
mod fetch;
mod gateways;
mod harness;
mod http_access;
mod http_api;
mod in_process;
mod json_schema;
mod limits;
mod probe;
mod resp;
mod restart;
mod retries;
mod roles;
mod server;
mod sessions;
mod shard_moves;
mod splits;
mod status;
mod upgrade;
mod values;
mod watch;
