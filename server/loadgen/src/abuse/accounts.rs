//! The devices of the loud accounts. Each writes a batch of requests, waits for the answers, and writes
//! the next one. None acknowledges anything.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use switchboard_api::device::v1::{
    Error, Hello, KeyResponse, Ping, client_frame, key_response::Response, server_frame::Frame,
};
use switchboard_api::limits::WINDOW_MAX;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout_at};

use super::FrameConnection;
use super::activity::AbuseActivity;
use super::{Population, split_id};
use crate::LoadError;

/// One in this many accounts ignores `retry_after_ms`.
const IMPATIENT_ONE_IN: usize = 4;
/// The pause after a connection has failed. Without it, the generator would run out of ports.
const FAILURE_PAUSE: Duration = Duration::from_millis(250);
pub(super) const ACCEPTED: &str = "accepted";

/// How often each activity had each outcome: [`ACCEPTED`], an error code, or another event.
pub(super) type ActivityTotals = BTreeMap<AbuseActivity, BTreeMap<&'static str, u64>>;

struct LoudDevice {
    population: Arc<Population>,
    account: usize,
    activity: AbuseActivity,
    next_number: u64,
    /// Requests without a final answer. A gateway takes refused sends only in their first order.
    pending: BTreeSet<u64>,
    /// The longest wait that the gateway has asked for since the last pause.
    retry_after: Duration,
    outcomes: BTreeMap<&'static str, u64>,
}

/// Runs all devices until `end`. They have a thread of their own, so that the friends' tasks never
/// queue behind them.
pub(super) async fn run(
    population: Arc<Population>,
    activities: Vec<AbuseActivity>,
    end: Instant,
) -> Result<ActivityTotals, LoadError> {
    let run_devices = async move {
        let mut devices = JoinSet::new();
        for account in 0..population.accounts {
            for &activity in &activities {
                let mut device = LoudDevice {
                    population: population.clone(),
                    account,
                    activity,
                    next_number: 0,
                    pending: BTreeSet::new(),
                    retry_after: Duration::ZERO,
                    outcomes: BTreeMap::new(),
                };
                devices.spawn(async move {
                    timeout_at(end.into(), device.run()).await.unwrap_or(Ok(())).map(|()| device)
                });
            }
        }
        let mut totals = ActivityTotals::new();
        for device in devices.join_all().await {
            let LoudDevice { activity, outcomes, .. } = device?;
            let total = totals.entry(activity).or_default();
            outcomes.into_iter().for_each(|(name, count)| *total.entry(name).or_default() += count);
        }
        Ok(totals)
    };
    let thread = spawn_blocking(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(LoadError::StartWorker)?.block_on(run_devices)
    });
    thread.await.map_err(|_| LoadError::WorkerExited)?
}

impl LoudDevice {
    async fn run(&mut self) -> Result<(), LoadError> {
        for logins in 0.. {
            let user = self.population.account(self.account);
            let hello = self.population.hello(user, self.activity as u32)?;
            if self.use_connection(Hello { window: WINDOW_MAX, ..hello }, logins).await.is_err() {
                self.count("connection ended");
                tokio::join!(self.pause(), sleep(FAILURE_PAUSE));
            }
        }
        Ok(())
    }

    async fn use_connection(&mut self, hello: Hello, logins: usize) -> io::Result<()> {
        let gateway = self.population.gateway(self.account + self.activity as usize + logins);
        let mut connection = FrameConnection::open(gateway, hello).await?;
        while !matches!(self.receive(&mut connection).await?, Frame::Welcome(_)) {}
        if self.activity == AbuseActivity::Reconnects {
            self.count(ACCEPTED);
            while !matches!(self.receive(&mut connection).await?, Frame::Drained(_)) {}
            return Ok(());
        }
        loop {
            self.exchange_batch(&mut connection).await?;
            self.pause().await;
        }
    }

    async fn exchange_batch(&mut self, connection: &mut FrameConnection) -> io::Result<()> {
        while self.pending.len() < self.activity.batch() {
            self.pending.insert(self.next_number);
            self.next_number += 1;
        }
        for &number in &self.pending {
            connection.queue(self.activity.build_frame(&self.population, self.account, number))?;
        }
        if self.activity == AbuseActivity::Signals {
            // Signals have no answer. A Pong shows that the gateway has read them.
            connection.queue(client_frame::Frame::Ping(Ping::default()))?;
            while !matches!(self.receive(connection).await?, Frame::Pong(_)) {}
            std::mem::take(&mut self.pending).iter().for_each(|_| self.count("sent"));
        }
        let mut unanswered = self.pending.len();
        while unanswered > 0 {
            let Some((number, error)) = parse_answer(self.receive(connection).await?) else {
                continue;
            };
            unanswered -= 1;
            self.count(error.as_ref().map_or(ACCEPTED, |error| error.code().as_str_name()));
            let retry_after = Duration::from_millis(error.map_or(0, |error| error.retry_after_ms));
            self.retry_after = self.retry_after.max(retry_after);
            if retry_after.is_zero() {
                self.pending.remove(&number);
            }
        }
        Ok(())
    }

    async fn receive(&mut self, connection: &mut FrameConnection) -> io::Result<Frame> {
        let frame = connection.receive().await?;
        match &frame {
            Frame::Deliver(_) => self.count("messages fetched"),
            Frame::Error(error) if error.message_id.is_empty() => {
                self.retry_after = Duration::from_millis(error.retry_after_ms);
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            _ => {}
        }
        Ok(frame)
    }

    async fn pause(&mut self) {
        let pause = std::mem::take(&mut self.retry_after);
        if !pause.is_zero() && !(self.account + 1).is_multiple_of(IMPATIENT_ONE_IN) {
            sleep(pause).await;
        }
    }

    fn count(&mut self, outcome: &'static str) {
        *self.outcomes.entry(outcome).or_default() += 1;
    }
}

/// Returns the number of the request that a frame answers, and its error.
fn parse_answer(frame: Frame) -> Option<(u64, Option<Error>)> {
    Some(match frame {
        Frame::Accepted(accepted) => (split_id(&accepted.message_id)?.0, None),
        Frame::ReadAccepted(accepted) => (split_id(accepted.message_ids.first()?)?.0, None),
        Frame::Error(error) => (split_id(&error.message_id)?.0, Some(error)),
        Frame::KeyResponse(KeyResponse { id, response: Some(Response::Error(error)) }) => {
            (id, Some(error))
        }
        Frame::KeyResponse(response) => (response.id, None),
        Frame::Pong(pong) => (pong.nonce, None),
        _ => return None,
    })
}
