//! The background task of a registration.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use switchboard_api::{
    alarm,
    limits::LEASE_MS,
    v1::{
        KeepAliveRequest, KeepAliveResponse, ListRequest, RegisterRequest, RegisterResponse,
        methods::GatewayService,
    },
};
use switchboard_transport::{Backoff, new_request_id, was_never_sent};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tracing::{debug, info, warn};

use super::{
    Lease, LeaseState, Load, ProcessName,
    lease_clock::{LeaseClock, LeaseTime},
};
use crate::{
    core::ClientCore,
    error::{self, Error},
    holding::held_for,
    limits::HOLD_MAX,
    nodes::NodeClient,
    retries::RetryPolicy,
};

/// KeepAlive requests in flight.
const KEEP_ALIVES_IN_FLIGHT_MAX: usize = 32;
/// A process raises an alarm if it has tried to register for this long without success.
const REGISTER_QUIET_MAX: Duration = Duration::from_secs(3);
/// An incarnation that ends sooner is brief. Each registration is a write that all nodes apply.
const BRIEF_INCARNATION_MAX: Duration = Duration::from_secs(5);
/// The longest pause after a series of brief incarnations.
const REGISTER_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How far the clock of a process may differ from the store's without an alarm. Lease renewals are
/// answered in less time than this, so a slow answer is not mistaken for a wrong clock.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 5_000;

pub(super) struct RegistrationTask {
    pub(super) core: Arc<ClientCore>,
    pub(super) request: RegisterRequest,
    pub(super) load: Box<dyn Fn() -> Load + Send + Sync>,
    pub(super) lease: watch::Sender<Lease>,
    pub(super) last_failure: watch::Sender<Option<Error>>,
}

impl RegistrationTask {
    /// Registers, and registers again after each lost lease. Does not return.
    pub(super) async fn run(&self) {
        let mut name = ProcessName::new(&self.request.name, &self.request.address);
        let mut was_replaced = false;
        let mut has_unanswered = false;
        let mut backoff = Backoff::new(self.core.options.backoff_base, REGISTER_PAUSE_MAX);
        loop {
            let (registered, clock) = self.register(name.current(), &mut has_unanswered).await;
            let registered_at = Instant::now();
            let end = self.renew(&registered, clock).await;
            let was_brief = registered_at.elapsed() < BRIEF_INCARNATION_MAX;
            self.publish_lost_lease();
            let successor = match end {
                IncarnationEnd::EndedByStore => self.find_successor(&registered).await,
                IncarnationEnd::Fenced => None,
            };
            // A successor at the same address may be this process itself: a request that got no
            // answer may have reached the store after a newer request.
            let may_be_own_request = has_unanswered && !was_replaced;
            if let Some(address) = &successor
                && (!may_be_own_request || *address != self.request.address)
            {
                let alarm = name.resolve_conflict(address);
                self.core.alarms.set(alarm::NAME, Some(alarm));
            }
            was_replaced = successor.is_some();
            if was_brief {
                sleep(backoff.next()).await;
            } else {
                backoff.reset();
            }
        }
    }

    /// The address of a live process that has registered later under the same name.
    async fn find_successor(&self, registered: &RegisterResponse) -> Option<String> {
        let request = ListRequest { kind: self.request.kind, include_ended: false };
        let listed = self.core.call_any_node(GatewayService::List, RetryPolicy::WhenSlow, request);
        let listed = timeout(self.core.attempt_timeout(), listed).await.ok()?.ok()?;
        let successor = listed.gateways.into_iter().find(|process| {
            process.gateway_id == registered.gateway_id
                && process.incarnation > registered.incarnation
        });
        successor.map(|process| process.address)
    }

    pub(super) fn publish_lost_lease(&self) {
        self.lease.send_if_modified(|lease| {
            let held = lease.is_held();
            lease.state = LeaseState::Lost;
            held
        });
    }

