//! Starting, running and stopping a chat process.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use switchboard_api::{
    alarm,
    limits::REQUEST_BYTES_MAX,
    v1::{methods::ChatService, register_request::Kind},
};
use switchboard_process::{
    BindError, Readiness, Shutdown, bind,
    connections::{PortRule, ServerPorts},
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer, ReflectionError, with_reflection},
    http,
    metrics::report_health,
    tls::CredentialsError,
    tls::report_expiry,
};
use switchboard_sdk::{
    Alarms, Client, ClientOptions, Lease, Load, Registration, internal::ClientInternals as _,
};
use switchboard_transport::{InProcessNetwork, InboundStreams};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    ChatConfig,
    delivery::PushDispatcher,
    limits::DRAIN_TIMEOUT,
    notifier::{EventWebhook, Notifier, NotifierStartError},
    routing::{self, ChatApi, Router},
};

/// The interval of pings on an idle connection from a gateway, and the timeout of a ping.
const HTTP2_PING_INTERVAL: Duration = Duration::from_secs(5);

/// Why a chat process did not start.
#[derive(Debug, thiserror::Error)]
pub enum ChatStartError {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The local address of a listener cannot be read.
    #[error("cannot read the address of a listener: {0}")]
    Listener(#[from] std::io::Error),
    /// A store address or the name of the process is not valid.
    #[error(transparent)]
    Store(#[from] switchboard_sdk::Error),
    /// The certificate of this process cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The configuration of wake-ups cannot be used.
    #[error(transparent)]
    Push(#[from] NotifierStartError),
    /// The descriptors of the services are not valid.
    #[error("cannot set up gRPC reflection: {0}")]
    Reflection(#[from] ReflectionError),
}

impl ChatStartError {
    /// Whether a restart can succeed only after the configuration, or the content of a file that it
    /// names, is corrected. False for a missing file, which may be mounted later.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        match self {
            Self::Store(_) => true,
            Self::Credentials(error) => error.is_configuration_error(),
            Self::Push(error) => error.is_configuration_error(),
            _ => false,
        }
    }
}

/// A running chat process.
#[derive(Debug)]
pub struct ChatServer {
    grpc_address: SocketAddr,
    http_address: SocketAddr,
    shutdown: Shutdown,
    /// Ends the tasks that must run until all requests are answered.
    stop: CancellationToken,
    /// Cancelled when the gRPC server has failed.
    failed: CancellationToken,
    registration: Registration,
    lease: watch::Receiver<Lease>,
    shard_map: watch::Receiver<Option<switchboard_api::v1::ShardMapResponse>>,
    notifier: Option<Arc<Notifier>>,
    events: Option<Arc<EventWebhook>>,
}

/// Starts a chat process. Its registration at the store continues in the background; see
/// [`ChatServer::ready`]. The configuration must have been validated.
///
/// # Errors
/// See [`ChatStartError`]. An unreachable store is not an error.
pub async fn start(config: ChatConfig) -> Result<ChatServer, ChatStartError> {
    start_in(config, InProcessNetwork::default()).await
}

/// Like [`start`], but exchanges messages with the servers of this process through `local`.
///
/// # Errors
/// See [`ChatStartError`].
pub async fn start_in(
    config: ChatConfig,
    local: InProcessNetwork,
) -> Result<ChatServer, ChatStartError> {
    launch(&config, &local)
}

/// Not `async`, because each crate that awaits it would compile the server's tasks again.
fn launch(config: &ChatConfig, local: &InProcessNetwork) -> Result<ChatServer, ChatStartError> {
    for (key, needed) in config.ignored_keys() {
        warn!("ignored `{key}`, because `{needed}` is not set");
    }
    let ports = ServerPorts::default();
    let grpc_listener = ports.limit(bind("listen", config.listen)?, PortRule::GRPC);
    let http_listener = ports.limit(bind("http", config.http)?, PortRule::HTTP);
    let grpc_address = grpc_listener.local_addr()?;
    let advertise = config.advertise.clone().unwrap_or_else(|| grpc_address.to_string());
    let name = config.name.clone().unwrap_or_else(|| format!("chat@{advertise}"));
    let credentials = config.credentials.load()?;
    let options = ClientOptions::default()
        .with_credentials(credentials.clone())
        .with_in_process_network(local.clone())
        .with_stream_per_runtime();
    let store = Client::connect(&config.store, options)?;

    let shutdown = Shutdown::with_alarm_of(store.background_tasks());
    let stop = CancellationToken::new();
    let readiness = Readiness::new();
    let http_address = http::serve(http_listener, &readiness, Default::default(), &shutdown)?;
    let tasks = store.background_tasks().until(&stop);
    tasks.start("metrics", (readiness.clone(), store.alarms()), |(readiness, alarms)| {
        report_health("chat", readiness, move || alarms.names())
    });
    tasks.start("port_alarm", (ports, store.alarms()), |(ports, alarms)| {
        ports.report_alarm(move |name, text| alarms.set(name, text))
    });
    let state = (credentials.clone(), store.alarms());
    tasks.start("certificate_alarm", state, |(credentials, alarms)| {
        let set_alarm = move |name, text, refuses| alarms.set_with_verdict(name, text, refuses);
        report_expiry(credentials, None, set_alarm)
    });
    let notifier = Notifier::start(&config.push, store.clone(), &stop)?;
    let events = EventWebhook::start(config, store.background_tasks())?;
    let gateways = store.watch_gateways(Kind::Gateway);
    let dispatcher =
        PushDispatcher::start(gateways, credentials.clone(), local.clone(), tasks.clone());
    let inbound = Arc::default();
    let state = (store.alarms(), advertise.clone(), dispatcher.clone(), Arc::clone(&inbound));
    tasks.start("reachability", state, |(alarms, advertise, dispatcher, inbound)| {
        report_unreachable(alarms, advertise, dispatcher, inbound)
    });
    let router = Router::new(
        config,
        store.clone(),
        dispatcher,
        notifier.clone(),
        events.clone(),
        shutdown.token(),
    );
    let api = Arc::new(ChatApi::new(Arc::new(router), shutdown.clone(), inbound));
    api.serve_in(local, &advertise);
    let accepted = AcceptedCallers { credentials, insecure: config.insecure };
    let grpc = grpc_server(&api, &readiness, accepted)?;
    let failed = grpc.spawn(grpc_listener, &shutdown);

    let shard_map = store.watch_shard_map();
    let registration = Registration::start(store, &name, &advertise, Kind::Chat, Load::default)?;
    let lease = registration.lease();
    let state = (lease.clone(), readiness, stop.clone());
    tasks.graceful().start("readiness", state, |(lease, readiness, stop)| {
        update_readiness(lease, readiness, stop)
    });
    Ok(ChatServer {
        grpc_address,
        http_address,
        shutdown,
        stop,
        failed,
        registration,
        shard_map,
        lease,
        notifier,
        events,
    })
}

fn grpc_server(
    api: &Arc<ChatApi>,
    readiness: &Readiness,
    accepted: AcceptedCallers,
) -> Result<GrpcServer, ReflectionError> {
    let mut rpcs = routing::rpcs(api);
    rpcs.iter_mut().for_each(|rpc| rpc.request_bytes_max = REQUEST_BYTES_MAX);
    let options = GrpcOptions {
        health_names: &[ChatService::NAME],
        ping_interval: HTTP2_PING_INTERVAL,
        window_bytes: None,
        streams_max: None,
    };
    with_reflection(GrpcServer::new(rpcs, options, readiness, accepted))
}

/// Raises an alarm while gateways do not reach this process at `advertise`.
async fn report_unreachable(
    alarms: Alarms,
    advertise: String,
    dispatcher: Arc<PushDispatcher>,
    inbound: Arc<InboundStreams>,
) {
    let report = |missing: usize| {
        let alarm = || {
            format!(
                "gateways cannot connect to this chat process at {advertise}: set `advertise` to \
                 an address that they reach. Until then they use other chat processes"
            )
        };
        alarms.set(alarm::ADVERTISE, (missing > 0).then(alarm));
    };
    inbound.report_missing(|| dispatcher.open_streams(), report).await;
}

/// Reports the process as ready while it is registered, because gateways find it by its
/// registration.
async fn update_readiness(
    mut lease: watch::Receiver<Lease>,
    readiness: Readiness,
    stop: CancellationToken,
) {
    let follow_lease = async {
        loop {
            readiness.set(lease.borrow_and_update().is_held());
            if lease.changed().await.is_err() {
                return;
            }
        }
    };
    let _ = stop.run_until_cancelled(follow_lease).await;
    readiness.stop();
}

impl ChatServer {
    /// Returns all bound addresses, each with the name of its listener.
    #[must_use]
    pub fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![("chat-grpc", self.grpc_address), ("chat-http", self.http_address)]
    }

    /// Resolves when the process is registered, so that gateways find it.
    pub async fn ready(&self) {
        let mut lease = self.lease.clone();
        // Cannot fail: `self.registration` owns the sender.
        let _ = lease.wait_for(Lease::is_held).await;
        let _ = self.shard_map.clone().wait_for(Option::is_some).await;
    }

    /// Resolves when the process can no longer serve.
    pub async fn wait(&self) {
        self.failed.cancelled().await;
    }

    /// Stops reading requests, answers the requests in flight, and ends the registration.
    pub async fn shutdown(self) {
        self.shutdown.trigger();
        // Deregister while draining, so that gateways switch to other chat processes at once.
        // Requests in flight do not need the registration.
        let (has_drained, ()) =
            tokio::join!(self.shutdown.drain(DRAIN_TIMEOUT), self.registration.deregister());
        if !has_drained {
            warn!("shutdown timed out: requests in flight are not answered");
        }
        if let Some(notifier) = &self.notifier {
            notifier.finish().await;
        }
        if let Some(events) = &self.events {
            events.finish().await;
        }
        self.stop.cancel();
    }
}
