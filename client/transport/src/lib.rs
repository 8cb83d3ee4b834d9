//! Building blocks for gRPC connections between the processes of Switchboard.
//!
//! | item | purpose |
//! |---|---|
//! | [`endpoint`] | a connection that notices when the other process stops answering |
//! | [`SharedConnection`] | a connection whose failed connect fails all waiting calls |
//! | [`Credentials`] | certificates with which two processes prove who they are |
//! | [`RequestSource`] | the requests of a long-lived stream, made when the transport can write |
//! | [`open_stream`], [`for_each_response`] | the responses of a stream |
//! | [`InProcessNetwork`] | calls and streams between servers in one process |
//! | [`InboundStreams`] | whether other processes can reach this process |
//! | [`RequestIdPool`] | ids that make a request safe to repeat |
//! | [`was_never_sent`] | whether a failed call certainly had no effect |
//! | [`Backoff`] | the waits between attempts |
//! | [`read_pem_file`], [`read_text_file`] | files as editors and shells save them |
//!
//! The code that uses this crate provides the queue, with its bounds and order, and the reconnect
//! loop.

#![forbid(unsafe_code)]

mod connection_check;
mod connector;
mod credentials;
mod endpoint;
mod in_process_network;
mod inbound_streams;
mod retries;
mod shared_connection;
mod streams;
mod text_file;

#[doc(hidden)]
pub use connection_check::{ConnectionCheck, ConnectionEnd};
pub use credentials::{
    CertificateFileError, Credentials, TLS_READ_BUFFER_BYTES, is_certificate_expired,
    prefer_fast_curves, read_key_pair,
};
#[doc(hidden)]
pub use endpoint::PipeConnector;
pub use endpoint::{Endpoint, KeepAlive, endpoint};
pub use in_process_network::{
    InProcessNetwork, IncomingMessages, LocalFunction, LocalStream, Responder,
};
pub use inbound_streams::{InboundStream, InboundStreams};
pub use retries::was_never_sent;
pub use retries::{Backoff, PooledRequestId, RequestIdPool, new_request_id, new_request_number};
pub use shared_connection::SharedConnection;
pub use streams::{
    RequestQueue, RequestSource, RequestStream, StreamService, for_each_response, open_stream,
    pass_on_responses, run_until_ended,
};
pub use text_file::{
    decode_text, hash_file_content, normalize_pem, read_pem_file, read_text_file, text_from_bytes,
};
