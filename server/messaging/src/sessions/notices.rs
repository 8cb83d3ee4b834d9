//! Notifications that the store sends to gateways about connected devices.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::v1::{
    DeliverRequest, SessionInfo,
    deliver_request::{AccessChanged, KeysLow, Replaced},
    delivery_service_client::DeliveryServiceClient,
};
use switchboard_engine::DeviceId;
use switchboard_node::Replicas;
use switchboard_service::Shutdown;
use switchboard_transport::{Credentials, KeepAlive, endpoint};
use switchboard_wire::encode_device;
use tokio::time::timeout;
use tonic::Status;

use crate::{convert, limits};

/// Sends notices about connected devices to their gateways.
pub(crate) struct GatewayNotices {
    replicas: Arc<Replicas>,
    credentials: Credentials,
    shutdown: Shutdown,
}

impl GatewayNotices {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        credentials: &Credentials,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            credentials: credentials.clone(),
            shutdown: shutdown.clone(),
        })
    }

    /// Sends notices to a gateway, and waits until it has handled them.
    pub(super) async fn notify(
        &self,
        address: &str,
        requests: Vec<DeliverRequest>,
    ) -> Result<(), Status> {
        // Such a gateway learns from `GatewayEventService` which connections to close.
        if address == switchboard_api::NO_ADDRESS {
            return Ok(());
        }
        let notify = async {
            let keep_alive = KeepAlive {
                interval: limits::PEER_PING_INTERVAL,
                timeout: limits::PEER_PING_TIMEOUT,
            };
            let unreachable =
                |error: tonic::transport::Error| Status::unavailable(error.to_string());
            let endpoint =
                endpoint(address, limits::GATEWAY_NOTICE_TIMEOUT, keep_alive, &self.credentials);
            let channel = endpoint.map_err(unreachable)?.connect().await.map_err(unreachable)?;
            let mut gateway = DeliveryServiceClient::new(channel);
            let mut responses = gateway.deliver(tokio_stream::iter(requests)).await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok(())
        };
        let timed_out = |_| Status::deadline_exceeded("no answer");
        timeout(limits::GATEWAY_NOTICE_TIMEOUT, notify).await.map_err(timed_out)?
    }

    /// In the background, tells a connected device that few of its one-time keys are left. If the
    /// notice is lost, the device learns this when it connects again.
    pub(crate) fn notify_keys_low(self: &Arc<Self>, device: &DeviceId, one_time_keys: u16) {
        let session = self.replicas.shard_for(&device.user);
        let session = session.and_then(|it| it.shard().session(&device.user, device.device));
        let Some(session) = session else { return };
        let Some(address) = self.replicas.gateway_address(session.gateway_id, session.incarnation)
        else {
            return;
        };
        let notice = KeysLow {
            connection_id: session.connection_id,
            epoch: session.epoch,
            one_time_keys: one_time_keys.into(),
        };
        let request = DeliverRequest { id: 1, keys_low: vec![notice], ..DeliverRequest::default() };
        self.notify_in_background(address, request);
    }

    /// Asks gateways to close the connections of replaced sessions. Normally the claiming gateway
    /// sends this notice. The store sends it for gateways that have no gRPC address.
    pub(super) fn notify_replaced(self: &Arc<Self>, sessions: impl Iterator<Item = SessionInfo>) {
        let mut by_gateway = BTreeMap::<String, Vec<Replaced>>::new();
        for SessionInfo { device, gateway_id, incarnation, connection_id, epoch, .. } in sessions {
            if let Some(address) = self.replicas.gateway_address(gateway_id, incarnation) {
                let notice = Replaced { device, connection_id, epoch, gone: false };
                by_gateway.entry(address).or_default().push(notice);
            }
        }
        for (address, replaced) in by_gateway {
            let request = DeliverRequest { id: 1, replaced, ..DeliverRequest::default() };
            self.notify_in_background(address, request);
        }
    }

    fn notify_in_background(self: &Arc<Self>, address: String, request: DeliverRequest) {
        let this = self.clone();
        self.shutdown.spawn(async move {
            if let Err(status) = this.notify(&address, vec![request]).await {
                tracing::debug!(address, %status, "notice to a gateway failed");
            }
        });
    }

    /// Tells the connected devices of `users` about their new lists and settings.
    ///
    /// Returns the users for whom the change may not be in force yet: those whose shard has left
    /// this node, and those who exclude other users and whose gateway did not answer.
    pub(crate) async fn notify_access_changed(&self, users: Vec<Bytes>) -> BTreeSet<Bytes> {
        let mut by_gateway = BTreeMap::<String, Vec<AccessChanged>>::new();
        let mut unreached = BTreeSet::new();
        for user in BTreeSet::from_iter(users) {
            let Some(group) = self.replicas.shard_for(&user) else {
                unreached.insert(user);
                continue;
            };
            let status = group.shard().access_status(&user, group.shard().log_time_ms());
            for session in group.shard().locate(&user).sessions {
                if let Some(address) =
                    self.replicas.gateway_address(session.gateway_id, session.incarnation)
                {
                    by_gateway.entry(address).or_default().push(AccessChanged {
                        device: Some(encode_device(session.device)),
                        connection_id: session.connection_id,
                        access_version: status.version,
                        refuses_direct_receipts: status.excludes_users,
                        budgets: Some(convert::budgets(&status)),
                    });
                }
            }
        }
        let notify = |(address, notices): (String, Vec<AccessChanged>)| async move {
            let request = DeliverRequest {
                id: 1,
                access_changed: notices.clone(),
                ..DeliverRequest::default()
            };
            let status = self.notify(&address, vec![request]).await.err()?;
            tracing::warn!(address, %status, "gateway was not told of a changed access list");
            Some(notices)
        };
        let missed =
            join_all(by_gateway.into_iter().map(notify)).await.into_iter().flatten().flatten();
        unreached.extend(
            missed.filter(|it| it.refuses_direct_receipts).filter_map(|it| Some(it.device?.user)),
        );
        unreached
    }
}
