//! A gRPC server with certificates, health checks and a graceful shutdown.
//!
//! ```text
//! LimitedListener ─▶ incoming (TLS) ── Caller ──▶ http2 ──▶ dispatch ──▶ the handler of an Rpc
//!                                                           finds the rpc and checks the caller's role
//! ```

mod caller;
mod cancellable_streams;
mod charged_call;
mod connection_servers;
mod decoded_size;
mod dispatch;
mod http2;
mod incoming;
mod message_assembly;
mod outage;
mod rpc;
mod served_connection;
mod silence;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use switchboard_transport::{Credentials, PipeConnector};
use tokio::{io::DuplexStream, sync::mpsc};
use tokio_util::sync::CancellationToken;
use tonic_health::{ServingStatus, server::HealthReporter};
use tracing::warn;

use self::{
    cancellable_streams::CancellableStreams, connection_servers::ConnectionServers,
    dispatch::Dispatcher, http2::Http2Settings,
};
use crate::{
    CertificateDates, Readiness, Shutdown,
    budget::ClientBudget,
    connections::LimitedListener,
    explain_nearest_expiry,
    limits::{
        EXPIRY_CHECK_INTERVAL, EXPIRY_WARNING_INTERVAL, HTTP2_STREAMS_MAX, HTTP2_WINDOW_BYTES,
        LAST_EXPIRY_CHECK_INTERVAL,
    },
    log_lines::LogThrottle,
    unix_seconds,
};

pub use self::{
    caller::{Caller, Patience},
    dispatch::{STANDARD_PERMISSIONS, StandardService},
    incoming::AcceptedCallers,
    outage::out_of_service,
    rpc::{BudgetRule, Interceptor, OutgoingResponses, PendingCall, Permission, Rpc},
};

const UNUSED_PING_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// The settings of a server.
#[derive(Clone, Copy, Debug)]
pub struct GrpcOptions<'a> {
    /// The names of the services in health checks.
    pub health_names: &'a [&'static str],
    /// The interval of pings on an idle connection. The connection is closed if a ping is not
    /// answered within the same time.
    pub ping_interval: Duration,
    /// The flow-control window of a stream and of a connection; `None` for [`HTTP2_WINDOW_BYTES`].
    pub window_bytes: Option<u32>,
    /// Maximum number of streams on one connection; `None` for [`HTTP2_STREAMS_MAX`].
    pub streams_max: Option<u32>,
}

/// A server that is ready to run.
pub struct GrpcServer {
    settings: Http2Settings,
    accepted: AcceptedCallers,
    dispatcher: Dispatcher,
    budget: Option<Arc<ClientBudget>>,
    health: HealthReporter,
    health_names: Vec<&'static str>,
    readiness: Readiness,
    /// Ends the streams of health checks and reflection, which clients may keep open for days.
    end_streams: CancellationToken,
    pipe_connector: PipeConnector,
    pipes: mpsc::Receiver<DuplexStream>,
}

impl GrpcServer {
    /// Makes a server with `rpcs` and health checks, which report `readiness`.
    pub fn new(
        rpcs: Vec<Rpc>,
        options: GrpcOptions<'_>,
        readiness: &Readiness,
        accepted: AcceptedCallers,
    ) -> Self {
        describe_metrics();
        let (health, health_service) = tonic_health::server::health_reporter();
        let end_streams = CancellationToken::new();
        let mut dispatcher = Dispatcher::new(rpcs);
        dispatcher.add_service(CancellableStreams::new(health_service, &end_streams));
        let settings = Http2Settings {
            window_bytes: options.window_bytes.unwrap_or(HTTP2_WINDOW_BYTES),
            streams_max: options.streams_max.unwrap_or(HTTP2_STREAMS_MAX),
            ping_interval: options.ping_interval,
            ping_timeout: options.ping_interval,
        };
        let health_names = options.health_names.to_vec();
        let readiness = readiness.clone();
        let (pipe_connector, pipes) = PipeConnector::with_listener();
        Self {
            settings,
            accepted,
            dispatcher,
            budget: None,
            health,
            health_names,
            readiness,
            end_streams,
            pipe_connector,
            pipes,
        }
    }

    /// Charges the calls of other processes to `budget`, as the [`BudgetRule`] of each rpc says.
    #[must_use]
    pub fn with_budget(self, budget: &Arc<ClientBudget>) -> Self {
        // A `SilenceWatch` takes the place of this timeout.
        let settings = Http2Settings { ping_timeout: UNUSED_PING_TIMEOUT, ..self.settings };
        Self { settings, budget: Some(budget.clone()), ..self }
    }

