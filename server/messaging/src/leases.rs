//! Registers gateway and chat processes, renews their leases, and lists them.
//!
//! An expired lease ends the process's incarnation, which hides its sessions at once.
//! `sessions/sweep.rs` releases them later.

pub(crate) mod login_budget;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_api::v1::{self, register_request::Kind};
use switchboard_engine::internal::{
    Command, EndIncarnation, GatewayInfo, MetaState, RegisterGateway, Reply,
};
use switchboard_node::{
    Replicas, StreamSender, end_with_error, end_with_shutdown_error, fit_processes,
};
use switchboard_service::Shutdown;
use tokio::time::Instant;
use tonic::Status;

use self::login_budget::LoginLimit;
use crate::{call_marks::CallMarker, convert, errors, limits};

/// The gateway and chat processes of the cluster. The leader of the meta group grants their leases.
pub struct Leases {
    replicas: Arc<Replicas>,
    shutdown: Shutdown,
    table: LeaseTable,
    /// The lock is held while a new leader extends the leases, so that none expires meanwhile.
    was_leader: Mutex<bool>,
    login_limit: LoginLimit,
}

impl Leases {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        shutdown: &Shutdown,
        duration: Duration,
        login_limit: LoginLimit,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            shutdown: shutdown.clone(),
            table: LeaseTable::new(duration),
            was_leader: Mutex::new(false),
            login_limit,
        })
    }

    /// Registers a process. Called on the leader of the meta group.
    pub(crate) async fn register(
        &self,
        request: v1::RegisterRequest,
    ) -> Result<v1::RegisterResponse, Status> {
        let kind = convert::gateway_kind(request.kind());
        let v1::RegisterRequest { name, address, request_id, .. } = request;
        let command = Command::RegisterGateway(RegisterGateway { name, address, kind });
        let command = CallMarker::new(request_id).mark(command);
        let reply = self.replicas.propose_meta(command).await?;
        let Reply::Registered(registered) = reply.for_caller() else {
            return Err(errors::internal("Register has no reply".to_owned()));
        };
        errors::check_applied(registered.status)?;
        let incarnation =
            Incarnation { gateway_id: registered.gateway_id, incarnation: registered.incarnation };
        // If the process has registered again meanwhile, this incarnation has ended. The process
        // learns that from its first renewal.
        self.renew(incarnation, ProcessReport::default(), self.replicas.clock().monotonic());
        Ok(v1::RegisterResponse {
            gateway_id: incarnation.gateway_id,
            incarnation: incarnation.incarnation,
            lease_ms: as_ms(self.table.duration()),
        })
    }

    /// Ends an incarnation. Called on the leader of the meta group.
    pub(crate) async fn deregister(
        &self,
        request: v1::DeregisterRequest,
    ) -> Result<v1::DeregisterResponse, Status> {
        let v1::DeregisterRequest { gateway_id, incarnation } = request;
        let command = Command::EndIncarnation(EndIncarnation { gateway_id, incarnation });
        let Reply::Ended(status) = self.replicas.propose_meta(command).await? else {
            return Err(errors::internal("Deregister has no reply".to_owned()));
        };
        errors::check_applied(status)?;
        Ok(v1::DeregisterResponse {})
    }

    /// Renews a lease. Called on the leader of the meta group. A new leader first applies all
    /// entries of earlier leaders, because one of these entries may register the process.
    pub(crate) async fn renew_lease(
        &self,
        request: v1::KeepAliveRequest,
    ) -> Result<v1::KeepAliveResponse, Status> {
        self.replicas.confirm_meta_leadership().await?;
        let v1::KeepAliveRequest { gateway_id, incarnation, .. } = request;
        // A response without a lease tells the process that its incarnation has ended.
        let ended = v1::KeepAliveResponse::default();
        if !self.replicas.read_meta(|meta| meta.is_live(gateway_id, incarnation)) {
            return Ok(ended);
        }
        let incarnation = Incarnation { gateway_id, incarnation };
        let report = ProcessReport {
            connections: request.connections,
            load: request.load,
            alarms: limit_alarms(request.alarms),
            alarm_names: limit_alarms(request.alarm_names),
            refusing_alarm_names: limit_alarms(request.refusing_alarm_names),
        };
        let now = self.replicas.clock().monotonic();
        let Some(lease) = self.renew(incarnation, report, now) else { return Ok(ended) };
        Ok(v1::KeepAliveResponse {
            lease_ms_left: as_ms(lease),
            reconnect_budget_per_s: self.login_budget(now),
            store_time_ms: self.replicas.meta().date_now_ms(),
        })
    }

    /// The table may be from an earlier leadership, and the next check may not have seen this one.
    fn renew(
        &self,
        incarnation: Incarnation,
        report: ProcessReport,
        now: Duration,
    ) -> Option<Duration> {
        self.follow_leadership(now);
        self.table.renew(incarnation, report, now)
    }

    /// Returns whether this node grants leases. A new leader has missed renewals, so it extends all.
    fn follow_leadership(&self, now: Duration) -> bool {
        let mut was_leader = self.was_leader.lock();
        let meta = self.replicas.meta();
        // No renewal reaches a leader that is cut off.
        let is_leader = meta.is_leader() && !meta.is_cut_off_leader();
        if is_leader && !*was_leader {
            self.table.extend_all(now);
        }
        *was_leader = is_leader;
        is_leader
    }

    /// Lists the processes of a kind as this node knows them.
    pub fn list_processes(&self, request: v1::ListRequest) -> v1::ListResponse {
        let list = |meta: &MetaState| self.processes(meta, request.kind(), request.include_ended);
        let mut gateways = self.replicas.read_meta(list);
        let left_out = fit_processes(&mut gateways);
        v1::ListResponse { gateways, left_out }
    }

    /// Streams the list of live processes of the requested kind: first immediately, then whenever a
    /// process is added or removed. Ends with an error once this node may miss a change.
    pub(crate) async fn serve_process_list(
        &self,
        request: v1::WatchGatewaysRequest,
        lists: StreamSender<v1::WatchGatewaysResponse>,
    ) {
        let mut applied = self.replicas.meta().watch_applied();
        let token = self.shutdown.token();
        let mut behind = std::pin::pin!(self.replicas.wait_until_behind(self.replicas.meta()));
        let mut sent = None::<BTreeMap<u32, u64>>;
        let mut is_change = false;
        loop {
            applied.borrow_and_update();
            let (version, mut gateways) = self
                .replicas
                .read_meta(|meta| (meta.version(), self.processes(meta, request.kind(), false)));
            if request.kind() == Kind::Gateway {
                gateways.extend(self.replicas.read_meta(list_gateways_of_other_cells));
                gateways.sort_by_key(|gateway| gateway.gateway_id);
            }
            let incarnations: BTreeMap<_, _> =
                gateways.iter().map(|g| (g.gateway_id, g.incarnation)).collect();
            if sent.as_ref() != Some(&incarnations) {
                let mut ended_ids = Vec::new();
                if is_change && let Some(sent) = sent {
                    gateways.retain(|it| sent.get(&it.gateway_id) != Some(&it.incarnation));
                    ended_ids.extend(sent.into_keys().filter(|id| !incarnations.contains_key(id)));
                }
                sent = Some(incarnations);
                let left_out = fit_processes(&mut gateways);
                let list =
                    v1::WatchGatewaysResponse { version, gateways, left_out, is_change, ended_ids };
                is_change = request.accepts_changes && left_out == 0;
                if lists.send(Ok(list)).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&lists).await,
                () = lists.closed() => return,
                () = &mut behind => return end_with_error(&lists, errors::watch_interrupted()).await,
                changed = applied.changed() => if changed.is_err() { return },
            }
        }
    }

    /// The processes of a kind, ordered by id.
    fn processes(&self, meta: &MetaState, kind: Kind, include_ended: bool) -> Vec<v1::GatewayInfo> {
        let now = self.replicas.clock().monotonic();
        let kind = convert::gateway_kind(kind);
        let is_listed = |g: &&GatewayInfo| g.kind == kind && (g.live || include_ended);
        let info = |gateway: &GatewayInfo| {
            let incarnation =
                Incarnation { gateway_id: gateway.gateway_id, incarnation: gateway.incarnation };
            let (left, report) = if gateway.live {
                self.table.time_left(incarnation, now)
            } else {
                Default::default()
            };
            v1::GatewayInfo {
                cell: String::new(),
                gateway_id: gateway.gateway_id,
                incarnation: gateway.incarnation,
                name: gateway.name.clone(),
                address: gateway.address.clone(),
                kind: convert::process_kind(gateway.kind).into(),
                live: gateway.live,
                connections: report.connections,
                load: report.load,
                lease_ms_left: as_ms(left),
                registered_at_ms: gateway.registered_at_ms,
                alarms: report.alarms,
                alarm_names: report.alarm_names,
                refusing_alarm_names: report.refusing_alarm_names,
            }
        };
        meta.gateways().filter(is_listed).map(info).collect()
    }

    /// Ends expired incarnations while this node leads the meta group.
    pub(crate) async fn expire_leases(self: Arc<Self>) {
        let mut checks = tokio::time::interval(limits::LEASE_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_check = Instant::now();
        let mut last_check_at = self.replicas.clock().monotonic();
        loop {
            checks.tick().await;
            // This node may have missed renewals if its process was paused. Tokio's clock does not
            // count the time in which the machine slept, but the node's clock does.
            let now = self.replicas.clock().monotonic();
            let has_slept = now.saturating_sub(last_check_at) > 2 * self.table.duration();
            if has_slept || last_check.elapsed() > self.table.duration() / 2 {
                self.table.extend_all(now);
            }
            last_check = Instant::now();
            last_check_at = now;
            if self.follow_leadership(now) {
                self.end_expired_incarnations(now).await;
            }
        }
    }

    async fn end_expired_incarnations(&self, now: Duration) {
        let expired = self.replicas.read_meta(|meta| self.table.expire(meta, now));
        for Incarnation { gateway_id, incarnation } in expired {
            tracing::warn!(gateway_id, incarnation, "lease expired: hiding the process's sessions");
            metrics::counter!("switchboard_store_lapsed_leases_total").increment(1);
            let command = Command::EndIncarnation(EndIncarnation { gateway_id, incarnation });
            // If the proposal fails, the next check tries again.
            if let Err(error) = self.replicas.propose_meta(command).await {
                tracing::warn!(%error, gateway_id, incarnation, "cannot end the incarnation yet");
            }
        }
    }
}

