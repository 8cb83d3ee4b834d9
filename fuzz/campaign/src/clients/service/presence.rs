//! Checks that directory, watch and webhook agree with who is connected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{ItemStatus, Read, SessionInfo};
use switchboard_sdk::Client;

use super::observations::{DeviceConnection, DeviceObservations};
use super::session_watch::WatchedSessions;
use super::webhook::{ConnectionEvents, SessionKey};
use crate::limits::{POLL_INTERVAL, PRESENCE_POLL_COUNTED_MAX, PRESENCE_TIMEOUT, RECOVERY_TIMEOUT};
use crate::results::{Guarantee, SeedJournal};
use crate::testbed::ClusterOperator;

pub(super) struct PresenceViews {
    pub(super) devices: Arc<DeviceObservations>,
    pub(super) watch: Arc<WatchedSessions>,
    /// The lock is held to add one request, or to compare once.
    pub(super) webhook: Arc<Mutex<ConnectionEvents>>,
}

/// The state of the devices and of the directory at one time.
struct PresenceSample {
    connections: BTreeMap<String, DeviceConnection>,
    directory: BTreeMap<SessionKey, SessionInfo>,
}

type Disagreement = (Guarantee, String);

impl PresenceViews {
    /// Returns as soon as all views agree. They get `PRESENCE_TIMEOUT` for that, from now or from
    /// the last time that a device has connected again.
    pub(super) fn check(
        &self,
        operator: &ClusterOperator,
        journal: &SeedJournal,
        may_lose_events: bool,
    ) -> Result<()> {
        // Other clients go on logging in and out, so only sessions that have begun by now count.
        let mut unexplained = self.webhook.lock().list_open();
        let mut connections = self.devices.list_connections();
        let mut waited = Duration::ZERO;
        let mut waited_in_all = Duration::ZERO;
        let disagreements = loop {
            let polled_at = Instant::now();
            let sample = self.take_sample(operator, &unexplained)?;
            let still_open = self.webhook.lock().list_open();
            unexplained.retain(|it| still_open.contains(it) && !sample.directory.contains_key(it));
            if sample.connections != connections && waited_in_all < RECOVERY_TIMEOUT {
                connections.clone_from(&sample.connections);
                waited = Duration::ZERO;
            }
            let mut disagreements = self.compare_directory_and_watch(&sample);
            if !may_lose_events {
                disagreements.extend(self.compare_webhook(&sample, &unexplained));
            }
            if disagreements.is_empty() || waited >= PRESENCE_TIMEOUT {
                if may_lose_events {
                    self.excuse_missing_events(&sample, unexplained);
                }
                break disagreements;
            }
            std::thread::sleep(POLL_INTERVAL);
            let counted = polled_at.elapsed().min(PRESENCE_POLL_COUNTED_MAX);
            waited += counted;
            waited_in_all += counted;
        };
        let checks = connections.len() as u64;
        journal.add_checks(Guarantee::DirectoryAgrees, checks);
        journal.add_checks(Guarantee::WatchesAgree, checks);
        if may_lose_events {
            journal.count("episodes that may lose events for the webhook", 1);
        } else {
            journal.add_checks(Guarantee::WebhookAgrees, checks);
        }
        for (guarantee, description) in disagreements {
            journal.add_violation(guarantee, &description);
        }
        Ok(())
    }

    /// Looks up the observed devices, and the users of `sessions`.
    fn take_sample(
        &self,
        operator: &ClusterOperator,
        sessions: &BTreeSet<SessionKey>,
    ) -> Result<PresenceSample> {
        let mut users = BTreeSet::from_iter(self.devices.list_connections().into_keys());
        users.extend(sessions.iter().map(|session| session.user.clone()));
        let directory =
            operator.repeat("look users up", async |it| locate_all(it, &users).await)?;
        Ok(PresenceSample { connections: self.devices.list_connections(), directory })
    }

    fn compare_directory_and_watch(&self, sample: &PresenceSample) -> Vec<Disagreement> {
        let mut disagreements = Vec::new();
        for (user, connection) in &sample.connections {
            let located = sample.session_of(user).map(|session| session.epoch);
            let is_true = match connection {
                DeviceConnection::Closed => located.is_none(),
                DeviceConnection::Open { epoch: None } => located.is_some(),
                DeviceConnection::Open { epoch } => located == *epoch,
            };
            if !is_true {
                let found = sample.session_of(user).and_then(|it| sample.directory.get(it));
                let text = format!("{user} is {connection:?}, but the directory has {found:?}");
                disagreements.push((Guarantee::DirectoryAgrees, text));
            }
            let watched = self.watch.epoch_of(user);
            if watched != located {
                let text = format!("{user} has the epoch {located:?}, but the watch {watched:?}");
                disagreements.push((Guarantee::WatchesAgree, text));
            }
        }
        disagreements
    }

    /// `ended` are the sessions that only the webhook still takes for open.
    fn compare_webhook(
        &self,
        sample: &PresenceSample,
        ended: &BTreeSet<SessionKey>,
    ) -> Vec<Disagreement> {
        let webhook = self.webhook.lock();
        let mut texts = Vec::from_iter(webhook.find_wrong_time());
        for session in sample.observed_sessions().filter(|it| !webhook.is_online(it)) {
            texts.push(format!("{session:?} is open, but its `connected` is not the last event"));
        }
        for session in ended {
            texts.push(format!("{session:?} has ended without a `disconnected`"));
        }
        texts.into_iter().map(|text| (Guarantee::WebhookAgrees, text)).collect()
    }

    /// Keeps later checks from asking for the events that are missing now.
    fn excuse_missing_events(&self, sample: &PresenceSample, ended: BTreeSet<SessionKey>) {
        let mut webhook = self.webhook.lock();
        webhook.lost_starts.extend(sample.observed_sessions().cloned());
        webhook.lost_ends.extend(ended);
    }
}

impl PresenceSample {
    fn session_of(&self, user: &str) -> Option<&SessionKey> {
        self.directory.keys().find(|session| session.user == user)
    }

    fn observed_sessions(&self) -> impl Iterator<Item = &SessionKey> {
        self.connections.keys().filter_map(|user| self.session_of(user))
    }
}

async fn locate_all(
    client: &Client,
    users: &BTreeSet<String>,
) -> Result<BTreeMap<SessionKey, SessionInfo>> {
    let names = users.iter().cloned().map(Bytes::from).collect();
    let located = client.locate(names, Read::Linearizable).await?;
    let mut sessions = BTreeMap::new();
    for (user, result) in users.iter().zip(located.results) {
        ensure!(result.status() == ItemStatus::Ok, "the look-up failed: {:?}", result.status());
        for session in result.sessions {
            let device = session.device.as_ref().map_or(0, |it| it.device);
            sessions
                .insert(SessionKey { user: user.clone(), device, epoch: session.epoch }, session);
        }
    }
    Ok(sessions)
}
