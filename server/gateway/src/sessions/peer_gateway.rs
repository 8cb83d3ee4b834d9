//! Sends requests to the `DeliveryService` of another gateway.

use std::time::Duration;

use switchboard_api::v1::{
    DeliverRequest, GatewayInfo, SessionInfo, delivery_service_client::DeliveryServiceClient,
};
use switchboard_sdk::Credentials;
use tokio::time::timeout;
use tonic::{Status, transport::Channel};

use crate::route::connect_channel;

/// Timeout of one request with notices or signals.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct PeerGateway {
    address: String,
    credentials: Credentials,
    /// `None` before the first request, and after a failed one.
    channel: Option<Channel>,
}

impl PeerGateway {
    pub(super) fn new(address: String, credentials: Credentials) -> Self {
        Self { address, credentials, channel: None }
    }

    /// Sends a request on a new stream. The stream is not kept open, because the other gateway
    /// would then mistake this gateway for a chat process.
    pub(super) async fn send(&mut self, request: DeliverRequest) -> Result<(), Status> {
        let sending = async {
            let channel = match self.channel.take() {
                Some(channel) => channel,
                None => connect_channel(&self.address, &self.credentials)
                    .await
                    .map_err(|error| Status::unavailable(error.to_string()))?,
            };
            let mut gateway = DeliveryServiceClient::new(channel.clone());
            let mut responses = gateway.deliver(tokio_stream::once(request)).await?.into_inner();
            while responses.message().await?.is_some() {}
            self.channel = Some(channel);
            Ok(())
        };
        let timed_out = |_| Status::deadline_exceeded("no answer");
        timeout(NOTICE_TIMEOUT, sending).await.map_err(timed_out)?
    }
}

/// The gateway that holds a session. `None` if its incarnation has ended.
pub(super) fn gateway_of<'a>(
    gateways: &'a [GatewayInfo],
    session: &SessionInfo,
) -> Option<&'a GatewayInfo> {
    gateways.iter().find(|gateway| {
        gateway.live
            && gateway.address != switchboard_api::NO_ADDRESS
            && gateway.gateway_id == session.gateway_id
            && gateway.incarnation == session.incarnation
    })
}