fn list_gateways_of_other_cells(meta: &MetaState) -> Vec<v1::GatewayInfo> {
    let gateways = meta.other_gateways().flat_map(|(id, gateways)| {
        let cell = meta.cells().and_then(|map| map.cells.get(usize::from(id)));
        gateways.live.iter().map(move |(gateway_id, (incarnation, address))| v1::GatewayInfo {
            gateway_id: *gateway_id,
            incarnation: *incarnation,
            address: address.clone(),
            kind: Kind::Gateway.into(),
            live: true,
            cell: cell.map(|it| it.name.clone()).unwrap_or_default(),
            ..Default::default()
        })
    });
    gateways.collect()
}

/// Keeps [`limits::ALARMS_MAX`] texts or names of alarms, each with at most
/// [`limits::ALARM_BYTES_MAX`] bytes.
fn limit_alarms(mut alarms: Vec<String>) -> Vec<String> {
    alarms.truncate(limits::ALARMS_MAX);
    for alarm in &mut alarms {
        alarm.truncate(alarm.floor_char_boundary(limits::ALARM_BYTES_MAX));
    }
    alarms
}

fn as_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// One incarnation of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Incarnation {
    pub(crate) gateway_id: u32,
    pub(crate) incarnation: u64,
}

/// What a process reports of itself with each renewal.
#[derive(Clone, Debug, Default)]
struct ProcessReport {
    connections: u64,
    load: f64,
    alarms: Vec<String>,
    alarm_names: Vec<String>,
    refusing_alarm_names: Vec<String>,
}