    /// Registers, and retries until it succeeds. Before store format 10, each attempt may start a new
    /// incarnation, which ends the previous one.
    ///
    /// Sets `has_unanswered` if an attempt may still take effect later.
    async fn register(
        &self,
        name: String,
        has_unanswered: &mut bool,
    ) -> (RegisterResponse, LeaseClock) {
        let mut request =
            RegisterRequest { name, request_id: new_request_id(), ..self.request.clone() };
        let began = Instant::now();
        let mut backoff = self.core.backoff();
        let mut attempt = 0;
        loop {
            let node = self.core.routes().any(attempt).clone();
            attempt += 1;
            let sent = LeaseTime::now();
            let mut gateways = node.gateways();
            let registering = gateways.register(held_for(request.clone(), HOLD_MAX));
            let mut is_rejected = false;
            let failure = match timeout(self.core.attempt_timeout(), registering).await {
                Ok(Ok(response)) => {
                    node.health.mark_reachable();
                    let registered = response.into_inner();
                    let lease_ms =
                        if registered.lease_ms == 0 { LEASE_MS } else { registered.lease_ms };
                    let clock = LeaseClock::new(sent, Duration::from_millis(lease_ms));
                    let RegisterResponse { gateway_id, incarnation, .. } = registered;
                    info!(name = %request.name, gateway_id, incarnation, "registered");
                    self.core.alarms.set(alarm::STORE, None);
                    self.lease.send_replace(Lease {
                        gateway_id,
                        incarnation,
                        state: LeaseState::Held { fence_at: clock.fence_at().to_instant() },
                        reconnect_budget_per_s: 0,
                    });
                    return (registered, clock);
                }
                Ok(Err(status)) => {
                    node.health.note_failure(&status);
                    debug!(node = node.health.address(), %status, "registration failed");
                    let error = error::from_status(&status);
                    is_rejected = error.is_rejected();
                    *has_unanswered |=
                        matches!(error, Error::OutcomeUnknown { .. }) && !was_never_sent(&status);
                    self.last_failure.send_replace(Some(error));
                    status.message().to_owned()
                }
                Err(_) => {
                    *has_unanswered = true;
                    node.health.avoid_and_refresh_shard_map();
                    debug!(node = node.health.address(), "no answer to registration");
                    "no answer".to_owned()
                }
            };
            if is_rejected {
                // The store remembers the refusal under the old id.
                request.request_id = new_request_id();
            }
            if is_rejected || began.elapsed() >= REGISTER_QUIET_MAX {
                let advice = if is_rejected {
                    "Correct the certificate or the settings of this process"
                } else {
                    "Start the store, or correct the setting `store`"
                };
                let alarm = format!(
                    "cannot register at the store: {} says: {failure}. {advice}",
                    node.health.address()
                );
                self.core.alarms.set(alarm::STORE, Some(alarm));
            }
            sleep(backoff.next()).await;
        }
    }

    /// Renews until the incarnation has ended or must be fenced. The first node depends on the
    /// gateway id, so that the renewals of many processes are spread over the nodes.
    async fn renew(&self, registered: &RegisterResponse, mut clock: LeaseClock) -> IncarnationEnd {
        let mut backoff = self.core.backoff();
        for attempt in registered.gateway_id as usize.. {
            let node = self.core.routes().any(attempt).clone();
            let renewals = self.renew_at(&node, registered, &mut clock, &mut backoff);
            match renewals.await {
                Ok(StreamEnd::IncarnationEnded) => {
                    info!(incarnation = registered.incarnation, "incarnation ended");
                    return IncarnationEnd::EndedByStore;
                }
                Ok(StreamEnd::Closed) => {}
                Err(status) => {
                    node.health.note_failure(&status);
                    debug!(node = node.health.address(), %status, "lease renewal stream failed");
                }
            }
            clock.forget_sent();
            let again = LeaseTime::now() + backoff.next();
            again.min(clock.fence_at()).wait().await;
            if LeaseTime::now() >= clock.fence_at() {
                break;
            }
        }
        warn!(
            incarnation = registered.incarnation,
            "incarnation fenced: lease not renewed in time"
        );
        IncarnationEnd::Fenced
    }

