//! `INFO`, `CONFIG`, `TIME`, `ROLE` and `WAIT`. The keyspace is that of the whole store; all other
//! figures are this node's.

use std::fmt::Write as _;

use bytes::Bytes;
use futures::future::try_join_all;
use switchboard_api::limits::VALUE_BYTES_MAX;
use switchboard_engine::internal::ValueKey;
use switchboard_node::{
    ShardScan, StoreNode, ValueResult,
    limits::{SLOW_CALL_TIME, SLOW_CALLS_MAX},
};
use switchboard_process::metrics::read_resident_bytes;

use crate::{
    RespError, RespReply, glob, key_events,
    limits::{CLIENT_NEWS_TIMEOUT, RESP_DATABASES, RESP_NAME_BYTES_MAX},
    plan::CommandPlan,
    replies::{name_fields, parse_number, quote, unknown_subcommand},
    results::{RespResult, check_write},
    server::{REDIS_VERSION, RespServer, channels::NameKind, namespace_of_database},
};

pub(super) fn tell_time(plan: &mut CommandPlan) -> RespResult<()> {
    plan.reply(&format_time(plan.server.store.replicas.meta().take_date_us()))
}

pub(super) fn format_time(now_us: u64) -> RespReply {
    let parts = [now_us / 1_000_000, now_us % 1_000_000].map(|it| RespReply::text(it.to_string()));
    RespReply::Array(parts.into())
}

/// Every node takes writes, and no client has to know the other ones.
pub(super) fn tell_role(plan: &mut CommandPlan) -> RespResult<()> {
    let role = [RespReply::text("master"), RespReply::Integer(0), RespReply::Array(Vec::new())];
    plan.reply(&RespReply::Array(role.into()))
}

/// `WAIT` has nothing to wait for: a write is answered when a majority has it. The reply is the size of
/// the smallest majority, without its leader.
pub(super) fn count_copies(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    parse_number(&arguments[0])?;
    let timeout_ms = parse_number(&arguments[1])
        .map_err(|_| RespError::fixed("ERR timeout is not an integer or out of range"))?;
    if timeout_ms < 0 {
        return Err(RespError::fixed("ERR timeout is negative"));
    }
    let StoreNode { replicas, leaders, .. } = &*plan.server.store;
    let voters = replicas.own_shards().into_iter().map(|shard| leaders.replicas_of(shard).len());
    plan.reply(&RespReply::Integer(voters.min().unwrap_or(0) as i64 / 2))
}

pub(super) fn describe_server(plan: &mut CommandPlan, wanted: &[Bytes]) -> RespResult<()> {
    let server = plan.server.clone();
    let wanted = wanted.to_vec();
    plan.run(Box::pin(async move {
        let is_named =
            |name: &str| wanted.iter().any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all = is_named("all") || is_named("everything");
        let wants_default = wants_all || wanted.is_empty() || is_named("default");
        let mut sections = describe_node(&server);
        sections.retain(|(name, _)| wants_default || is_named(name));
        if wants_all || is_named("Commandstats") {
            sections.push(("Commandstats", server.stats.describe_commands().join(" ")));
        }
        if wants_default || is_named("Keyspace") {
            // Clients ask for this when they connect. A shard without a leader must not stop them.
            let keyspace = server.store.replicas.read_shards(|| describe_keyspace(&server.store));
            if let Ok(Ok(fields)) = tokio::time::timeout(CLIENT_NEWS_TIMEOUT, keyspace).await {
                sections.push(("Keyspace", fields));
            }
        }
        let texts = sections.iter().map(|(name, fields)| {
            fields
                .split_whitespace()
                .fold(format!("# {name}\r\n"), |text, field| text + field + "\r\n")
        });
        Ok(RespReply::Verbatim(Vec::from_iter(texts).join("\r\n")))
    }))
}

/// Each section with its fields, separated by spaces.
fn describe_node(server: &RespServer) -> Vec<(&'static str, String)> {
    let RespServer { store, totals, channels, port, port_limit, run_id, .. } = server;
    let connections_max = port_limit.connections_max();
    let version = env!("CARGO_PKG_VERSION");
    let uptime = store.started_at.elapsed().as_secs();
    let replicas = store.replicas.shard_replicas();
    let used: u64 = replicas.iter().map(|it| it.shard().value_stats().memory_bytes).sum();
    let expired: u64 = replicas.iter().map(|it| it.shard().count_expired_values()).sum();
    let max = store.values.memory_bytes_max();
    let peak = store.values.update_memory_peak(used);
    let (_, system) = store.values.memory_usage();
    let in_mib = |bytes| bytes as f64 / f64::from(1 << 20);
    let about = format!(
        "redis_version:{REDIS_VERSION} switchboard_version:{version} redis_mode:standalone \
         process_id:{} run_id:{run_id} tcp_port:{port} uptime_in_seconds:{uptime} uptime_in_days:{}",
        std::process::id(),
        uptime / 86_400
    );
    let clients = server.clients.count();
    let resident = read_resident_bytes().map_or_else(String::new, |bytes| {
        format!("used_memory_rss:{bytes} used_memory_rss_human:{:.2}M", in_mib(bytes))
    });
    let memory = format!(
        "used_memory:{used} used_memory_human:{:.2}M {resident} used_memory_peak:{peak} \
         used_memory_peak_human:{:.2}M total_system_memory:{system} \
         total_system_memory_human:{:.2}M maxmemory:{max} maxmemory_human:{:.2}M \
         maxmemory_policy:noeviction number_of_cached_scripts:{}",
        in_mib(used),
        in_mib(peak),
        in_mib(system),
        in_mib(max),
        server.scripts.count()
    );
    let stats = [
        ("total_connections_received", totals.connections.get()),
        ("total_commands_processed", totals.commands.get()),
        ("total_net_input_bytes", totals.input_bytes.get()),
        ("total_net_output_bytes", totals.output_bytes.get()),
        ("rejected_connections", totals.rejected_connections.get()),
        ("expired_keys", expired),
        ("evicted_keys", 0),
        ("divided_steps", totals.divided_steps.get()),
        ("keyspace_hits", totals.hits.get()),
        ("keyspace_misses", totals.misses.get()),
        ("pubsub_channels", channels.count(NameKind::Channel) as u64),
        ("pubsub_patterns", channels.count(NameKind::Pattern) as u64),
        ("pubsubshard_channels", channels.count(NameKind::ShardChannel) as u64),
        ("total_error_replies", server.stats.total_errors()),
    ];
    let persistence = "loading:0 rdb_bgsave_in_progress:0 aof_enabled:1 aof_rewrite_in_progress:0";
    vec![
        ("Server", about),
        (
            "Clients",
            format!("connected_clients:{clients} maxclients:{connections_max} blocked_clients:0"),
        ),
        ("Memory", memory),
        ("Persistence", persistence.to_owned()),
        ("Stats", stats.map(|(name, count)| format!("{name}:{count}")).join(" ")),
        ("Replication", "role:master connected_slaves:0".to_owned()),
        ("Errorstats", server.stats.describe_errors().join(" ")),
        ("Refusals", server.stats.describe_refusals().join(" ")),
        ("Cluster", "cluster_enabled:0".to_owned()),
    ]
}

