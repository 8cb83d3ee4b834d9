//! The two kinds of pipelined calls: `EnqueueStream` and `LocateStream`.
//!
//! The node holds none of their requests. Held ones would fill the pipeline, which all shards share.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{
    LocateStreamResponse,
    limits::GRPC_MESSAGE_BYTES_MAX,
    v1::{
        EnqueueRequest, EnqueueStreamRequest, EnqueueStreamResponse, ItemStatus, LocateRequest,
        LocateResponse, LocateStreamRequest, Read, enqueue_request, enqueue_response,
        locate_response, mailbox_service_client::MailboxServiceClient,
        session_service_client::SessionServiceClient,
    },
};
use tonic::{Response, Status, Streaming, transport::Channel};

use super::{BatchResults, PipelineRequests, PipelinedCall};
use crate::holding::held_for;

/// `MailboxService.EnqueueStream`.
pub(crate) struct EnqueueCall;

impl PipelinedCall for EnqueueCall {
    const NAME: &'static str = "enqueue";
    type Item = enqueue_request::Item;
    type ItemResult = enqueue_response::Result;
    type Parameters = ();
    type Request = EnqueueStreamRequest;
    type Response = EnqueueStreamResponse;

    fn item_bytes(item: &Self::Item) -> usize {
        let user_bytes = |device: &Option<switchboard_api::v1::DeviceRef>| {
            device.as_ref().map_or(0, |device| device.user.len())
        };
        item.body.len() + item.message_id.len() + user_bytes(&item.to) + user_bytes(&item.from)
    }

    fn request(id: u64, (): (), items: Vec<Self::Item>) -> Self::Request {
        EnqueueStreamRequest { id, request: Some(EnqueueRequest { items }) }
    }

    fn results(response: Self::Response) -> (u64, BatchResults<Self::ItemResult>) {
        let results = response.response.unwrap_or_default().results;
        (response.id, BatchResults::new(results))
    }

    fn failed_item(status: ItemStatus) -> Self::ItemResult {
        enqueue_response::Result { status: status.into(), ..Default::default() }
    }

    fn status(result: &Self::ItemResult) -> ItemStatus {
        result.status()
    }

    async fn open(
        channel: Channel,
        requests: PipelineRequests<Self>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        let mut client =
            MailboxServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        client.enqueue_stream(held_for(requests, Duration::ZERO)).await
    }
}

/// `SessionService.LocateStream`.
pub(crate) struct LocateCall;

impl PipelinedCall for LocateCall {
    const NAME: &'static str = "locate";
    type Item = Bytes;
    type ItemResult = locate_response::Result;
    type Parameters = Read;
    type Request = LocateStreamRequest;
    type Response = LocateStreamResponse;

    fn item_bytes(user: &Bytes) -> usize {
        user.len()
    }

    fn request(id: u64, read: Read, users: Vec<Bytes>) -> Self::Request {
        LocateStreamRequest { id, request: Some(LocateRequest { users, read: read.into() }) }
    }

    fn results(response: Self::Response) -> (u64, BatchResults<Self::ItemResult>) {
        let LocateResponse { results, staleness_ms, gateways } =
            response.response.unwrap_or_default().into_message().unwrap_or_default();
        (response.id, BatchResults { results, staleness_ms, gateways: gateways.into() })
    }

    fn failed_item(status: ItemStatus) -> Self::ItemResult {
        locate_response::Result { status: status.into(), ..Default::default() }
    }

    fn status(result: &Self::ItemResult) -> ItemStatus {
        result.status()
    }

    async fn open(
        channel: Channel,
        requests: PipelineRequests<Self>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        let mut client =
            SessionServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        client.locate_stream(held_for(requests, Duration::ZERO)).await
    }
}
