//! Starts and stops a gateway process.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use switchboard_api::{
    device::v1::redirect::Reason,
    limits::GRPC_MESSAGE_BYTES_MAX,
    v1::{methods::DeliveryService, register_request::Kind},
};
use switchboard_process::{
    Readiness, Shutdown, bind,
    connections::{PortRule, ServerPorts},
    event_loops,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer, ReflectionError, with_reflection},
    http,
    metrics::{report_at_scrapes, report_health},
    tasks::BackgroundTasks,
    tls::report_expiry,
};
use switchboard_sdk::{
    Client, ClientOptions, Lease, Load, Registration, internal::ClientInternals as _,
};
use switchboard_transport::InProcessNetwork;
use tokio::{sync::watch, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::{
    config::GatewayConfig,
    connection::{ConnectionTable, close_overdue_connections},
    gateway::Gateway,
    limits::SHUTDOWN_TIMEOUT,
    login::{LoginService, WebSocketPort, accept_quic, accept_tcp},
    metrics::GatewayMetrics,
    reachability,
    sessions::{
        delivery_service::{self, DeliveryServer},
        drain_service::{self, DrainServer},
        home_redirects,
        lease::LeaseFollower,
        reconciliation::{self, Reconciler},
        store_requests::BatchClient,
    },
    start_error::GatewayStartError,
    tokens::{TokenChecker, TokenVerifier},
    transport::Listeners,
    user_limits::charging,
};

/// Interval and timeout of the HTTP/2 keepalive pings sent to gRPC clients.
const CALLER_KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The HTTP/2 window of a Deliver stream. With a smaller window, a busy chat process drops pushes,
/// and fetching their messages costs far more.
const DELIVER_WINDOW_BYTES: u32 = 4 * 1024 * 1024;

/// How long a shutdown waits for the last charges.
const LAST_CHARGES_TIMEOUT: Duration = Duration::from_secs(1);

/// A running gateway process.
pub struct GatewayServer {
    addresses: Vec<(&'static str, SocketAddr)>,
    gateway: Arc<Gateway>,
    registration: Registration,
    /// Stops the gRPC and HTTP servers.
    shutdown: Shutdown,
    /// Stops the background tasks, after all connections have closed.
    stop: CancellationToken,
    grpc_failed: CancellationToken,
    readiness: Readiness,
    websocket_port: Option<WebSocketPort>,
}

/// Refuses a configuration that neither checks login tokens nor has `accept_any_token`.
///
/// # Errors
/// [`GatewayStartError::NoLoginCheck`].
pub fn require_login_check(config: &GatewayConfig) -> Result<(), GatewayStartError> {
    if config.checks_tokens() || config.accept_any_token {
        Ok(())
    } else {
        Err(GatewayStartError::NoLoginCheck)
    }
}

/// Starts a gateway that checks login tokens as configured.
///
/// # Errors
/// See [`GatewayStartError`].
pub async fn start(config: GatewayConfig) -> Result<GatewayServer, GatewayStartError> {
    start_in(config, InProcessNetwork::default()).await
}

/// Like [`start`], but exchanges messages with a chat in the same process through `local`.
///
/// # Errors
/// See [`GatewayStartError`].
pub async fn start_in(
    config: GatewayConfig,
    local: InProcessNetwork,
) -> Result<GatewayServer, GatewayStartError> {
    start_with_pages(config, local, http::Router::new()).await
}

/// Like [`start_in`], and also serves `pages` on the HTTP address.
///
/// # Errors
/// See [`GatewayStartError`].
pub async fn start_with_pages(
    config: GatewayConfig,
    local: InProcessNetwork,
    pages: http::Router,
) -> Result<GatewayServer, GatewayStartError> {
    require_login_check(&config)?;
    launch(config, TokenVerifier::accept_any(), &local, pages)
}

/// Starts a gateway process. It listens at once and registers at the store in the background.
/// Devices can log in as soon as it is registered. `token_verifier` checks their tokens in addition
/// to the configured keys.
///
/// # Errors
/// See [`GatewayStartError`]. An unreachable store is not an error; see [`GatewayServer::ready`].
pub async fn start_with(
    config: GatewayConfig,
    token_verifier: TokenVerifier,
) -> Result<GatewayServer, GatewayStartError> {
    launch(config, token_verifier, &InProcessNetwork::default(), http::Router::new())
}

fn launch(
    config: GatewayConfig,
    token_verifier: TokenVerifier,
    local: &InProcessNetwork,
    pages: http::Router,
) -> Result<GatewayServer, GatewayStartError> {
    let tokens = Arc::new(TokenChecker::new(&config, token_verifier)?);
    let credentials = config.credentials.load()?;
    let ports = ServerPorts::default();
    let listeners = Listeners::bind(&config, &credentials, &ports)?;
    let grpc_listener = ports.limit(bind("listen", config.listen)?, PortRule::GRPC);
    let http_listener = ports.limit(bind("http", config.http)?, PortRule::HTTP);
    let grpc_address = grpc_listener.local_addr()?;
    let mut addresses = listeners.addresses()?;
    addresses.push(("gateway-grpc", grpc_address));

    let advertise = config.advertise.clone().unwrap_or_else(|| grpc_address.to_string());
    let name = config.name.clone().unwrap_or_else(|| format!("gateway@{advertise}"));
    let accepted = AcceptedCallers { credentials, insecure: config.insecure };
    let options = ClientOptions::default()
        .with_credentials(accepted.credentials.clone())
        .with_in_process_network(local.clone());
    let client = Client::connect(&config.store, options)?;
    let shutdown = Shutdown::with_alarm_of(client.background_tasks());
    let stop = CancellationToken::new();
    // Ends the tasks if a later step fails.
    let stop_on_error = stop.clone().drop_guard();
    let readiness = Readiness::new();
    let http_address = http::serve(http_listener, &readiness, pages, &shutdown)?;
    addresses.push(("gateway-http", http_address));
    let tasks = client.background_tasks().until(&stop);
    tasks.start("port_alarm", (ports, client.alarms()), |(ports, alarms)| {
        ports.report_alarm(move |name, text| alarms.set(name, text))
    });
    let state = (accepted.credentials.clone(), listeners.identity.clone(), client.alarms());
    tasks.start("certificate_alarm", state, |(credentials, of_devices, alarms)| {
        let set_alarm = move |name, text, refuses| alarms.set_with_verdict(name, text, refuses);
        report_expiry(credentials, of_devices, set_alarm)
    });
    tasks.start("metrics", (readiness.clone(), client.alarms()), |(readiness, alarms)| {
        report_health("gateway", readiness, move || alarms.names())
    });

    let connections = Arc::new(ConnectionTable::default());
    let counted = connections.clone();
    let load = move || Load { connections: counted.len() as u64, load: 0.0 };
    let local_streams = local.listen(&advertise);
    let registration = Registration::start(client.clone(), &name, &advertise, Kind::Gateway, load)?;
    let lease = registration.lease();
    let batch_client = BatchClient::connect(&client)?;
    let gateway = Gateway::start(
        config,
        (&client, batch_client),
        local.clone(),
        lease,
        connections,
        tokens,
        &stop,
    )
    .map_err(GatewayStartError::Attachments)?;
    let inbound = Arc::default();
    let delivery = Arc::new(DeliveryServer {
        connections: gateway.connections.clone(),
        store: gateway.store.clone(),
        user_limits: gateway.user_limits.clone(),
        chat_streams: gateway.chat_streams.clone(),
        metrics: gateway.metrics.clone(),
        chat_stream_ended: gateway.chat_stream_ended.clone(),
        streams: Arc::clone(&inbound),
        stop: stop.clone(),
    });
    delivery.offer_pushes(local, &advertise);
    tasks.start_borrowing(
        "local_streams",
        (delivery.clone(), local_streams),
        |(server, streams)| Box::pin(server.serve_local(streams)),
    );
    let grpc = grpc_server(&gateway, &delivery, &readiness, accepted)?;
    let grpc_failed = grpc.spawn(grpc_listener, &shutdown);
    let state = (client.clone(), gateway.clone(), inbound, advertise, readiness.clone());
    tasks.start("reachability", state, |(client, gateway, inbound, advertise, readiness)| {
        reachability::run(client, gateway, inbound, advertise, readiness)
    });
    start_background_tasks(&gateway, client, &tasks);
    let websocket_port = accept_devices(&gateway, listeners, &tasks)?;
    stop_on_error.disarm();
    let server = GatewayServer {
        addresses,
        gateway,
        registration,
        shutdown,
        stop,
        grpc_failed,
        readiness,
        websocket_port,
    };
    Ok(server)
}

fn start_background_tasks(gateway: &Arc<Gateway>, client: Client, tasks: &BackgroundTasks) {
    let Gateway { config, connections, files, .. } = &**gateway;
    let follower =
        LeaseFollower::new(gateway.lease.clone(), connections.clone(), gateway.drain.clone());
    tasks.essential().start_borrowing("fencing", follower, |follower| Box::pin(follower.run()));
    tasks.start(
        "home_redirects",
        (client.clone(), connections.clone()),
        |(client, connections)| home_redirects::run(client, connections),
    );
    let keepalive = config.keepalive();
    tasks.start("idle_connections", connections.clone(), move |connections| {
        close_overdue_connections(connections, keepalive)
    });
    gateway.store.start_on_loop(|client| {
        tasks.start("charges", (gateway.user_limits.clone(), client), |(limits, client)| {
            charging::run(limits, client)
        });
    });
    let sweep_interval = Duration::from_millis(config.attachments.sweep_ms);
    tasks.start("file_sweep", files.clone(), move |files| files.sweep_regularly(sweep_interval));
    tasks.start("file_checks", files.clone(), |files| files.check_regularly());
    tasks.start("idle_packs", files.clone(), |files| files.store_idle_regularly());
    let reload_interval = Duration::from_millis(config.tls_reload_ms);
    tasks.start("login_keys", gateway.tokens.clone(), move |tokens| {
        tokens.keep_keys_current(reload_interval)
    });
    tasks.start("reconciliation", (gateway.clone(), client), |(gateway, client)| {
        reconciliation::run(
            Reconciler::new(client, gateway.connections.clone(), gateway.metrics.clone()),
            gateway.lease.clone(),
            gateway.chat_stream_ended.clone(),
            Duration::from_millis(gateway.config.reconcile_ms),
        )
    });
}

fn accept_devices(
    gateway: &Arc<Gateway>,
    listeners: Listeners,
    tasks: &BackgroundTasks,
) -> io::Result<Option<WebSocketPort>> {
    let login = LoginService::new(gateway.clone());
    let websocket_port = listeners.tcp.iter().find_map(|it| WebSocketPort::of(&login, it));
    let accepting = tasks.tracked_by(&gateway.tasks);
    for mut listener in listeners.tcp {
        let event_loop = event_loops::pick();
        let _entered = event_loop.enter();
        // The listener moves to the loop of its task, so that no other thread has to notice a device.
        listener.socket = listener.socket.move_to_current_runtime()?;
        accepting.start_borrowing(
            "tcp_listener",
            (login.clone(), listener),
            |(login, listener)| Box::pin(accept_tcp(login, listener)),
        );
    }
    if let Some(listener) = listeners.quic {
        accepting.start("quic_listener", (login, listener), |(login, listener)| {
            accept_quic(login, listener)
        });
    }
    if let Some(identity) = listeners.identity {
        let interval = Duration::from_millis(gateway.config.tls_reload_ms);
        tasks.start("certificate", identity.clone(), move |it| it.reload_on_change(interval));
        tasks.start("certificate_metric", identity, |identity| {
            report_at_scrapes(move || GatewayMetrics::report_expiry(&identity))
        });
    }
    Ok(websocket_port)
}

/// Builds the gRPC server with the services that chat processes and operators call.
fn grpc_server(
    gateway: &Gateway,
    delivery: &Arc<DeliveryServer>,
    readiness: &Readiness,
    accepted: AcceptedCallers,
) -> Result<GrpcServer, ReflectionError> {
    let drain =
        DrainServer { connections: gateway.connections.clone(), state: gateway.drain.clone() };
    let mut rpcs = delivery_service::rpcs(delivery);
    rpcs.iter_mut().for_each(|rpc| rpc.request_bytes_max = GRPC_MESSAGE_BYTES_MAX);
    rpcs.extend(drain_service::rpcs(&Arc::new(drain)));
    let options = GrpcOptions {
        health_names: &[DeliveryService::NAME],
        ping_interval: CALLER_KEEP_ALIVE,
        window_bytes: Some(DELIVER_WINDOW_BYTES),
        streams_max: None,
    };
    with_reflection(GrpcServer::new(rpcs, options, readiness, accepted))
}

impl GatewayServer {
    /// The bound addresses, by name.
    #[must_use]
    pub fn addresses(&self) -> Vec<(&'static str, SocketAddr)> {
        self.addresses.clone()
    }

    /// The port of `listen_ws`, if that is set.
    #[must_use]
    pub fn websocket_port(&self) -> Option<WebSocketPort> {
        self.websocket_port.clone()
    }

    /// Resolves when the gateway is registered and devices can log in.
    pub async fn ready(&self) {
        let mut lease: watch::Receiver<Lease> = self.gateway.lease.clone();
        // Cannot fail: the registration in `self` keeps the sender alive.
        let _ = lease.wait_for(Lease::is_held).await;
        let _ = self.gateway.store.client().watch_shard_map().wait_for(Option::is_some).await;
    }

    /// Resolves if the gRPC server fails, or an essential task cannot go on.
    pub async fn wait(&self) {
        let stuck = self.shutdown.background().wait_for_stuck_task();
        if let Some(task) = self.grpc_failed.run_until_cancelled(stuck).await {
            error!("{task}");
        }
    }

    /// Stops the gateway: refuses logins, redirects all devices, applies their acknowledgements and
    /// ends the registration, which ends all sessions with one write.
    pub async fn shutdown(self) {
        self.readiness.stop();
        self.gateway.drain.begin_shutdown();
        self.gateway.connections.redirect_all(Reason::Draining, |_| true);
        self.gateway.tasks.close();
        if timeout(SHUTDOWN_TIMEOUT, self.gateway.tasks.wait()).await.is_err() {
            warn!("shutdown timed out with open connections");
        }
        let limits = &self.gateway.user_limits;
        let client = self.gateway.store.client();
        let _ =
            timeout(LAST_CHARGES_TIMEOUT, charging::finish(limits.clone(), client.clone())).await;
        self.registration.deregister().await;
        self.stop.cancel();
        self.shutdown.trigger();
        if !self.shutdown.drain(SHUTDOWN_TIMEOUT).await {
            warn!("shutdown timed out with requests in flight");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_essential_task_that_cannot_go_on_raises_an_alarm_and_ends_the_gateway() {
        let silent_store = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = GatewayConfig {
            store: vec![silent_store.local_addr().unwrap().to_string()],
            listen: any_port,
            listen_tcp: Some(any_port),
            listen_tls: None,
            listen_ws: None,
            listen_quic: None,
            http: any_port,
            accept_any_token: true,
            ..GatewayConfig::default()
        };
        let server = start(config).await.unwrap();
        let tasks = server.gateway.store.client().background_tasks().until(&server.stop);
        tasks.essential().start("broken", (), |()| async { panic!("on purpose") });
        server.wait().await;
        assert!(!server.grpc_failed.is_cancelled());
        assert!(server.gateway.alarms.names().contains(&"task_failed"));
        server.shutdown().await;
    }
}
