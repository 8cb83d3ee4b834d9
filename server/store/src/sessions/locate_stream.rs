//! `LocateStream`: many look-ups on one stream, answered in order.

use std::sync::Arc;

use futures::TryStreamExt as _;
use prost::Message as _;
use switchboard_api::{
    LocateStreamResponse, PreEncoded,
    v1::{self, ItemStatus},
    validate,
};
use switchboard_transport::IncomingMessages;

use super::located_users::LocateResults;
use crate::{
    errors,
    store_node::StoreNode,
    streams::{StreamSender, end_with_error, end_with_shutdown_error},
};

impl StoreNode {
    /// Answers the requests of a stream until the client or the node ends it.
    pub(crate) async fn serve_locate_stream(
        self: Arc<Self>,
        mut requests: IncomingMessages<v1::LocateStreamRequest>,
        responses: StreamSender<LocateStreamResponse>,
    ) {
        let token = self.shutdown.token();
        loop {
            let request = tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&responses).await,
                request = requests.try_next() => request,
            };
            let v1::LocateStreamRequest { id, request } = match request {
                Ok(Some(request)) => request,
                Ok(None) => return,
                Err(error) => {
                    return end_with_error(&responses, errors::unreadable_request(error)).await;
                }
            };
            let request = request.unwrap_or_default();
            let located = if is_within_limits(&request) {
                self.locate_users(request).await
            } else {
                // The stream carries requests of many callers, so only this request fails.
                LocateResults::refused(request.users, ItemStatus::Invalid)
            };
            let response = Some(PreEncoded::Encoded(located.encode()));
            if responses.send(Ok(LocateStreamResponse { id, response })).await.is_err() {
                return;
            }
        }
    }
}

fn is_within_limits(request: &v1::LocateRequest) -> bool {
    validate::items(request.users.len()).is_ok()
        && validate::request_bytes(request.encoded_len()).is_ok()
}