    /// Lets code in this process call the server, with every role.
    #[must_use]
    pub fn pipe_connector(&self) -> PipeConnector {
        self.pipe_connector.clone()
    }

    /// The services of this server's rpcs, and the standard ones.
    #[must_use]
    pub fn service_names(&self) -> BTreeSet<&'static str> {
        self.dispatcher.service_names()
    }

    /// Adds a service whose rpcs are in [`STANDARD_PERMISSIONS`].
    pub fn add_standard_service(&mut self, service: impl StandardService) {
        self.dispatcher.add_service(CancellableStreams::new(service, &self.end_streams));
    }

    /// Serves until `shutdown` is cancelled and all calls have ended. Dropping the future closes the
    /// connections that are left.
    pub fn serve(
        self,
        listener: LimitedListener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        // Without the box, each crate that awaits this would compile the HTTP/2 server again.
        Box::pin(self.serve_until_shutdown(listener, shutdown))
    }

    async fn serve_until_shutdown(self, listener: LimitedListener, shutdown: CancellationToken) {
        let watch_certificate = watch_certificate_expiry(self.accepted.credentials.clone());
        let sockets = incoming::accept_connections(listener, self.accepted);
        let incoming = futures::stream::select(sockets, incoming::accept_pipes(self.pipes));
        let servers = ConnectionServers {
            settings: self.settings,
            dispatcher: self.dispatcher,
            budget: self.budget,
            readiness: self.readiness.clone(),
            shutdown: shutdown.clone(),
        };
        let serving = servers.serve(incoming);
        let report = |is_ready| report_health(&self.health, &self.health_names, is_ready);
        // Every report is sent to the clients that watch the health status, so report only changes.
        let report_until_stopped = async {
            let mut is_ready = self.readiness.is_ready();
            loop {
                report(is_ready).await;
                let change = self.readiness.wait_until(!is_ready);
                if shutdown.run_until_cancelled(change).await.is_none() {
                    break;
                }
                is_ready = !is_ready;
            }
            if is_ready {
                report(false).await;
            }
            self.end_streams.cancel();
            std::future::pending().await
        };
        tokio::select! {
            // Poll `report_until_stopped` first, so that the health status is set before any client
            // can read it.
            biased;
            () = report_until_stopped => {}
            () = watch_certificate => {}
            () = serving => {}
        }
    }

    /// Serves in the background, in a task that [`Shutdown::drain`] waits for. The returned token
    /// is cancelled if the server ends before the shutdown begins.
    pub fn spawn(self, listener: LimitedListener, shutdown: &Shutdown) -> CancellationToken {
        let failed = CancellationToken::new();
        let token = shutdown.token();
        let ended = failed.clone();
        shutdown.spawn(async move {
            // A guard also reports a panic.
            let reports_failure = ended.drop_guard();
            self.serve(listener, token.clone()).await;
            if token.is_cancelled() {
                reports_failure.disarm();
            }
        });
        failed
    }
}

fn describe_metrics() {
    metrics::describe_counter!(
        "switchboard_grpc_connections_refused_total",
        "Connections without a valid TLS handshake, by reason."
    );
    metrics::describe_counter!(
        "switchboard_grpc_calls_refused_total",
        "Calls that the role of the caller may not make."
    );
    metrics::describe_gauge!(
        "switchboard_certificate_expires_timestamp_seconds",
        "When the certificate of the process expires, in Unix seconds."
    );
}

/// Sets the health status of the services in `names` and of the whole server. The empty service
/// name stands for the whole server.
async fn report_health(health: &HealthReporter, names: &[&str], is_ready: bool) {
    let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
    for name in names.iter().chain([&""]) {
        health.set_service_status(*name, status).await;
    }
}

/// Keeps the metric of the expiry up to date, and repeats the alarm in the log. Does not return.
async fn watch_certificate_expiry(credentials: Credentials) {
    let throttle = LogThrottle::new(EXPIRY_WARNING_INTERVAL);
    loop {
        // This loads changed files, also while nobody connects.
        drop(credentials.certificate());
        let certificates = CertificateDates::of_credentials(&credentials);
        let mut pause = EXPIRY_CHECK_INTERVAL;
        if let Some(own) = certificates.first() {
            if own.expires_at.abs_diff(unix_seconds()) <= 2 * EXPIRY_CHECK_INTERVAL.as_secs() {
                pause = LAST_EXPIRY_CHECK_INTERVAL;
            }
            metrics::gauge!("switchboard_certificate_expires_timestamp_seconds")
                .set(own.expires_at as f64);
        }
        if let Some(alarm) = explain_nearest_expiry(&certificates, unix_seconds())
            && throttle.allows_line()
        {
            warn!("{alarm}");
        }
        tokio::time::sleep(pause).await;
    }
}