#[derive(Clone)]
struct ProcessLease {
    /// Monotonic time.
    expires_at: Duration,
    is_expired: bool,
    report: ProcessReport,
}

/// The leases of gateway and chat processes, timed by this node's monotonic clock.
///
/// Only the end of an incarnation is replicated, not its renewals. A node that has just started or
/// has just been elected therefore grants every live incarnation a full lease. It may end an
/// incarnation too late, but never too early.
///
/// Invariants:
/// - After [`LeaseTable::expire`], every incarnation that is live in the meta group has a lease in
///   this table.
/// - An expired lease is never renewed, because the command that ends the incarnation may already
///   be in flight.
struct LeaseTable {
    duration: Duration,
    /// The lock is held to access one lease or to scan all of them, one per process.
    leases: Mutex<HashMap<Incarnation, ProcessLease>>,
}

impl LeaseTable {
    fn new(duration: Duration) -> Self {
        Self { duration, leases: Mutex::default() }
    }

    /// The full duration of a lease.
    fn duration(&self) -> Duration {
        self.duration
    }

    /// Extends a lease to its full duration from `now`, and returns that duration. Returns `None`
    /// if the lease has already expired.
    fn renew(
        &self,
        incarnation: Incarnation,
        report: ProcessReport,
        now: Duration,
    ) -> Option<Duration> {
        let mut leases = self.leases.lock();
        if leases.get(&incarnation).is_some_and(|lease| lease.is_expired) {
            return None;
        }
        let expires_at = now.saturating_add(self.duration);
        leases.insert(incarnation, ProcessLease { expires_at, is_expired: false, report });
        Some(self.duration)
    }

