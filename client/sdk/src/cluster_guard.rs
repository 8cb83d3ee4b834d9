//! Keeps a client to one cluster, whatever its addresses lead to.
//!
//! A node leaves its cluster only by a restart, which closes its connections. So the guard checks each
//! new connection and each shard map, and calls pay nothing. Where one answer cannot decide, the guard
//! asks all addresses in a *survey*. [`rules`] decides by the answers, and [`choice`] remembers them.

mod answers;
mod choice;
mod rules;

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use switchboard_api::{
    alarm,
    v1::{ShardMapRequest, ShardMapResponse, cluster_service_client::ClusterServiceClient},
};
use switchboard_transport::{ConnectionCheck, ConnectionEnd};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tracing::warn;

pub use self::choice::AddressReport;
use self::{
    answers::{AddressAnswer, SurveyAnswers},
    choice::{AddressVerdict, ClusterChoice},
};
use crate::{
    alarms::Alarms,
    endpoint::build_endpoint,
    error::{self, Error},
    options::ClientOptions,
};

/// After the first address has named its cluster, a starting client waits this long for the others.
const LATE_ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);
/// The shortest pause between two surveys.
const SURVEY_PAUSE_MIN: Duration = Duration::from_millis(100);

pub(crate) struct ClusterGuard {
    options: ClientOptions,
    alarms: Alarms,
    choice: watch::Sender<ClusterChoice>,
    survey_request: Notify,
    survey_end: Notify,
}

impl ClusterGuard {
    pub(crate) fn new(seeds: &[String], options: &ClientOptions, alarms: &Alarms) -> Arc<Self> {
        Arc::new(Self {
            options: options.clone(),
            alarms: alarms.clone(),
            choice: watch::Sender::new(ClusterChoice::new(seeds)),
            survey_request: Notify::new(),
            survey_end: Notify::new(),
        })
    }

    /// The check for each new connection to `address`.
    pub(crate) fn guard_connections(self: &Arc<Self>, address: &str) -> ConnectionCheck {
        let guard = self.clone();
        let address = address.to_owned();
        ConnectionCheck::new(move || {
            let guard = guard.clone();
            let address = address.clone();
            Box::pin(async move { guard.check_connection(&address).await })
        })
    }

    async fn check_connection(&self, address: &str) -> Result<ConnectionEnd, String> {
        let end = self.wait_until_left(address);
        if !self.choice.borrow().has_one_address() {
            // If this call fails, so will the caller's, which then reports the cause.
            if let Ok(map) = self.ask_for_map(address).await {
                self.record_map(address, &map);
            }
            self.check_address(address).await?;
        }
        Ok(end)
    }

    /// Resolves when the client has changed to a cluster to which `address` does not belong. The old
    /// node may still run, and would keep the streams of the client.
    fn wait_until_left(&self, address: &str) -> ConnectionEnd {
        let address = address.to_owned();
        let mut choice = self.choice.subscribe();
        let changes = choice.borrow().count_changes();
        Box::pin(async move {
            let has_left =
                |it: &ClusterChoice| it.count_changes() > changes && it.is_foreign(&address);
            // The endpoint of the connection has the guard, and so the sender.
            let _ = choice.wait_for(has_left).await;
        })
    }

    /// Fails with an explanation if the client must not use the map that `address` has sent.
    pub(crate) async fn check_map(
        &self,
        address: &str,
        map: &ShardMapResponse,
    ) -> Result<(), String> {
        self.record_map(address, map);
        self.check_address(address).await
    }

    pub(crate) fn record_map(&self, address: &str, map: &ShardMapResponse) {
        let was_foreign = self.is_foreign(address);
        self.change_choice(|choice| choice.record(address, AddressAnswer::from_map(map)));
        if !was_foreign && self.is_foreign(address) {
            self.survey_request.notify_one();
        }
    }

    /// Notes the map that the client routes by, and the addresses that it takes from that map.
    pub(crate) fn follow_map(&self, map: &ShardMapResponse, members: Vec<String>) {
        self.change_choice(|choice| choice.follow_map(map, members));
    }

    async fn check_address(&self, address: &str) -> Result<(), String> {
        let survey_end = self.survey_end.notified();
        if self.judge(address) == AddressVerdict::Undecided {
            self.survey_request.notify_one();
            let mut changes = self.choice.subscribe();
            tokio::select! {
                biased;
                _ = changes.wait_for(|it| it.judge(address) != AddressVerdict::Undecided) => {}
                () = survey_end => {}
            }
        }
        match self.judge(address) {
            AddressVerdict::Usable => Ok(()),
            AddressVerdict::Undecided => {
                Err("the client has not chosen its cluster yet".to_owned())
            }
            AddressVerdict::Refused { explanation, needs_survey } => {
                if needs_survey {
                    self.survey_request.notify_one();
                }
                Err(explanation)
            }
        }
    }

    fn judge(&self, address: &str) -> AddressVerdict {
        self.choice.borrow().judge(address)
    }

