//! What the handler of a command leaves for the pipeline, or for the transaction that contains it.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use switchboard_engine::internal::ValueKey;

use crate::{
    RespReply,
    keyspace::name_key,
    notices::Notice,
    replies::encode_reply,
    results::RespResult,
    server::{RespServer, stats::ReplyOrigin},
    step::{
        RespStep,
        call::{CallTarget, StepCall},
    },
};

pub(crate) enum PlannedWork {
    Reply(Bytes),
    Step(RespStep),
    /// Leaves from this node after all earlier commands. Later ones need not wait for it.
    Publication(Notice),
    /// Runs on this node, after all earlier commands. It uses no key.
    Task(BoxFuture<'static, Bytes>),
    /// The same, but it uses a whole database. So it cannot be part of a step.
    DatabaseTask(BoxFuture<'static, Bytes>),
}

pub(crate) struct CommandPlan {
    pub(crate) server: Arc<RespServer>,
    pub(crate) database: u8,
    pub(crate) is_resp3: bool,
    pub(crate) work: Vec<PlannedWork>,
    /// The command that has left `work`.
    pub(crate) origin: ReplyOrigin,
    /// How long the next reply has to wait. The commands after it wait too.
    pub(crate) delay: Duration,
}

impl CommandPlan {
    pub(crate) fn new(server: Arc<RespServer>) -> Self {
        Self {
            server,
            database: 0,
            is_resp3: false,
            work: Vec::new(),
            origin: ReplyOrigin::default(),
            delay: Duration::ZERO,
        }
    }

    /// Names a key in the selected database.
    pub(crate) fn key(&self, key: &[u8]) -> RespResult<ValueKey> {
        name_key(self.database, key)
    }

    #[inline]
    pub(crate) fn push(&mut self, work: PlannedWork) -> RespResult<()> {
        self.work.push(work);
        Ok(())
    }

    pub(crate) fn push_reply(&mut self, reply: Bytes) {
        let work = match std::mem::take(&mut self.delay) {
            Duration::ZERO => PlannedWork::Reply(reply),
            delay => PlannedWork::Task(Box::pin(tokio::time::sleep(delay).map(|()| reply))),
        };
        self.work.push(work);
    }

    #[inline]
    pub(crate) fn call(&mut self, target: CallTarget) -> RespResult<()> {
        let call = StepCall { target, database: self.database, is_resp3: self.is_resp3 };
        self.push(PlannedWork::Step(RespStep::Single(call)))
    }

    pub(crate) fn reply(&mut self, reply: &RespReply) -> RespResult<()> {
        self.push_reply(encode_reply(reply, self.is_resp3));
        Ok(())
    }

    /// Builds a long reply only when it is due, so that a pipeline does not hold thousands of them.
    pub(crate) fn reply_later(
        &mut self,
        build: impl FnOnce() -> RespReply + Send + 'static,
    ) -> RespResult<()> {
        self.run(Box::pin(async move { Ok(build()) }))
    }

    pub(crate) fn run(&mut self, task: BoxFuture<'static, RespResult>) -> RespResult<()> {
        self.push(PlannedWork::Task(self.encode_result(task)))
    }

    pub(crate) fn run_on_database(
        &mut self,
        task: BoxFuture<'static, RespResult>,
    ) -> RespResult<()> {
        let server = self.server.clone();
        let held = async move {
            server.hold_during_rise().await?;
            task.await
        };
        self.push(PlannedWork::DatabaseTask(self.encode_result(Box::pin(held))))
    }

    fn encode_result(&self, task: BoxFuture<'static, RespResult>) -> BoxFuture<'static, Bytes> {
        let is_resp3 = self.is_resp3;
        Box::pin(
            task.map(move |result| {
                encode_reply(&result.unwrap_or_else(RespReply::Error), is_resp3)
            }),
        )
    }
}
