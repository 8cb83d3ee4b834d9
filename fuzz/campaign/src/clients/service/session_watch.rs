//! A back end that follows the sessions of some users through the balancer.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::session_service_client::SessionServiceClient;
use switchboard_api::v1::watch_response::Change;
use switchboard_api::v1::{ItemStatus, LocateRequest, Read, SessionInfo, WatchRequest};
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::limits::OWN_RETRY_PAUSE;

/// The epoch of each watched user who is online. The lock is held for one access.
#[derive(Default)]
pub(super) struct WatchedSessions(Mutex<BTreeMap<Bytes, u64>>);

impl WatchedSessions {
    pub(super) fn epoch_of(&self, user: &str) -> Option<u64> {
        self.0.lock().get(user.as_bytes()).copied()
    }

    /// Resumes each stream with its last version, at the node that the balancer chooses.
    pub(super) async fn follow(self: Arc<Self>, channel: Channel, users: Vec<String>) {
        let mut client = SessionServiceClient::new(channel);
        let users = users.into_iter().map(Bytes::from).collect();
        let mut request = WatchRequest { users, ..Default::default() };
        loop {
            // Any node may end the stream, or be lost.
            let _ = self.read_stream(&mut client, &mut request).await;
            sleep(OWN_RETRY_PAUSE).await;
        }
    }

    /// Looks the users up only at the very first start, and after COMPACTED.
    async fn read_stream(
        &self,
        client: &mut SessionServiceClient<Channel>,
        request: &mut WatchRequest,
    ) -> Result<()> {
        let mut events = client.watch(request.clone()).await?.into_inner();
        while let Some(event) = events.message().await? {
            let change = event.change();
            if change == Change::Compacted || request.resume_version == 0 {
                self.locate(client, &request.users).await?;
            }
            if let Some(session) = event.session {
                self.apply(change, session);
            }
            request.resume_version = event.version;
        }
        Ok(())
    }

    async fn locate(
        &self,
        client: &mut SessionServiceClient<Channel>,
        users: &[Bytes],
    ) -> Result<()> {
        let request =
            LocateRequest { users: users.to_vec(), read: Read::Linearizable.into(), packed: false };
        let results = client.locate(request).await?.into_inner().results;
        let mut epochs = BTreeMap::new();
        for (user, result) in users.iter().zip(results) {
            ensure!(result.status() == ItemStatus::Ok, "the look-up has failed");
            epochs.extend(result.sessions.first().map(|session| (user.clone(), session.epoch)));
        }
        *self.0.lock() = epochs;
        Ok(())
    }

    fn apply(&self, change: Change, session: SessionInfo) {
        let user = session.device.unwrap_or_default().user;
        let mut epochs = self.0.lock();
        // The look-up may be newer than the stream.
        if epochs.get(&user).is_some_and(|known| *known > session.epoch) {
            return;
        }
        if change == Change::Claimed {
            epochs.insert(user, session.epoch);
        } else {
            epochs.remove(&user);
        }
    }
}
