//! Finds the chat processes that take one kind of report.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_engine::internal::{GatewayInfo, GatewayKind};
use switchboard_node::Replicas;
use tokio::time::timeout;
use tonic::Status;

use super::REPORT_PAUSE;
use crate::{chats::ChatProcesses, limits::ROUTE_TIMEOUT};

/// The incarnation of a chat process, and its address.
type ChatProcess = (u64, String);

#[derive(Default)]
struct ChatAnswers {
    takes_reports: BTreeMap<ChatProcess, bool>,
    /// What the last answers have said. It counts while no chat process lives, so that a successor
    /// gets the reports of that time.
    took_reports: Option<bool>,
}

pub(super) struct ReportReceivers {
    replicas: Arc<Replicas>,
    chats: Arc<ChatProcesses>,
    /// The lock is held to read the answers, or to record one.
    answers: Mutex<ChatAnswers>,
}

impl ReportReceivers {
    pub(super) fn new(replicas: &Arc<Replicas>, chats: &Arc<ChatProcesses>) -> Self {
        Self { replicas: replicas.clone(), chats: chats.clone(), answers: Mutex::default() }
    }

    /// False once every live chat process has said that it takes no reports.
    pub(super) fn may_exist(&self) -> bool {
        let live = self.chats.list_live();
        let is_chat = |process: &GatewayInfo| process.kind == GatewayKind::Chat;
        let has_had_chats = self.replicas.read_meta(|meta| meta.gateways().any(is_chat));
        let mut answers = self.answers.lock();
        if live.is_empty() {
            return answers.took_reports.unwrap_or(has_had_chats);
        }
        let may_exist = live.iter().any(|chat| answers.takes_reports.get(chat) != Some(&false));
        if !may_exist {
            answers.took_reports = Some(false);
        }
        may_exist
    }

    pub(super) fn are_known(&self) -> bool {
        self.answers.lock().took_reports == Some(true)
    }

    pub(super) fn list_addresses(&self) -> Vec<String> {
        let answers = self.answers.lock();
        let receivers = answers.takes_reports.iter().filter(|(_, takes_reports)| **takes_reports);
        receivers.map(|((_, address), _)| address.clone()).collect()
    }

    /// Asks each chat process once whether it takes the reports. Does not return.
    pub(super) async fn ask_new_chats<F>(&self, ask: impl Fn(String) -> F)
    where
        F: Future<Output = Result<bool, Status>>,
    {
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            let mut questions = Vec::new();
            for chat in self.find_new_chats() {
                let (_, address) = &chat;
                let answer = ask(address.clone());
                questions.push(self.record_answer(chat, answer));
            }
            join_all(questions).await;
            if let Ok(Err(_)) = timeout(REPORT_PAUSE, meta_entries.changed()).await {
                return;
            }
        }
    }

    /// Also forgets the answers of ended processes.
    fn find_new_chats(&self) -> Vec<ChatProcess> {
        let mut live = self.chats.list_live();
        let mut answers = self.answers.lock();
        answers.takes_reports.retain(|chat, _| live.contains(chat));
        live.retain(|chat| !answers.takes_reports.contains_key(chat));
        live
    }

    async fn record_answer(
        &self,
        chat: ChatProcess,
        answer: impl Future<Output = Result<bool, Status>>,
    ) {
        let Ok(Ok(takes_reports)) = timeout(ROUTE_TIMEOUT, answer).await else { return };
        let mut answers = self.answers.lock();
        if takes_reports {
            answers.took_reports = Some(true);
        }
        answers.takes_reports.insert(chat, takes_reports);
    }
}
