//! Runs a script on a thread of its own, and executes its commands on a draft.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::ValueKey;
use switchboard_node::DataSelection;

use super::{
    draft::KeyDraft,
    plan::{CommandPlan, NOT_IN_SCRIPT, RespStep, ScriptCall},
};
use crate::{
    RespError, RespReply,
    limits::RESP_REPLY_BYTES_MAX,
    results::{RespResult, reply_with_string},
    server::RespServer,
    writes::build_touch,
};

const SEVERAL_KEYS: RespError =
    RespError::fixed("CROSSSLOT a script can use only one key in Switchboard: nothing was written");

/// Returns `None` for a step that does not use the key.
pub(crate) fn execute_on_draft(step: &RespStep, draft: &mut KeyDraft) -> Option<RespResult> {
    Some(match step {
        RespStep::Get(_, if_other) => {
            reply_with_string(draft.read(&DataSelection::Nothing), *if_other)
        }
        RespStep::Inspect(_, reply) => {
            draft.needs_same_expiry = true;
            reply(draft.read(&DataSelection::Nothing))
        }
        RespStep::Read(_, selection, reply) => reply(draft.read(selection)),
        RespStep::Write(write, reply) => draft.write(write).map(reply),
        RespStep::GetAndTouch(key, expiry) => draft.string().and_then(|old| {
            if old.is_some() {
                draft.write(&build_touch(key.clone(), expiry.clone()?))?;
            }
            Ok(RespReply::Bulk(old))
        }),
        RespStep::Update(key, change) => change(draft, key.clone()),
        _ => return None,
    })
}

/// Returns the reply, and the channels and messages to publish after the commit. After an error, the
/// draft is as before.
pub(crate) async fn run_script(
    server: &Arc<RespServer>,
    call: &Arc<ScriptCall>,
    draft: &mut KeyDraft,
    mut is_key_fixed: bool,
) -> RespResult<(RespReply, Vec<(Bytes, Bytes)>)> {
    loop {
        let plan = CommandPlan::new(server.clone(), call.namespace.clone());
        let mut run = ScriptRun::new(plan, call.clone(), draft.clone(), is_key_fixed);
        let (call, permit) = (call.clone(), server.script_threads.clone().acquire_owned().await);
        let thread = tokio::task::spawn_blocking(move || {
            let ended = call.script.run(&call.input, &mut |words| run.call(&words));
            if ended.is_err() && call.script.check().is_err() {
                run.plan.server.scripts.forget(call.script.digest());
            }
            drop(permit);
            (ended, run)
        });
        let (ended, run) = thread.await.map_err(|it| RespError::new(format!("ERR {it}")))?;
        match run.stop {
            None => {
                let reply = ended?;
                *draft = run.draft;
                return Ok((reply, run.publications));
            }
            Some(ScriptStop::NeedsKey(key)) => {
                (*draft, is_key_fixed) = (KeyDraft::load(&server.store, Some(key)).await?, true);
            }
            Some(ScriptStop::Refused(error)) => return Err(error),
        }
    }
}

/// Why the result of a run does not count.
enum ScriptStop {
    /// Its first command was for a key that has not been read.
    NeedsKey(ValueKey),
    Refused(RespError),
}

struct ScriptRun {
    plan: CommandPlan,
    call: Arc<ScriptCall>,
    draft: KeyDraft,
    is_key_fixed: bool,
    publications: Vec<(Bytes, Bytes)>,
    published_bytes: usize,
    stop: Option<ScriptStop>,
}

impl ScriptRun {
    fn new(plan: CommandPlan, call: Arc<ScriptCall>, draft: KeyDraft, is_key_fixed: bool) -> Self {
        Self {
            plan,
            call,
            draft,
            is_key_fixed,
            publications: Vec::new(),
            published_bytes: 0,
            stop: None,
        }
    }

    /// Executes a command of `redis.call`.
    fn call(&mut self, words: &[Bytes]) -> RespReply {
        self.plan.steps.clear();
        let planned = (self.call.plan_command)(&mut self.plan, words);
        planned.and_then(|()| self.execute_next()).unwrap_or_else(RespReply::Error)
    }

    fn execute_next(&mut self) -> RespResult {
        let step = self.plan.steps.pop_front().ok_or(RespError::SYNTAX)?;
        if self.stop.is_none() {
            self.stop = self.find_stop(&step);
        }
        if self.stop.is_some() {
            return Err(SEVERAL_KEYS);
        }
        match step {
            RespStep::Reply(reply) => Ok(reply),
            RespStep::Write(..) | RespStep::Update(..) | RespStep::GetAndTouch(..)
                if self.call.script.is_read_only() =>
            {
                Err(RespError::fixed("ERR Write commands are not allowed from read-only scripts."))
            }
            RespStep::ArrayHead(len) => (0..len)
                .map(|_| self.execute_next())
                .collect::<Result<_, _>>()
                .map(RespReply::Array),
            RespStep::Sum(len, reply) => {
                let count = |_| Ok(i64::from(self.execute_next()? == RespReply::Integer(1)));
                (0..len).map(count).sum::<RespResult<i64>>().map(reply)
            }
            RespStep::Publish(channel, message) => {
                self.published_bytes += size_of::<(Bytes, Bytes)>() + channel.len() + message.len();
                self.publications.push((channel, message));
                Ok(RespReply::Integer(0))
            }
            step => execute_on_draft(&step, &mut self.draft).unwrap_or(Err(NOT_IN_SCRIPT)),
        }
    }

    fn find_stop(&mut self, step: &RespStep) -> Option<ScriptStop> {
        if step.has_several_keys() {
            return Some(ScriptStop::Refused(SEVERAL_KEYS));
        }
        if self.published_bytes > RESP_REPLY_BYTES_MAX {
            let limit = format!("ERR a script can publish at most {RESP_REPLY_BYTES_MAX} bytes");
            return Some(ScriptStop::Refused(RespError::new(limit)));
        }
        let key = step.key()?;
        match std::mem::replace(&mut self.is_key_fixed, true) {
            _ if self.draft.name.as_ref() == Some(key) => None,
            true => Some(ScriptStop::Refused(SEVERAL_KEYS)),
            false => Some(ScriptStop::NeedsKey(key.clone())),
        }
    }
}
