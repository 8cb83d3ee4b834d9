//! What only the pipe has, on an embedded store. The crate `switchboard-replicated` runs the suite of
//! the directory through the pipe, and the tests of the binary cover its process.

mod bad_input;
mod deadlines;
mod flow;
mod parent;
mod web_gateways;
