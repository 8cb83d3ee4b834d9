//! `EVAL`, `EVALSHA` and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_api::v1::tell_clients_request::News;

use crate::{
    LuaScript, RespError, RespReply, ScriptInput,
    replies::{parse_number, quote, unknown_subcommand},
    results::RespResult,
    session::RespSession,
    step::call::{CallTarget, FindCommand, ScriptCall},
};

pub(super) fn evaluate(
    session: &mut RespSession,
    arguments: &[Bytes],
    find_command: FindCommand,
) -> RespResult<()> {
    let scripts = &session.server().scripts;
    let script = scripts.keep(&arguments[0]);
    if script.is_short() {
        script.check().inspect_err(|_| scripts.forget(script.digest()))?;
    }
    call(session, script, &arguments[1..], find_command)
}

pub(super) fn evaluate_known(
    session: &mut RespSession,
    arguments: &[Bytes],
    find_command: FindCommand,
) -> RespResult<()> {
    let script = session.server().scripts.find(&arguments[0]);
    let script = script.ok_or(RespError::new("NOSCRIPT No matching script. Please use EVAL."))?;
    call(session, script, &arguments[1..], find_command)
}

fn call(
    session: &mut RespSession,
    script: Arc<LuaScript>,
    words: &[Bytes],
    find_command: FindCommand,
) -> RespResult<()> {
    let count = usize::try_from(parse_number(&words[0])?)
        .map_err(|_| RespError::new("ERR Number of keys can't be negative"))?;
    let too_many = RespError::new("ERR Number of keys can't be greater than number of args");
    let (keys, arguments) = words[1..].split_at_checked(count).ok_or(too_many)?;
    let plan = &mut session.plan;
    let input =
        ScriptInput { keys: keys.to_vec(), arguments: arguments.to_vec(), is_resp3: plan.is_resp3 };
    plan.call(CallTarget::Script(ScriptCall { script, input, find_command }))
}

/// A script is kept and forgotten at once, because `EVALSHA` looks for it before earlier steps have run.
pub(super) fn manage(session: &mut RespSession, arguments: &[Bytes]) -> RespResult<()> {
    let server = session.server().clone();
    let is_mode = |it: &Bytes| matches!(&it.to_ascii_lowercase()[..], b"sync" | b"async");
    match (&quote(&arguments[0]).to_ascii_lowercase()[..], &arguments[1..]) {
        ("exists", digests @ [_, ..]) => {
            let is_known = |digest: &Bytes| server.scripts.find(digest).is_some();
            let known = digests.iter().map(|digest| RespReply::Integer(is_known(digest).into()));
            session.plan.reply(&RespReply::Array(known.collect()))
        }
        ("load", [source]) => {
            let script = server.scripts.load(source)?;
            let source = source.clone();
            session.plan.run(Box::pin(async move {
                let digest = script.digest().to_owned();
                let _permit = server.script_threads.acquire().await;
                let checked = tokio::task::spawn_blocking(move || script.check()).await;
                let checked = checked.map_err(|it| RespError::new(format!("ERR {it}")))?;
                checked.inspect_err(|_| server.scripts.forget(&digest))?;
                server.store.client_news.tell_others(News::Script(source)).await;
                Ok(RespReply::text(digest))
            }))
        }
        ("flush", mode @ ([] | [_])) if mode.iter().all(is_mode) => {
            server.scripts.forget_all();
            session.plan.run(Box::pin(async move {
                server.store.client_news.tell_others(News::ForgetScripts(true)).await;
                Ok(RespReply::OK)
            }))
        }
        ("flush", _) => Err(RespError::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        (name @ ("exists" | "load"), _) => {
            Err(RespError::argument_count(&format!("script|{name}")))
        }
        (name, _) => Err(unknown_subcommand(name, "EXISTS, FLUSH or LOAD")),
    }
}