    /// Returns the time left on a lease, and the process's last report. A process that has not
    /// renewed since this node started counts as having a full lease.
    fn time_left(&self, incarnation: Incarnation, now: Duration) -> (Duration, ProcessReport) {
        let lease = self.leases.lock().get(&incarnation).cloned();
        lease.map_or((self.duration, ProcessReport::default()), |lease| {
            (lease.expires_at.saturating_sub(now), lease.report)
        })
    }

    /// Gives every live incarnation a full lease again, and keeps the recent reports. Called after an
    /// election or a pause of this process, when renewals may have been missed.
    fn extend_all(&self, now: Duration) {
        let mut leases = self.leases.lock();
        leases.retain(|_, lease| !lease.is_expired && lease.expires_at > now);
        for lease in leases.values_mut() {
            lease.expires_at = now.saturating_add(self.duration);
        }
    }

    /// Returns the live incarnations whose lease has expired, and marks them as expired. Removes
    /// the leases of incarnations that are not live.
    fn expire(&self, meta: &MetaState, now: Duration) -> Vec<Incarnation> {
        let mut leases = self.leases.lock();
        leases.retain(|i, _| meta.is_live(i.gateway_id, i.incarnation));
        let live = meta.gateways().filter(|gateway| gateway.live).map(|gateway| Incarnation {
            gateway_id: gateway.gateway_id,
            incarnation: gateway.incarnation,
        });
        let whole = ProcessLease {
            expires_at: now.saturating_add(self.duration),
            is_expired: false,
            report: ProcessReport::default(),
        };
        let mut expired = Vec::new();
        for incarnation in live {
            let lease = leases.entry(incarnation).or_insert_with(|| whole.clone());
            if lease.expires_at <= now {
                lease.is_expired = true;
                expired.push(incarnation);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(10);
    const NOW: Duration = Duration::from_secs(100);
    const INCARNATION: Incarnation = Incarnation { gateway_id: 1, incarnation: 7 };

    #[test]
    fn a_renewal_counts_from_its_own_time() {
        let leases = LeaseTable::new(LEASE);
        assert_eq!(leases.time_left(INCARNATION, NOW).0, LEASE);
        let report = ProcessReport { connections: 3, ..ProcessReport::default() };
        leases.renew(INCARNATION, report, NOW).expect("renewed");
        let (left, report) = leases.time_left(INCARNATION, NOW + Duration::from_secs(4));
        assert_eq!((left, report.connections), (Duration::from_secs(6), 3));
        assert_eq!(leases.time_left(INCARNATION, NOW + 2 * LEASE).0, Duration::ZERO);
    }

    #[test]
    fn a_new_leader_keeps_the_report_that_it_has_just_received() {
        let leases = LeaseTable::new(LEASE);
        let report = ProcessReport { connections: 3, ..ProcessReport::default() };
        leases.renew(INCARNATION, report, NOW).expect("renewed");
        for (now, connections) in [(NOW + LEASE / 2, 3), (NOW + 3 * LEASE, 0)] {
            leases.extend_all(now);
            let (left, report) = leases.time_left(INCARNATION, now);
            assert_eq!((left, report.connections), (LEASE, connections));
        }
    }

    #[test]
    fn an_incarnation_that_is_not_live_does_not_expire() {
        let leases = LeaseTable::new(LEASE);
        leases.renew(INCARNATION, ProcessReport::default(), NOW).expect("renewed");
        assert!(leases.expire(&MetaState::default(), NOW + 2 * LEASE).is_empty());
        assert!(leases.leases.lock().is_empty());
    }
}
