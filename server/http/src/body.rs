//! Reads the body of a request, within the budget of all clients.

use std::sync::Arc;

use axum::body::{Body, HttpBody as _};
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use switchboard_process::budget::{BudgetShare, Charge, ClientAccount, ClientTransfer};
use tokio::time::{Instant, timeout};

use crate::{
    limits::{API_BODY_TIMEOUT, API_UNCHARGED_BODY_BYTES, BUDGET_WAIT_MAX},
    problem::ProblemDetails,
};

/// A body, and its room in the budget.
pub(crate) struct RequestBody {
    pub(crate) bytes: Bytes,
    pub(crate) charge: Option<Charge>,
}

/// Reads a body to its end, even if it is refused, because a client that is still sending might not
/// see the answer. Without an account, the body is not charged.
pub(crate) async fn read_body(
    body: Body,
    bytes_max: usize,
    account: Option<&Arc<ClientAccount>>,
) -> Result<RequestBody, ProblemDetails> {
    let read = timeout(API_BODY_TIMEOUT, read_chunks(body, bytes_max, account)).await;
    read.unwrap_or_else(|_| Err(ProblemDetails::slow_body()))
}

async fn read_chunks(
    body: Body,
    bytes_max: usize,
    account: Option<&Arc<ClientAccount>>,
) -> Result<RequestBody, ProblemDetails> {
    let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
    let mut reader = BodyReader {
        account,
        bytes_max,
        expected_bytes: length.unwrap_or(bytes_max),
        bytes: BytesMut::new(),
        charge: None,
        _transfer: None,
    };
    let mut chunks = body.into_data_stream();
    let mut outcome = Ok(());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|_| ProblemDetails::incomplete_body())?;
        if outcome.is_ok() {
            outcome = reader.push(&chunk).await;
        }
    }
    outcome.map(|()| RequestBody { bytes: reader.bytes.freeze(), charge: reader.charge })
}

struct BodyReader<'a> {
    account: Option<&'a Arc<ClientAccount>>,
    bytes_max: usize,
    /// The announced length, or else the largest one.
    expected_bytes: usize,
    bytes: BytesMut,
    charge: Option<Charge>,
    _transfer: Option<ClientTransfer>,
}

impl BodyReader<'_> {
    async fn push(&mut self, chunk: &[u8]) -> Result<(), ProblemDetails> {
        let length = self.bytes.len() + chunk.len();
        if length.max(self.expected_bytes) > self.bytes_max {
            return Err(ProblemDetails::request_too_large(self.bytes_max));
        }
        if length > API_UNCHARGED_BODY_BYTES
            && self.charge.is_none()
            && let Some(account) = self.account
        {
            let deadline = Instant::now() + BUDGET_WAIT_MAX;
            let room = Charge::wait(account, BudgetShare::Requests, self.expected_bytes, deadline);
            let charge = room.await?;
            self._transfer = charge.begin_transfer();
            self.charge = Some(charge);
            self.bytes.reserve(self.expected_bytes - self.bytes.len());
        }
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }
}
