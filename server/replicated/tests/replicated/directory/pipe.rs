//! A `Directory` whose calls travel as lines through pipes to another one, so that the suite tests
//! `switchboard directory`. Each gateway has a pipe, and all other calls share one.

mod gateway;
mod lines;
mod link;
mod presence;

use std::{sync::Arc, time::SystemTime};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use serde_json::{Value, json};
use switchboard_engine::{
    DeviceId, Directory, ExpiryReceipt,
    directory::{DeviceSession, DeviceStatus, MissedDeadline, SenderRule},
    internal::{
        AccessPolicy, Ack, Enqueue, MessageDeadline, Page, TakeRequest, directory_backend::*,
    },
};
use uuid::Uuid;

use self::{
    gateway::{PipedConnections, PipedGateway},
    lines::{encode_name, encode_number, field, read_sessions},
    link::PipeLink,
    presence::PipedPresence,
};

/// `directories` belong to one store.
pub(super) fn wrap_in_pipes(directories: [Directory; 3]) -> [Directory; 3] {
    let connections = Arc::new(PipedConnections::default());
    directories.map(|inner| {
        let link = PipeLink::start(inner.clone(), None);
        open_directory(Arc::new(PipedDirectory {
            inner,
            presence: PipedPresence::new(link.clone()),
            link,
            gateways: LocalGateways::default(),
            connections: connections.clone(),
        }))
    })
}

struct PipedDirectory {
    inner: Directory,
    link: Arc<PipeLink>,
    gateways: LocalGateways,
    connections: Arc<PipedConnections>,
    presence: PipedPresence,
}

impl PipedDirectory {
    async fn call(&self, kind: &str, user: &[u8], mut line: Value) -> Value {
        line["type"] = kind.into();
        line["user"] = encode_name(user);
        self.link.call(line).await
    }

    fn change(&self, kind: &'static str, user: Bytes, line: Value) -> DirectoryFuture<'_, ()> {
        Box::pin(async move {
            let answer = self.call(kind, &user, line).await;
            assert_eq!(answer["type"], "done", "{answer}");
            Ok(())
        })
    }

    /// Uses the sender's connection if this directory has it.
    async fn send(&self, message: Enqueue, deadline: Option<Box<MessageDeadline>>) -> Value {
        let mut line = json!({
            "type": "send",
            "id": Uuid::from_bytes(message.message_id).to_string(),
            "to": encode_name(&message.to_user),
            "to_device": encode_number(message.to_device),
            "ttl_ms": message.ttl_ms,
        });
        match str::from_utf8(&message.body) {
            Ok(text) => line["text"] = text.into(),
            Err(_) => line["base64"] = BASE64_STANDARD.encode(&message.body).into(),
        }
        if let Some(deadline) = deadline {
            line["ack_within_ms"] = deadline.ack_within_ms.into();
            match str::from_utf8(&deadline.note) {
                Ok(text) => line["note"] = text.into(),
                Err(_) => line["note_base64"] = BASE64_STANDARD.encode(&deadline.note).into(),
            }
        }
        if let Some(connection) = self.connections.find_newest(&message.from)
            && connection.is_open_at(&self.gateways)
        {
            return connection.call(line).await;
        }
        line["from"] = encode_name(&message.from.user);
        line["from_device"] = message.from.device.into();
        self.link.call(line).await
    }
}

impl DirectoryBackend for PipedDirectory {
    fn now_ms(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
    }

    fn gateways(&self) -> &LocalGateways {
        &self.gateways
    }

    fn register(
        self: Arc<Self>,
        table: Arc<ConnectionTable>,
    ) -> DirectoryFuture<'static, Box<dyn GatewayBackend>> {
        let link = PipeLink::start(self.inner.clone(), Some(table.name().to_string()));
        let gateway = PipedGateway { link, table, connections: self.connections.clone() };
        Box::pin(async { Ok(Box::new(gateway) as Box<dyn GatewayBackend>) })
    }

