//! A gateway for tests: it receives pushes, and sends messages over Route streams.

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
};

use bytes::Bytes;
use futures::StreamExt as _;
use switchboard_api::v1::{
    DeliverRequest, DeliverResponse, DeviceRef, ItemStatus, RouteRequest, RouteResponse,
    chat_service_client::ChatServiceClient,
    deliver_request::Push,
    delivery_service_server::{DeliveryService, DeliveryServiceServer},
    route_request::Send,
};
use tokio::{net::TcpListener, runtime::Runtime, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Request, Response, Status, Streaming,
    transport::{Server, server::TcpIncoming},
};

use crate::fake_store::stop_runtime;

/// A gateway that receives pushes.
pub(crate) struct SimulatedGateway {
    pub(crate) address: SocketAddr,
    pub(crate) pushes: mpsc::UnboundedReceiver<Push>,
    sender: mpsc::UnboundedSender<Push>,
    runtime: Option<Runtime>,
}

struct TestDeliveryService(mpsc::UnboundedSender<Push>);

#[tonic::async_trait]
impl DeliveryService for TestDeliveryService {
    type DeliverStream = futures::stream::BoxStream<'static, Result<DeliverResponse, Status>>;

    async fn deliver(
        &self,
        request: Request<Streaming<DeliverRequest>>,
    ) -> Result<Response<Self::DeliverStream>, Status> {
        let pushes = self.0.clone();
        let responses = request.into_inner().map(move |request| {
            let DeliverRequest { id, pushes: received, .. } = request?;
            let statuses = vec![ItemStatus::Ok.into(); received.len()];
            for push in received {
                let _ = pushes.send(push);
            }
            Ok(DeliverResponse { id, statuses })
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

impl SimulatedGateway {
    pub(crate) async fn start() -> Self {
        let address = switchboard_harness::free_address();
        let (sender, pushes) = mpsc::unbounded_channel();
        let mut gateway = Self { address, pushes, sender, runtime: None };
        gateway.restart();
        gateway
    }

    pub(crate) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            stop_runtime(runtime);
        }
    }

    pub(crate) fn restart(&mut self) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let address = self.address;
        let service = TestDeliveryService(self.sender.clone());
        runtime.spawn(async move {
            let listener = loop {
                match TcpListener::bind(address).await {
                    Ok(listener) => break listener,
                    Err(_) => tokio::time::sleep(std::time::Duration::from_millis(5)).await,
                }
            };
            let server = Server::builder().add_service(DeliveryServiceServer::new(service));
            server.serve_with_incoming(TcpIncoming::from(listener)).await.unwrap();
        });
        self.runtime = Some(runtime);
    }
}

impl Drop for SimulatedGateway {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The gateway side of a Route stream.
pub(crate) struct RouteClient {
    pub(crate) requests: mpsc::Sender<RouteRequest>,
    pub(crate) responses: Streaming<RouteResponse>,
}

impl RouteClient {
    pub(crate) async fn open(chat: SocketAddr) -> Result<Self, Status> {
        let mut client = ChatServiceClient::connect(format!("http://{chat}"))
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let (requests, outbound) = mpsc::channel(16);
        let responses = client.route(ReceiverStream::new(outbound)).await?.into_inner();
        Ok(Self { requests, responses })
    }

    /// Opens a stream as soon as the chat process accepts it.
    pub(crate) async fn open_with_retries(chat: SocketAddr) -> Self {
        loop {
            match Self::open(chat).await {
                Ok(route) => return route,
                Err(_) => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
            }
        }
    }

    pub(crate) async fn send(&self, request: RouteRequest) {
        self.requests.send(request).await.unwrap();
    }

    /// Returns the results of the next response.
    pub(crate) async fn results(&mut self) -> Vec<(u64, ItemStatus)> {
        let response = self.responses.message().await.unwrap().expect("the stream has ended");
        response.results.iter().map(|result| (result.id, result.status())).collect()
    }
}

pub(crate) fn device(user: &str) -> Option<DeviceRef> {
    Some(DeviceRef { user: Bytes::copy_from_slice(user.as_bytes()), device: 1 })
}

/// Makes message `n` of a user. Its body is `from:n`.
pub(crate) fn send(id: u64, from: &str, to: &str, n: u64) -> Send {
    let mut message_id = [0_u8; 16];
    message_id[..8].copy_from_slice(&n.to_be_bytes());
    Send {
        id,
        from: device(from),
        to: device(to),
        message_id: Bytes::copy_from_slice(&message_id),
        body: Bytes::from(format!("{from}:{n}")),
        ..Send::default()
    }
}

/// Sends `count` messages of one sender until all are stored, with up to `window` in flight.
///
/// After a failure it waits for all other answers, and then sends the failed messages again in
/// order. It opens a new stream if the stream breaks.
pub(crate) async fn send_in_order(
    chat: SocketAddr,
    from: String,
    to: String,
    count: u64,
    window: usize,
) {
    let mut to_send: VecDeque<u64> = (0..count).collect();
    let mut next_id = 0;
    let mut stored = 0;
    while stored < count {
        let mut route = RouteClient::open_with_retries(chat).await;
        let mut in_flight: BTreeMap<u64, u64> = BTreeMap::new();
        let mut failed = Vec::new();
        let mut failures_seen = 0;
        while stored < count {
            if in_flight.is_empty() {
                prepend_failed(&mut to_send, &mut failed);
            }
            while failed.is_empty() && in_flight.len() < window {
                let Some(n) = to_send.pop_front() else { break };
                next_id += 1;
                in_flight.insert(next_id, n);
                let sends = vec![send(next_id, &from, &to, n)];
                let request = RouteRequest { sends, failures_seen, ..RouteRequest::default() };
                if route.requests.send(request).await.is_err() {
                    break;
                }
            }
            let Ok(Some(response)) = route.responses.message().await else { break };
            failures_seen = response.failures;
            for result in response.results {
                let n = in_flight
                    .remove(&result.id)
                    .expect("the answer belongs to a message in flight");
                match result.status() {
                    ItemStatus::Ok | ItemStatus::Duplicate => stored += 1,
                    ItemStatus::Overloaded | ItemStatus::Unavailable => failed.push(n),
                    refused => panic!("refused: {refused:?}"),
                }
            }
        }
        failed.extend(in_flight.into_values());
        prepend_failed(&mut to_send, &mut failed);
    }
}

/// Moves failed messages to the front of the messages to send, in their order.
fn prepend_failed(to_send: &mut VecDeque<u64>, failed: &mut Vec<u64>) {
    failed.sort_unstable();
    for n in failed.drain(..).rev() {
        to_send.push_front(n);
    }
}

pub(crate) fn item_from_user(to: &str) -> switchboard_api::v1::enqueue_request::Item {
    switchboard_api::v1::enqueue_request::Item {
        from: device("carol"),
        to: device(to),
        message_id: vec![9; 16].into(),
        body: "hello".into(),
        is_from_user: true,
        ..Default::default()
    }
}
