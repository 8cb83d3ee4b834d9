//! A gateway on a pipe, and its connections. The lines have no epochs, so the number of a connection
//! stands in for its epoch.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use serde_json::{Value, json};
use switchboard_engine::{
    DeviceId, Session,
    internal::{Ack, StoredMessage, directory_backend::*},
};
use switchboard_harness::TIMEOUT;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::{
    lines::{create_session, encode_name, field, read_message},
    link::{PipeLink, next_number},
};

/// All connections that were let in, by number.
#[derive(Default)]
pub(super) struct PipedConnections(Mutex<BTreeMap<u64, Arc<PipedConnection>>>);

impl PipedConnections {
    pub(super) fn get(&self, number: u64) -> Arc<PipedConnection> {
        self.0.lock()[&number].clone()
    }

    pub(super) fn find_newest(&self, device: &DeviceId) -> Option<Arc<PipedConnection>> {
        self.0.lock().values().rfind(|connection| connection.device.get() == Some(device)).cloned()
    }
}

pub(super) struct PipedConnection {
    pub(super) number: u64,
    /// The id in the table of the outer gateway.
    id: u64,
    /// The child chooses the number of a tab.
    device: OnceLock<DeviceId>,
    link: Arc<PipeLink>,
    signal: Arc<ConnectionSignal>,
    /// `connect` and the sends are answered in their order.
    callers: Mutex<VecDeque<oneshot::Sender<Value>>>,
    unacknowledged: Mutex<BTreeMap<u64, StoredMessage>>,
    ended: CancellationToken,
}

impl PipedConnection {
    pub(super) fn is_open_at(&self, gateways: &LocalGateways) -> bool {
        gateways.list().iter().any(|table| table.get(self.id).is_some())
    }

    pub(super) fn list_messages(&self) -> Vec<StoredMessage> {
        self.unacknowledged.lock().values().cloned().collect()
    }

    pub(super) async fn call(&self, mut line: Value) -> Value {
        let (caller, answer) = oneshot::channel();
        self.callers.lock().push_back(caller);
        line["connection"] = self.number.into();
        self.link.write(&line);
        tokio::time::timeout(TIMEOUT, answer).await.unwrap().unwrap()
    }

    /// Returns false if the connection has ended.
    pub(super) async fn ack(&self, ack: &Ack) -> bool {
        let (name, seq) = ack.seqs.first().map_or(("up_to", ack.up_to_seq), |seq| ("seq", *seq));
        self.unacknowledged.lock().remove(&seq);
        self.unacknowledged.lock().retain(|seq, _| *seq > ack.up_to_seq);
        let line = json!({"type": "ack", "connection": self.number, name: seq.to_string()});
        let answer = self.ended.run_until_cancelled(self.link.call(line)).await;
        answer.inspect(|answer| assert_eq!(answer["type"], "done", "{answer}")).is_some()
    }

    fn close(&self) {
        self.link.write(&json!({"type": "close", "connection": self.number}));
    }

    fn handle(&self, line: Value) {
        assert!(!self.ended.is_cancelled(), "a line after `ended`: {line}");
        if line["type"] == "message" {
            let message = read_message(&line);
            let seq = message.seq;
            self.unacknowledged.lock().insert(seq, message);
            return self.signal.note(self.number, SessionChange::Message { seq });
        }
        if line["type"] == "ended" {
            let change = match line["code"].as_str() {
                Some("replaced") => SessionChange::Replaced,
                Some("revoked") => SessionChange::Revoked,
                _ => SessionChange::Released,
            };
            self.signal.note(self.number, change);
            self.ended.cancel();
        }
        if let Some(caller) = self.callers.lock().pop_front() {
            let _ = caller.send(line);
        }
    }
}

/// Closes a connection whose claim is dropped.
struct UnansweredConnect(Option<Arc<PipedConnection>>);

impl Drop for UnansweredConnect {
    fn drop(&mut self) {
        if let Some(connection) = &self.0 {
            connection.close();
        }
    }
}

pub(super) struct PipedGateway {
    pub(super) link: Arc<PipeLink>,
    pub(super) table: Arc<ConnectionTable>,
    pub(super) connections: Arc<PipedConnections>,
}

impl Drop for PipedGateway {
    fn drop(&mut self) {
        self.link.end_input();
    }
}

impl GatewayBackend for PipedGateway {
    fn has_lease(&self) -> bool {
        !self.link.exited.is_cancelled()
    }

    fn claim(&self, claim: ConnectionClaim<'_>) -> DirectoryFuture<'_, ClaimResult> {
        let ConnectionClaim { mut device, kind, connection_id: id, issued_at_ms, .. } = claim;
        let is_shared = kind != ClaimKind::Exclusive;
        let earlier_tab = (kind == ClaimKind::ResumedTab).then_some(device.device);
        let number = next_number();
        let connection = Arc::new(PipedConnection {
            number,
            id,
            device: OnceLock::new(),
            link: self.link.clone(),
            signal: self.table.get(id).unwrap(),
            callers: Mutex::default(),
            unacknowledged: Mutex::default(),
            ended: CancellationToken::new(),
        });
        let listener = connection.clone();
        self.link.listen(number, move |line| listener.handle(line));
        let line = json!({
            "type": "connect",
            "user": encode_name(&device.user),
            "device": if is_shared { 1 } else { device.device },
            "shared": is_shared,
            "resume": earlier_tab,
            "issued_at_ms": issued_at_ms,
        });
        Box::pin(async move {
            let mut unanswered = UnansweredConnect(Some(connection.clone()));
            let answer = connection.call(line).await;
            unanswered.0.take();
            match answer["code"].as_str() {
                Some("revoked") => return Ok(ClaimResult::Revoked),
                Some("too_many_devices") => return Ok(ClaimResult::TooManyDevices),
                _ => assert_eq!(answer["type"], "connected", "{answer}"),
            }
            if is_shared {
                device.device = field(&answer, "device");
                assert_eq!(answer["resumed"], earlier_tab == Some(device.device), "{answer}");
            }
            connection.device.set(device.clone()).unwrap();
            self.connections.0.lock().insert(number, connection);
            Ok(ClaimResult::Claimed(create_session(device, number)))
        })
    }

    fn release(&self, session: Session) -> DirectoryFuture<'static, ()> {
        let connection = self.connections.get(session.epoch);
        connection.close();
        Box::pin(async move {
            connection.ended.cancelled().await;
            Ok(())
        })
    }

    fn deregister(&self) -> DirectoryFuture<'_, ()> {
        self.link.end_input();
        Box::pin(async {
            self.link.exited.cancelled().await;
            Ok(())
        })
    }
}