    pub(crate) fn is_foreign(&self, address: &str) -> bool {
        self.choice.borrow().is_foreign(address)
    }

    /// Whether the last answer from `address` was from no member of the client's cluster.
    pub(crate) fn is_skipped(&self, address: &str) -> bool {
        self.choice.borrow().is_skipped(address)
    }

    /// If `map` is of a cluster that the client has left, returns the addresses of the present one.
    pub(crate) fn list_successor_addresses(&self, map: &ShardMapResponse) -> Vec<String> {
        self.choice.borrow().list_successor_addresses(map)
    }

    /// Returns a receiver that is notified when [`Self::is_skipped`] may have changed.
    pub(crate) fn watch_choice(&self) -> watch::Receiver<ClusterChoice> {
        self.choice.subscribe()
    }

    /// The error of a client whose addresses belong to several clusters in equal numbers.
    pub(crate) fn find_tie(&self) -> Option<Error> {
        self.choice.borrow().tie().map(error::several_clusters)
    }

    pub(crate) async fn wait_for_tie(&self) -> Error {
        let mut changes = self.choice.subscribe();
        loop {
            if let Some(error) = self.find_tie() {
                return error;
            }
            // This value has the sender, so the wait cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Call this when a node fails: an address that is skipped may lead to its replacement.
    pub(crate) fn recheck_wrong_addresses(&self) {
        if self.choice.borrow().may_have_successor() {
            self.survey_request.notify_one();
        }
    }

    /// Asks each seed again, and says what it leads to.
    pub(crate) async fn report_on_seeds(&self, wait_max: Duration) -> AddressReport {
        let seeds = self.choice.borrow().seeds().to_vec();
        join_all(seeds.into_iter().map(|seed| self.ask_and_record(seed, wait_max))).await;
        self.choice.borrow().report()
    }

    /// Does not return.
    pub(crate) async fn keep_surveying(&self) {
        if !self.choice.borrow().has_one_address() {
            self.survey_request.notify_one();
        }
        loop {
            let interval = self.choice.borrow().survey_interval();
            let is_requested = timeout(interval, self.survey_request.notified()).await.is_ok();
            if is_requested || self.choice.borrow().needs_regular_surveys() {
                self.survey().await;
                self.survey_end.notify_waiters();
                sleep(SURVEY_PAUSE_MIN).await;
            }
        }
    }

    async fn survey(&self) {
        // A connection to a node that is silent for this long has been closed by its pings.
        let silence_max = self.options.keep_alive.saturating_add(self.options.keep_alive_timeout);
        let wait_max = silence_max.max(self.options.connect_timeout);
        let asked_at = Instant::now();
        let addresses = self.choice.borrow().list_addresses();
        let calls = addresses.into_iter().map(|address| self.ask_and_record(address, wait_max));
        let mut pending = FuturesUnordered::from_iter(calls);
        let mut answers = SurveyAnswers::new();
        // The block delays the start of the timer until its first poll.
        let mut patience = pin!(async { sleep(LATE_ANSWER_WAIT_MAX).await });
        let mut is_patient = true;
        while !pending.is_empty() {
            let has_candidate = answers.values().any(AddressAnswer::has_cluster);
            tokio::select! {
                biased;
                answer = pending.next() => answers.extend(answer),
                () = &mut patience, if has_candidate && is_patient => is_patient = false,
            }
            let awaited = if is_patient { pending.len() } else { 0 };
            self.change_choice(|choice| choice.choose_first(&answers, awaited));
        }
        self.change_choice(|choice| {
            if let Some((old, new)) = choice.finish_survey(&answers, asked_at) {
                warn!(%old, %new, "another cluster has replaced the store, and is used from now on");
            }
        });
    }

    async fn ask_and_record(&self, address: String, wait_max: Duration) -> (String, AddressAnswer) {
        let answer = match timeout(wait_max, self.ask_for_map(&address)).await {
            Ok(Ok(map)) => AddressAnswer::from_map(&map),
            Ok(Err(status)) if error::is_dismissal(&status) => AddressAnswer::Busy,
            Ok(Err(_)) | Err(_) => AddressAnswer::Silent,
        };
        self.change_choice(|choice| choice.record(&address, answer.clone()));
        (address, answer)
    }

    /// Asks over a connection of its own, which no check delays.
    pub(crate) async fn ask_for_map(&self, address: &str) -> tonic::Result<ShardMapResponse> {
        let endpoint = build_endpoint(address, &self.options)
            .map_err(|error| tonic::Status::invalid_argument(error.to_string()))?;
        let mut cluster = ClusterServiceClient::new(endpoint.connect_lazy());
        Ok(cluster.shard_map(ShardMapRequest {}).await?.into_inner())
    }

    fn change_choice(&self, change: impl FnOnce(&mut ClusterChoice)) {
        self.choice.send_if_modified(|choice| {
            let before = choice.clone();
            change(choice);
            let is_changed = *choice != before;
            if is_changed {
                self.alarms.set(alarm::FOREIGN_CLUSTER, choice.explain_foreign_addresses());
            }
            is_changed
        });
    }
}
