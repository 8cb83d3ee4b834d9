//! Reads the body of a request within the budget of all clients.

use std::{future::poll_fn, sync::Arc};

use axum::{
    body::{Body, BodyDataStream, HttpBody as _},
    http::Version,
};
use bytes::{Bytes, BytesMut};
use futures::{FutureExt as _, StreamExt as _};
use switchboard_process::{
    Shutdown,
    budget::{BudgetFull, Charge, ClientAccount, CutReason, IncomingRequest},
    grpc::out_of_service,
    limits::BUDGET_FREE_BYTES,
};
use tokio::time::{sleep, timeout};

use crate::{
    limits::{API_BODY_PAUSE_MAX, API_BODY_REST_TIMEOUT, RETRY_AFTER},
    problem::ProblemDetails,
};

pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    /// Keep this until the request is answered.
    pub(crate) room: Option<BodyRoom>,
}

/// What a body has of the budget.
pub(crate) struct BodyRoom {
    incoming: IncomingRequest,
    charge: Charge,
}

impl BodyRoom {
    fn new(account: &Arc<ClientAccount>) -> Self {
        Self { incoming: IncomingRequest::new(account), charge: Charge::new(account, 0) }
    }

    fn add(&mut self, bytes: usize) {
        let all_bytes = self.charge.bytes() + bytes;
        self.incoming.note_read(bytes);
        self.incoming.set_bytes(all_bytes, 0);
        self.charge.set_bytes(all_bytes);
    }

    fn finish(&mut self) {
        let bytes = self.charge.bytes();
        self.incoming.finish();
        self.incoming.set_bytes(0, if bytes > BUDGET_FREE_BYTES { bytes } else { 0 });
    }
}

/// Without an account, the body is not charged.
pub(crate) async fn read_body(
    body: Body,
    version: Version,
    bytes_max: usize,
    account: Option<&Arc<ClientAccount>>,
    shutdown: &Shutdown,
) -> Result<RequestBody, ProblemDetails> {
    if body.is_end_stream() {
        return Ok(RequestBody { bytes: Bytes::new(), room: None });
    }
    let memory_bytes_max = account.map_or(usize::MAX, |it| it.budget().request_bytes_max());
    let bytes_max = bytes_max.min(memory_bytes_max);
    let announced_bytes = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut chunks = body.into_data_stream();
    // The requests of HTTP/2 share a window, so one that waits would stop those that have room.
    let may_wait = version < Version::HTTP_2;
    let end_of_shutdown = async {
        shutdown.triggered().await;
        sleep(API_BODY_REST_TIMEOUT).await;
    };
    let read = tokio::select! {
        biased;
        read = read_chunks(&mut chunks, announced_bytes, bytes_max, account, may_wait) => read?,
        () = end_of_shutdown => {
            return Err(out_of_service("it is shutting down", Some(RETRY_AFTER)).into());
        }
    };
    let refusal = match read {
        BodyOutcome::Complete(body) => return Ok(body),
        BodyOutcome::TooLarge => ProblemDetails::request_too_large(bytes_max),
        BodyOutcome::NoRoom => BudgetFull.into(),
    };
    // A client that is still sending might not see the answer.
    let drain = async { while let Some(Ok(_)) = chunks.next().await {} };
    let _ = timeout(API_BODY_REST_TIMEOUT, drain).await;
    Err(refusal)
}

#[allow(clippy::large_enum_variant, reason = "nearly every body is complete")]
enum BodyOutcome {
    Complete(RequestBody),
    TooLarge,
    NoRoom,
}

async fn read_chunks(
    chunks: &mut BodyDataStream,
    announced_bytes: usize,
    bytes_max: usize,
    account: Option<&Arc<ClientAccount>>,
    may_wait: bool,
) -> Result<BodyOutcome, ProblemDetails> {
    let mut bytes = BytesMut::new();
    let mut room = account.map(BodyRoom::new);
    while announced_bytes.max(bytes.len()) <= bytes_max {
        let has_all_bytes = bytes.len() == announced_bytes;
        if let Some(room) = &mut room
            && !has_all_bytes
        {
            let has_room = poll_fn(|context| room.incoming.poll_room(context, announced_bytes));
            if may_wait {
                has_room.await;
            } else if has_room.now_or_never().is_none() {
                room.charge.account().budget().pressure().count_refusal();
                return Ok(BodyOutcome::NoRoom);
            }
        }
        let Ok(next) = timeout(API_BODY_PAUSE_MAX, chunks.next()).await else {
            if let Some(account) = account {
                account.budget().pressure().count_cut(CutReason::Pause);
            }
            return Err(ProblemDetails::slow_body());
        };
        let Some(chunk) = next else {
            room.iter_mut().for_each(BodyRoom::finish);
            return Ok(BodyOutcome::Complete(RequestBody { bytes: bytes.freeze(), room }));
        };
        let chunk = chunk.map_err(|_| ProblemDetails::incomplete_body())?;
        bytes.extend_from_slice(&chunk);
        room.iter_mut().for_each(|room| room.add(chunk.len()));
    }
    Ok(BodyOutcome::TooLarge)
}
