//! `INFO`: the fields that clients read when they connect, and the memory of this node's values.

use bytes::Bytes;

use super::{
    replies::RespReply,
    session::{REDIS_VERSION, RespSession},
    step::RespResult,
};

pub(super) fn describe_server(session: &mut RespSession, wanted: &[Bytes]) -> RespResult<()> {
    let store = &session.store;
    let (version, uptime) = (env!("CARGO_PKG_VERSION"), store.started_at.elapsed().as_secs());
    let server = format!(
        "redis_version:{REDIS_VERSION} switchboard_version:{version} redis_mode:standalone \
         uptime_in_seconds:{uptime}"
    );
    let (replicas, max) = (store.shard_replicas(), store.value_memory_bytes_max);
    let used: u64 = replicas.iter().map(|it| it.shard().value_stats().memory_bytes).sum();
    let memory = format!("used_memory:{used} maxmemory:{max} maxmemory_policy:noeviction");
    let sections = [
        ("Server", &*server),
        ("Memory", &*memory),
        ("Persistence", "loading:0"),
        ("Replication", "role:master connected_slaves:0"),
        ("Cluster", "cluster_enabled:0"),
    ];
    let is_named = |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = wanted.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let shown = sections.into_iter().filter(|(name, _)| wants_all || is_named(name));
    let texts =
        shown.map(|(name, fields)| format!("# {name}\r\n{}\r\n", fields.replace(' ', "\r\n")));
    session.reply(RespReply::Verbatim(texts.collect::<Vec<_>>().join("\r\n")))
}