async fn describe_keyspace(store: &StoreNode) -> ValueResult<String> {
    let namespaces = Vec::from_iter((0..RESP_DATABASES).map(namespace_of_database));
    let all = ValueKey::new(&[], &[], &[])?;
    let shards = try_join_all(store.values.shards_of_prefix(&all)?.map(|shard| {
        let namespaces = namespaces.clone();
        store.values.scan_shard(ShardScan { namespaces, ..ShardScan::new(shard, all.clone()) })
    }));
    let shards = shards.await?;
    let mut fields = String::new();
    for database in 0..namespaces.len() {
        let mut keys = 0;
        let mut expires = 0;
        let mut ttl_sum_ms = 0;
        for totals in shards.iter().filter_map(|shard| shard.namespaces.get(database)) {
            keys += totals.values;
            expires += totals.expiring;
            ttl_sum_ms += u128::from(totals.expiring) * u128::from(totals.mean_ttl_ms);
        }
        if keys > 0 {
            let mean_ms = ttl_sum_ms / u128::from(expires.max(1));
            // Writing to memory cannot fail.
            let _ = write!(fields, "db{database}:keys={keys},expires={expires},avg_ttl={mean_ms} ");
        }
    }
    Ok(fields)
}

/// `CONFIG`: the settings of Redis that clients and monitors ask for, with the values that apply
/// here.
pub(super) fn configure(plan: &mut CommandPlan, arguments: &[Bytes]) -> RespResult<()> {
    match (&quote(&arguments[0]).to_ascii_lowercase()[..], &arguments[1..]) {
        ("get", patterns @ [_, ..]) => get_settings(plan, patterns),
        ("set", [name, letters]) if name.eq_ignore_ascii_case(key_events::SETTING.as_bytes()) => {
            let store = plan.server.store.clone();
            let write = key_events::write_setting(letters)?;
            plan.run(Box::pin(async move {
                check_write(store.values.write_value(write).await)?;
                Ok(RespReply::OK)
            }))
        }
        ("set", [name, _, ..]) => Err(RespError::new(format!(
            "ERR Unknown option or number of arguments for CONFIG SET - '{}'. Only {} can be set",
            quote(name),
            key_events::SETTING
        ))),
        (name @ ("get" | "set"), _) => Err(RespError::argument_count(&format!("config|{name}"))),
        (name, _) => Err(unknown_subcommand(name, "GET or SET")),
    }
}

fn get_settings(plan: &mut CommandPlan, patterns: &[Bytes]) -> RespResult<()> {
    let patterns = patterns.iter().filter(|it| it.len() <= RESP_NAME_BYTES_MAX);
    let patterns = Vec::from_iter(patterns.map(|it| it.to_ascii_lowercase()));
    let is_wanted = |name: &str| patterns.iter().any(|it| glob::matches(it, name.as_bytes()));
    let store = plan.server.store.clone();
    let settings = [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("cluster-enabled", "no".to_owned()),
        ("databases", RESP_DATABASES.to_string()),
        ("maxclients", plan.server.port_limit.connections_max().to_string()),
        ("maxmemory", store.values.memory_bytes_max().to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("port", plan.server.port.to_string()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("slowlog-log-slower-than", SLOW_CALL_TIME.as_micros().to_string()),
        ("slowlog-max-len", SLOW_CALLS_MAX.to_string()),
        ("timeout", "0".to_owned()),
    ];
    let wanted = settings.into_iter().filter(|(name, _)| is_wanted(name));
    let mut found = Vec::from_iter(wanted.map(|(name, value)| (name, RespReply::text(value))));
    let wants_events = is_wanted(key_events::SETTING);
    plan.run(Box::pin(async move {
        if wants_events {
            let letters = key_events::read_setting(&store).await?;
            found.push((key_events::SETTING, RespReply::text(letters)));
        }
        Ok(name_fields(found))
    }))
}
