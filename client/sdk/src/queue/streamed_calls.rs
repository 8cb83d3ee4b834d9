//! The two kinds of calls that have a stream.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::{
    LocateStreamResponse,
    locate::{EncodedUsers, LocateReply, MalformedLocate, encode_on_stream},
    rpc::Method as _,
    v1::{
        DeviceRef, EnqueueRequest, EnqueueStreamRequest, EnqueueStreamResponse, ItemStatus, Read,
        enqueue_request, enqueue_response,
        methods::{MailboxService, SessionService},
    },
};

use super::{CallSize, ItemResults, StreamedCall};
use crate::{
    error::Error,
    limits::{ENQUEUE_STREAM_ITEMS_MAX, QUEUE_ITEMS_MAX},
};

/// `MailboxService.EnqueueStream`.
pub(crate) struct EnqueueCall;

impl EnqueueCall {
    /// The length of an item's variable parts.
    pub(crate) fn item_bytes(item: &enqueue_request::Item) -> usize {
        let user_bytes = |device: &Option<DeviceRef>| device.as_ref().map_or(0, |it| it.user.len());
        let names = user_bytes(&item.to) + user_bytes(&item.from);
        item.body.len() + item.note.len() + item.message_id.len() + names
    }

    pub(crate) fn size_of(items: &[enqueue_request::Item]) -> CallSize {
        CallSize::new(items.len(), items.iter().map(Self::item_bytes).sum())
    }

    pub(crate) fn failed_item(status: ItemStatus) -> enqueue_response::Result {
        enqueue_response::Result { status: status.into(), ..Default::default() }
    }
}

impl StreamedCall for EnqueueCall {
    const PATH: &'static str = MailboxService::EnqueueStream::PATH;
    const ITEMS_MAX: usize = ENQUEUE_STREAM_ITEMS_MAX;
    const GATHERS_CALLERS: bool = false;
    type Parameters = ();
    type Items = Vec<enqueue_request::Item>;
    type Results = ItemResults<enqueue_response::Result>;
    type Request = EnqueueStreamRequest;
    type Response = EnqueueStreamResponse;

    /// The repeat of an expired batch would come behind later batches.
    fn has_deadline((): ()) -> bool {
        false
    }

    fn build_request(id: u64, (): (), items: Self::Items) -> Self::Request {
        EnqueueStreamRequest { id, request: Some(EnqueueRequest { items }) }
    }

    fn id_of(response: &Self::Response) -> u64 {
        response.id
    }

    fn read_results(response: Self::Response, items: usize) -> Result<Self::Results, Error> {
        let mut results = response.response.unwrap_or_default().results;
        results.resize_with(items, || Self::failed_item(ItemStatus::Unavailable));
        Ok(ItemResults::new(results))
    }

    fn has_unavailable(results: &Self::Results) -> bool {
        results.lock().iter().any(|result| result.status() == ItemStatus::Unavailable)
    }
}

/// `SessionService.LocateStream`.
pub(crate) struct LocateCall;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocateParameters {
    pub(crate) read: Read,
    /// Without a deadline, a look-up waits for as long as its stream lives.
    pub(crate) has_deadline: bool,
}

impl StreamedCall for LocateCall {
    const PATH: &'static str = SessionService::LocateStream::PATH;
    const ITEMS_MAX: usize = QUEUE_ITEMS_MAX;
    const GATHERS_CALLERS: bool = true;
    type Parameters = LocateParameters;
    type Items = EncodedUsers;
    type Results = Arc<LocateReply>;
    type Request = Bytes;
    type Response = LocateStreamResponse;

    fn has_deadline(parameters: LocateParameters) -> bool {
        parameters.has_deadline
    }

    fn build_request(id: u64, parameters: LocateParameters, users: EncodedUsers) -> Bytes {
        encode_on_stream(id, &users.into_request(parameters.read))
    }

    fn id_of(response: &Self::Response) -> u64 {
        response.id
    }

    fn read_results(response: Self::Response, users: usize) -> Result<Self::Results, Error> {
        let response = response.response.unwrap_or_default().into_message();
        let response = response.map_err(MalformedLocate::from);
        match response.and_then(|response| LocateReply::from_response(response, users)) {
            Ok(reply) => Ok(Arc::new(reply)),
            Err(error) => {
                tracing::warn!(%error, "malformed answer to a look-up");
                Err(Error::OutcomeUnknown { message: error.to_string() })
            }
        }
    }

    fn has_unavailable(reply: &Self::Results) -> bool {
        reply.users().any(|user| user.status() == ItemStatus::Unavailable)
    }
}
