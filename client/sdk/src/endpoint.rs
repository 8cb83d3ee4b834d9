//! Turns the address of a store node into the settings of a connection.

use switchboard_transport::{Endpoint, KeepAlive};

use crate::{error::Error, options::ClientOptions};

/// HTTP/2 flow control window of a stream: a full page of messages fits.
const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// What the requests in a pipe have in place of an address.
const PIPE_AUTHORITY: &str = "own-node:1";

pub(crate) fn build_endpoint(address: &str, options: &ClientOptions) -> Result<Endpoint, Error> {
    let pipe = options.own_node.as_ref().map(|node| node.pipe.clone());
    let address = if pipe.is_some() { PIPE_AUTHORITY } else { address };
    let invalid =
        || Error::rejected("ADDRESS", format!("invalid address `{address}`: expected host:port"));
    // The port is required: HTTP's default port is never right here.
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    if host.is_empty() || host.contains(['/', '@', '?', '#']) || port.parse::<u16>().is_err() {
        return Err(invalid());
    }
    let keep_alive =
        KeepAlive { interval: options.keep_alive, timeout: options.keep_alive_timeout };
    let timeout = options.connect_timeout;
    let credentials = &options.credentials;
    let endpoint = switchboard_transport::endpoint(address, timeout, keep_alive, credentials)
        .map_err(|_| invalid())?;
    Ok(endpoint.through_pipe(pipe).stream_window(STREAM_WINDOW_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        let options = ClientOptions::default();
        for valid in ["127.0.0.1:7400", "store-1.example:7400", "[::1]:7400", "localhost:1"] {
            assert!(build_endpoint(valid, &options).is_ok(), "{valid}");
        }
        for invalid in [
            "",
            "localhost",
            ":7400",
            "127.0.0.1:",
            "host:70000",
            "a b:1",
            "http://a:1:x",
            "https://a:1",
            "u@a:1",
        ] {
            assert!(build_endpoint(invalid, &options).is_err(), "{invalid}");
        }
    }
}
