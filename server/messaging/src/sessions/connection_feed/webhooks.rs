//! Finds the chat processes that have a webhook for events, and passes events to one of them.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1::ConnectionChange;
use switchboard_engine::{GatewayInfo, GatewayKind};
use switchboard_node::Replicas;
use tokio::time::timeout;
use tonic::Code;

use crate::{
    chats::ChatProcesses,
    limits::{CONNECTION_FEED_PAUSE, ROUTE_TIMEOUT},
};

/// The incarnation of a chat process, and its address.
type ChatProcess = (u64, String);

#[derive(Default)]
struct ChatAnswers {
    has_webhook: BTreeMap<ChatProcess, bool>,
    /// What the last answers have said. It counts while no chat process lives, so that a successor
    /// gets the events of that time.
    had_webhook: Option<bool>,
    /// The process that has confirmed the last report.
    preferred: Option<ChatProcess>,
}

pub(super) struct WebhookChats {
    replicas: Arc<Replicas>,
    chats: Arc<ChatProcesses>,
    /// The lock is held to read the answers, or to record one.
    answers: Mutex<ChatAnswers>,
}

impl WebhookChats {
    pub(super) fn new(replicas: &Arc<Replicas>, chats: &Arc<ChatProcesses>) -> Self {
        Self { replicas: replicas.clone(), chats: chats.clone(), answers: Mutex::default() }
    }

    /// False once every live chat process has said that it has no webhook.
    pub(super) fn may_want_events(&self) -> bool {
        let live = self.chats.list_live();
        let is_chat = |process: &GatewayInfo| process.kind == GatewayKind::Chat;
        let has_had_chats = self.replicas.read_meta(|meta| meta.gateways().any(is_chat));
        let mut answers = self.answers.lock();
        if live.is_empty() {
            return answers.had_webhook.unwrap_or(has_had_chats);
        }
        let may_want = live.iter().any(|chat| answers.has_webhook.get(chat) != Some(&false));
        if !may_want {
            answers.had_webhook = Some(false);
        }
        may_want
    }

    pub(super) fn is_webhook_known(&self) -> bool {
        self.answers.lock().had_webhook == Some(true)
    }

    /// Asks each chat process once whether it has a webhook. Does not return.
    pub(super) async fn ask_new_chats(&self) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            let mut live = self.chats.list_live();
            {
                let mut answers = self.answers.lock();
                answers.has_webhook.retain(|chat, _| live.contains(chat));
                live.retain(|chat| !answers.has_webhook.contains_key(chat));
            }
            join_all(live.into_iter().map(|chat| self.ask(chat))).await;
            if let Ok(Err(_)) = timeout(CONNECTION_FEED_PAUSE, meta_entries.changed()).await {
                return;
            }
        }
    }

    async fn ask(&self, chat: ChatProcess) {
        let answer = timeout(ROUTE_TIMEOUT, self.chats.report_connections(&chat.1, Vec::new()));
        let has_webhook = match answer.await {
            Ok(Ok(has_webhook)) => has_webhook,
            // A chat process of release 0.5.0 gets these events from the gateways.
            Ok(Err(error)) if error.code() == Code::Unimplemented => false,
            _ => return,
        };
        let mut answers = self.answers.lock();
        if has_webhook {
            answers.had_webhook = Some(true);
        }
        answers.has_webhook.insert(chat, has_webhook);
    }

    /// Returns false if no chat process has confirmed the events.
    pub(super) async fn report(&self, changes: Vec<ConnectionChange>) -> bool {
        let chats = {
            let answers = self.answers.lock();
            let mut chats = Vec::from_iter(answers.list_with_webhook().cloned());
            chats.sort_by_key(|chat| Some(chat) != answers.preferred.as_ref());
            chats
        };
        for chat in chats {
            match self.chats.report_connections(&chat.1, changes.clone()).await {
                Ok(true) => {
                    self.answers.lock().preferred = Some(chat);
                    return true;
                }
                failure => tracing::debug!(address = chat.1, ?failure, "events were not confirmed"),
            }
        }
        false
    }
}

impl ChatAnswers {
    fn list_with_webhook(&self) -> impl Iterator<Item = &ChatProcess> {
        self.has_webhook.iter().filter(|(_, has_webhook)| **has_webhook).map(|(chat, _)| chat)
    }
}