    /// Renews at one node until the stream ends or an answer is overdue. Another node may still
    /// renew the lease before `fence_at`.
    async fn renew_at(
        &self,
        node: &NodeClient,
        registered: &RegisterResponse,
        clock: &mut LeaseClock,
        backoff: &mut Backoff,
    ) -> Result<StreamEnd, Status> {
        let (requests, outbound) = mpsc::channel(KEEP_ALIVES_IN_FLIGHT_MAX);
        let mut ticks = interval(clock.interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks.tick().await;
        self.send(&requests, registered, clock);
        let mut gateways = node.gateways();
        let opening = gateways.keep_alive(ReceiverStream::new(outbound));
        let mut inbound: Streaming<KeepAliveResponse> = tokio::select! {
            opened = opening => opened?.into_inner(),
            () = self.give_up_at(clock).wait() => return Err(give_up_node(node)),
        };
        loop {
            tokio::select! {
                biased;
                message = inbound.message() => match message? {
                    None => return Ok(StreamEnd::Closed),
                    Some(answer) if answer.lease_ms_left == 0 => {
                        return Ok(StreamEnd::IncarnationEnded);
                    }
                    Some(answer) => {
                        backoff.reset();
                        clock.record_answer(Duration::from_millis(answer.lease_ms_left));
                        self.check_clock(answer.store_time_ms);
                        self.lease.send_modify(|lease| {
                            lease.state = LeaseState::Held { fence_at: clock.fence_at().to_instant() };
                            lease.reconnect_budget_per_s = answer.reconnect_budget_per_s;
                        });
                    }
                },
                () = self.give_up_at(clock).wait() => return Err(give_up_node(node)),
                _ = ticks.tick() => self.send(&requests, registered, clock),
            }
        }
    }

    /// Compares this machine's clock with the store's clock.
    fn check_clock(&self, store_time_ms: u64) {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let clock_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let difference_ms = clock_ms.abs_diff(store_time_ms);
        let is_wrong = store_time_ms > 0 && difference_ms > CLOCK_DIFFERENCE_MS_MAX;
        let alarm = || {
            let direction = if clock_ms > store_time_ms { "ahead of" } else { "behind" };
            format!(
                "the clock of this machine is {} s {direction} the store's: synchronise both with \
                 a time server",
                difference_ms / 1_000
            )
        };
        self.core.alarms.set(alarm::CLOCK, is_wrong.then(alarm));
    }

    /// When to try another node. If there is only one node, returns `fence_at`.
    fn give_up_at(&self, clock: &LeaseClock) -> LeaseTime {
        if self.core.routes().is_single() { clock.fence_at() } else { clock.give_up_at() }
    }

    /// Sends a renewal, unless too many are in flight.
    fn send(
        &self,
        requests: &mpsc::Sender<KeepAliveRequest>,
        registered: &RegisterResponse,
        clock: &mut LeaseClock,
    ) {
        let Load { connections, load } = (self.load)();
        let mut request = KeepAliveRequest {
            gateway_id: registered.gateway_id,
            incarnation: registered.incarnation,
            connections,
            load,
            ..KeepAliveRequest::default()
        };
        self.core.alarms.report_in(&mut request);
        let now = LeaseTime::now();
        if requests.try_send(request).is_ok() {
            clock.record_sent(now);
        }
    }
}

/// Why an incarnation is not used any more.
enum IncarnationEnd {
    /// The store has answered that the incarnation has ended.
    EndedByStore,
    /// The store did not answer in time.
    Fenced,
}

enum StreamEnd {
    IncarnationEnded,
    Closed,
}

/// Marks an unresponsive node as avoided, and returns the error to report.
fn give_up_node(node: &NodeClient) -> Status {
    node.health.avoid_and_refresh_shard_map();
    Status::deadline_exceeded("no answer to KeepAlive")
}
