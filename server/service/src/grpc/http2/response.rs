//! Runs a call, and sends its response.

use std::{
    future::{pending, poll_fn},
    time::Duration,
};

use bytes::Bytes;
use h2::{Reason, SendStream, server::SendResponse};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use tokio::time::sleep;
use tonic::{
    Status, TimeoutExpired,
    body::Body,
    codegen::http::{HeaderMap, Response},
};

use crate::grpc::dispatch::PendingResponse;

/// gRPC allows no longer number in a timeout.
const TIMEOUT_DIGITS_MAX: usize = 8;

/// Returns the client's timeout, such as `200m`. An invalid one is ignored.
pub(super) fn read_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get("grpc-timeout")?.as_bytes().split_last()?;
    let unit = match unit {
        b'H' => Duration::from_hours(1),
        b'M' => Duration::from_mins(1),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    if digits.len() > TIMEOUT_DIGITS_MAX {
        return None;
    }
    Some(unit * str::from_utf8(digits).ok()?.parse::<u32>().ok()?)
}

/// Drops the call if its client is gone, or if its response has not begun within `time_max`.
pub(super) async fn answer(
    call: PendingResponse,
    time_max: Option<Duration>,
    mut responder: SendResponse<Bytes>,
) -> Result<(), h2::Error> {
    let expiry = async {
        match time_max {
            Some(time_max) => sleep(time_max).await,
            None => pending().await,
        }
    };
    let response = tokio::select! {
        biased;
        Ok(response) = call => response,
        () = expiry => Status::cancelled(TimeoutExpired(()).to_string()).into_http(),
        reset = poll_fn(|context| responder.poll_reset(context)) => return Err(reset?.into()),
    };
    let (head, body) = response.into_parts();
    let has_body = !body.is_end_stream();
    let stream = responder.send_response(Response::from_parts(head, ()), !has_body)?;
    if has_body { send_body(body, stream).await } else { Ok(()) }
}

async fn send_body(mut body: Body, mut stream: SendStream<Bytes>) -> Result<(), h2::Error> {
    loop {
        let frame = tokio::select! {
            biased;
            reset = poll_fn(|context| stream.poll_reset(context)) => return Err(reset?.into()),
            frame = body.frame() => frame,
        };
        let Some(frame) = frame else { return stream.send_data(Bytes::new(), true) };
        let Ok(frame) = frame else {
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Ok(());
        };
        match frame.into_data() {
            Ok(data) => {
                wait_for_window(&mut stream).await?;
                stream.send_data(data, false)?;
            }
            Err(trailers) => {
                stream.reserve_capacity(0);
                return stream.send_trailers(trailers.into_trailers().unwrap_or_default());
            }
        }
    }
}

/// Waits until the client takes a further byte. `h2` would buffer the responses without a limit.
async fn wait_for_window(stream: &mut SendStream<Bytes>) -> Result<(), h2::Error> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        let granted = poll_fn(|context| stream.poll_capacity(context)).await;
        granted.ok_or(Reason::STREAM_CLOSED)??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Duration> {
        read_timeout(&HeaderMap::from_iter([(
            "grpc-timeout".parse().unwrap(),
            text.parse().unwrap(),
        )]))
    }

    #[test]
    fn a_timeout_has_up_to_eight_digits_and_a_unit() {
        assert_eq!(read("200m"), Some(Duration::from_millis(200)));
        assert_eq!(read("3M"), Some(Duration::from_secs(180)));
        assert_eq!(read("99999999H"), Some(Duration::from_secs(99_999_999 * 3_600)));
        for invalid in ["", "S", "15", "15s", "-1S", "123456789n"] {
            assert_eq!(read(invalid), None, "{invalid}");
        }
    }
}
