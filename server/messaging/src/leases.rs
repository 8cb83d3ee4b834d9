//! Registers gateway and chat processes, renews their leases, and lists them.
//!
//! An expired lease ends the process's incarnation, which hides its sessions at once.
//! `sessions/sweep.rs` releases them later.

pub(crate) mod login_budget;
pub(crate) mod table;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_api::v1::{self, register_request::Kind};
use switchboard_engine::{Command, EndIncarnation, GatewayInfo, MetaState, RegisterGateway, Reply};
use switchboard_node::{
    Replicas, StreamSender, end_with_error, end_with_shutdown_error, fit_processes,
};
use switchboard_service::Shutdown;
use tokio::time::Instant;
use tonic::Status;

use self::{
    login_budget::LoginLimit,
    table::{Incarnation, LeaseTable, ProcessReport},
};
use crate::{convert, errors, limits};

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
        let v1::RegisterRequest { name, address, .. } = request;
        let command = Command::RegisterGateway(RegisterGateway { name, address, kind });
        let Reply::Registered(registered) = self.replicas.propose_meta(command).await? else {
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
        let v1::KeepAliveRequest { gateway_id, incarnation, connections, load, alarms } = request;
        // A response without a lease tells the process that its incarnation has ended.
        let ended = v1::KeepAliveResponse::default();
        if !self.replicas.read_meta(|meta| meta.is_live(gateway_id, incarnation)) {
            return Ok(ended);
        }
        let incarnation = Incarnation { gateway_id, incarnation };
        let alarms = alarms.into_iter().take(limits::ALARMS_MAX).map(shorten_alarm).collect();
        let report = ProcessReport { connections, load, alarms };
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

/// Truncates an alarm to at most [`limits::ALARM_BYTES_MAX`] bytes.
fn shorten_alarm(mut alarm: String) -> String {
    alarm.truncate(alarm.floor_char_boundary(limits::ALARM_BYTES_MAX));
    alarm
}

fn as_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
