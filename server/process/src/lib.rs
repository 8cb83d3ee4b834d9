//! What a server process adds to `switchboard-service`, whose parts it exports too.
//!
//! - [`config`] reads the configuration: a TOML file, `SWITCHBOARD_*` variables and flags.
//!   [`settings!`] declares its keys, and [`shared_settings`] has those of several processes.
//! - [`bind`], [`http`] and [`grpc`] listen and serve. [`tls`] issues and loads certificates.
//! - [`connections`] limits the connections of every port.
//! - [`event_loops`] keeps the work of a message on one thread.
//! - [`http_client`] sends requests to other servers. [`url`] checks their URLs.
//!   [`redis_protocol`] encodes commands for a Redis server, and reads its replies.
//! - [`FileChanges`] tells when files have to be read again. [`refuse_comments`] checks a file of
//!   secrets.
//! - [`Readiness`] says whether a server can serve, for health checks over HTTP and gRPC.
//! - [`Shutdown`] ends a server gracefully. [`tasks`] starts background tasks.
//! - [`open_files`] raises the limit of open files.
//! - [`telemetry`] writes logs to standard error. [`metrics`] collects metrics for Prometheus.
//! - [`traces`] follows single messages through all processes.
//! - [`announce`], [`ready`] and [`addresses`] tell scripts where a server listens.
//!
//! Several servers can run in one process (`switchboard dev`). They share the event loops, the log
//! and the metrics, which are global. Everything else belongs to one server.

#![forbid(unsafe_code)]

pub mod addresses;
mod announce;
pub mod config;
mod file_changes;
pub mod grpc;
pub mod http;
pub mod http_client;
pub mod limits;
pub mod metrics;
pub mod open_files;
pub mod redis_protocol;
mod secret_file;
pub mod shared_settings;
mod signals;
pub mod telemetry;
pub mod tls;
pub mod traces;
pub mod url;

use base64::{DecodeError, Engine as _, engine::general_purpose::STANDARD_NO_PAD};

pub use announce::{announce, notify_service_manager, ready};
pub use file_changes::FileChanges;
pub use secret_file::{CommentInSecrets, refuse_comments};
pub use signals::shut_down_on_signals;
pub use switchboard_service::{
    BindError, Readiness, Shutdown, bind, budget, connections, event_loops, port_probe, rpcs, tasks,
};

/// Decodes base64 in either alphabet, with or without padding and line breaks.
///
/// # Errors
/// When `text` is base64 in none of these forms.
pub fn decode_base64(text: &str) -> Result<Vec<u8>, DecodeError> {
    let to_standard = |byte| match byte {
        b'-' => Some(b'+'),
        b'_' => Some(b'/'),
        b'\r' | b'\n' => None,
        byte => Some(byte),
    };
    let unpadded = text.trim_end_matches(['=', '\r', '\n']);
    STANDARD_NO_PAD.decode(unpadded.bytes().filter_map(to_standard).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_gives_the_same_bytes() {
        for text in ["+/8=", "+/8", "-_8=", "-_8", "+/\r\n8=\n"] {
            assert_eq!(decode_base64(text).unwrap(), [0xfb, 0xff], "{text}");
        }
        // A form turns `+` into a space, so a space must not be skipped.
        for text in [" /8=", "A", "AA=A", "?"] {
            assert!(decode_base64(text).is_err(), "{text}");
        }
    }
}