    fn enqueue(
        &self,
        message: Enqueue,
        _: bool,
        deadline: Option<Box<MessageDeadline>>,
    ) -> DirectoryFuture<'_, EnqueueResult> {
        Box::pin(async move {
            let answer = self.send(message, deadline).await;
            Ok(match (answer["type"].as_str().unwrap(), answer["code"].as_str()) {
                ("sent", _) if answer["is_repeat"] == true => EnqueueResult::Repeat,
                ("sent", _) => {
                    let full: Option<_> = field(&answer, "full_mailboxes");
                    EnqueueResult::Stored {
                        full_mailboxes: full.unwrap_or_default(),
                        expires_at_ms: field(&answer, "expires_at_ms"),
                    }
                }
                ("refused", Some("mailbox_full")) => EnqueueResult::MailboxFull,
                ("refused", Some("not_allowed")) => EnqueueResult::NotAllowed,
                ("refused", Some("unknown_device")) => EnqueueResult::UnknownDevice,
                _ => panic!("{answer}"),
            })
        })
    }

    fn fetch(
        self: Arc<Self>,
        request: PageRequest,
        pages: Arc<FetchedPages>,
    ) -> DirectoryFuture<'static, FetchedPage> {
        let mut messages = self.connections.find_newest(&request.device).unwrap().list_messages();
        messages.retain(|it| it.seq > request.after_seq && it.expires_at_ms > self.now_ms());
        Box::pin(async { Ok(pages.hold(Page { messages, more: false, tail: 0 })) })
    }

    fn ack(&self, ack: Ack, _: AckTiming) -> DirectoryFuture<'_, bool> {
        Box::pin(async move { Ok(self.connections.get(ack.epoch).ack(&ack).await) })
    }

    fn take_expired(&self, request: TakeRequest) -> DirectoryFuture<'_, Vec<MissedDeadline>> {
        let line = json!({
            "type": "take_expired",
            "max": request.max,
            "lease_ms": request.lease.as_millis() as u64,
            "wait_ms": request.wait.as_millis() as u64,
        });
        Box::pin(async move {
            let notices: Vec<Value> = field(&self.link.call(line).await, "expired");
            Ok(notices.iter().map(lines::read_notice).collect())
        })
    }

    fn ack_expired(&self, receipts: Vec<ExpiryReceipt>) -> DirectoryFuture<'_, ()> {
        let receipts = Vec::from_iter(receipts.iter().map(ExpiryReceipt::to_string));
        Box::pin(async move {
            let answer = self.link.call(json!({"type": "ack_expired", "receipts": receipts})).await;
            assert_eq!(answer["type"], "done", "{answer}");
            Ok(())
        })
    }

    fn locate(&self, user: Bytes) -> DirectoryFuture<'_, Vec<DeviceSession>> {
        Box::pin(async move {
            let mut sessions = read_sessions(&user, &self.call("locate", &user, json!({})).await);
            for session in &mut sessions {
                let connection = self.connections.find_newest(&session.device);
                session.epoch = connection.map_or(0, |connection| connection.number);
            }
            Ok(sessions)
        })
    }

    fn presence(&self) -> &dyn PresenceBackend {
        &self.presence
    }

    fn revoke(&self, devices: DeviceId) -> DirectoryFuture<'_, u64> {
        Box::pin(async move {
            let line = json!({"device": encode_number(devices.device)});
            Ok(field(&self.call("revoke", &devices.user, line).await, "revoked_at_ms"))
        })
    }

    fn devices(self: Arc<Self>, user: Bytes) -> DirectoryFuture<'static, Vec<DeviceStatus>> {
        Box::pin(async move {
            let devices: Vec<Value> =
                field(&self.call("devices", &user, json!({})).await, "devices");
            Ok(devices.iter().map(|device| lines::read_status(&user, device)).collect())
        })
    }

    fn purge(&self, _: DeviceId) -> DirectoryFuture<'_, u64> {
        unreachable!("the pipe has no line for a purge")
    }

    fn unregister(&self, device: DeviceId) -> DirectoryFuture<'_, ()> {
        self.change("remove_device", device.user, json!({"device": device.device}))
    }

    fn erase(&self, user: Bytes) -> DirectoryFuture<'_, ()> {
        self.change("erase", user, json!({}))
    }

    fn set_policy(&self, user: Bytes, policy: AccessPolicy) -> DirectoryFuture<'_, ()> {
        let policy = match policy {
            AccessPolicy::AllowedOnly => "allowed_only",
            AccessPolicy::Everybody => "everybody",
            _ => "unset",
        };
        self.change("set_policy", user, json!({"policy": policy}))
    }

    fn set_sender_rule(
        &self,
        user: Bytes,
        sender: Bytes,
        rule: SenderRule,
    ) -> DirectoryFuture<'_, ()> {
        let rule = format!("{rule:?}").to_lowercase();
        self.change("set_sender_rule", user, json!({"sender": encode_name(&sender), "rule": rule}))
    }
}
