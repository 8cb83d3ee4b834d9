//! `SLOWLOG`, `MEMORY USAGE`, `CLIENT LIST`, `CLIENT KILL`, and the memory in `INFO`.

use switchboard_harness::RespClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{
    cluster::TestStores,
    resp_steps::{split, start_with},
    retries::wait_until,
    values::connect,
};

/// Takes far longer than 10 ms on any machine.
pub(crate) const SLOW_SCRIPT: &str = "'for i = 1, 2e7 do end'";

/// Runs a slow script until the node's log has it. On a busy machine, slower calls can fill a slice.
async fn log_slow_script(client: &mut RespClient, commands: &[String], entry: &str) -> String {
    let mut log = String::new();
    wait_until(entry, async || {
        client.pipeline(commands.to_vec()).await;
        log = client.call("SLOWLOG GET -1").await;
        log.contains(entry)
    })
    .await;
    log
}

async fn read_number(client: &mut RespClient, field: &str) -> u64 {
    let info = client.call("INFO memory").await;
    let line = info.split("\\r\\n").find_map(|line| line.strip_prefix(&format!("{field}:")));
    line.unwrap().parse().unwrap()
}

async fn assert_closed(client: &mut RespClient) {
    // The connection may also be reset.
    let _ = client.stream.read_to_end(&mut Vec::new()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_call_keeps_its_command_and_the_start_of_its_first_key_and_nothing_else() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let address = client.stream.get_ref().local_addr().unwrap();
    client.expect("CLIENT SETNAME shop => OK").await;
    let script = [format!("EVAL {SLOW_SCRIPT} 2 first secret-key secret-argument")];
    let log = log_slow_script(&mut client, &script, &format!("[eval first] {address} shop]")).await;
    assert!(!log.contains("secret") && !log.contains("2e7"), "{log}");

    let long = [format!("EVAL {SLOW_SCRIPT} 1 {}", "k".repeat(1_000))];
    let entry = format!("[eval {}... (872 more bytes)]", "k".repeat(128));
    log_slow_script(&mut client, &long, &entry).await;
    let transaction = ["WATCH w", "MULTI", &format!("EVAL {SLOW_SCRIPT} 1 t"), "EXEC"];
    log_slow_script(&mut client, &transaction.map(str::to_owned), "[exec t]").await;

    assert_eq!(client.call("SLOWLOG GET 1").await.matches("shop").count(), 1);
    assert!(client.call("SLOWLOG LEN").await.parse::<u32>().unwrap() >= 3);
    let steps = "SLOWLOG GET 0 => []
                 SLOWLOG GET -2 => -ERR count should be greater than or equal to -1
                 SLOWLOG GET 1 2 => -ERR wrong number of arguments
                 SLOWLOG => -ERR wrong number of arguments
                 CONFIG GET slowlog-* => [slowlog-log-slower-than 10000 slowlog-max-len 128]
                 SLOWLOG RESET => OK";
    client.expect(steps).await;
    assert!(!client.call("SLOWLOG GET -1").await.contains("eval"));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_slow_script_of_a_pipeline_is_named_also_if_another_node_runs_it() {
    let nodes = TestStores::start().await;
    let pipeline = [
        "SET {a}before 1".to_owned(),
        "EVAL 'return 1' 1 {a}quick".to_owned(),
        format!("EVAL {SLOW_SCRIPT} 1 {{a}}slow"),
        "GET {a}after".to_owned(),
    ];
    for store in &nodes.stores {
        log_slow_script(&mut RespClient::connect(store).await, &pipeline, "[eval {a}slow]").await;
    }
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_usage_is_what_a_value_adds_to_the_used_memory_and_a_large_string_counts_too() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    for (key, write) in [
        ("small", format!("SET small {}", "x".repeat(1_000))),
        ("large", format!("SET large {}", "x".repeat(50_000))),
        ("hash", format!("HSET hash a {0} b {0}", "x".repeat(3_000))),
        ("ranks", format!("ZADD ranks 1 a{0} 2 b{0}", "x".repeat(500))),
    ] {
        let before = read_number(&mut client, "used_memory").await;
        client.call(&write).await;
        let growth = read_number(&mut client, "used_memory").await - before;
        let usage: u64 = client.call(&format!("MEMORY USAGE {key}")).await.parse().unwrap();
        let disk_bytes = if key == "large" { 50_000 } else { 0 };
        assert!(
            usage.abs_diff(growth + disk_bytes) <= 16,
            "{key}: {usage}, but the memory grew by {growth}"
        );
    }
    split(&connect(&store), 2).await;
    let usage = client.call("MEMORY USAGE small").await;
    let steps = format!(
        "MEMORY USAGE small SAMPLES 0 => {usage}
         EVAL \"return redis.call('memory', 'usage', KEYS[1])\" 1 small => {usage}
         MEMORY USAGE small 0 => -ERR syntax error
         MEMORY USAGE small SAMPLES -1 => -ERR syntax error
         MEMORY USAGE small SAMPLES all => -ERR value is not an integer
         MEMORY USAGE => -ERR wrong number of arguments for 'memory|usage'
         MEMORY DOCTOR => -ERR unknown subcommand
         MULTI => OK
         MEMORY USAGE small => QUEUED
         DEL small => QUEUED
         MEMORY USAGE small => QUEUED
         EXEC => [{usage} 1 nil]"
    );
    client.expect_pipelined(&steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peak_of_the_memory_stays_after_a_deletion() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    client.call(&format!("HSET hash a {}", "x".repeat(50_000))).await;
    let used = read_number(&mut client, "used_memory").await;
    client.expect("DEL hash => 1").await;
    assert!(read_number(&mut client, "used_memory").await < used);
    assert!(read_number(&mut client, "used_memory_peak").await >= used);
    assert!(client.call("INFO").await.contains("used_memory_peak_human:0.05M"));
    if cfg!(target_os = "linux") {
        assert!(read_number(&mut client, "total_system_memory").await > used);
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_list_of_clients_has_the_last_command_and_the_count_of_each() {
    let (_dir, store) = start_with(|_| {}).await;
    let _idle = RespClient::connect(&store).await;
    let mut reader = RespClient::connect(&store).await;
    reader.expect("SET k v => OK\nGET k => v\nGET k => v").await;
    let list = RespClient::connect(&store).await.call("CLIENT LIST").await;
    let lines = Vec::from_iter(list.split_terminator("\\n"));
    assert_eq!(lines.len(), 3, "{list}");
    for (line, (command, count)) in lines.iter().zip([("NULL", 0), ("get", 3), ("client|list", 1)])
    {
        assert!(line.contains(&format!(" cmd={command} ")), "{line}");
        assert!(line.ends_with(&format!(" tot-cmds={count}")), "{line}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_listed_by_type_or_by_id() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut operator = RespClient::connect(&store).await;
    let mut subscriber = RespClient::connect(&store).await;
    let own_id = operator.call("CLIENT ID").await;
    let id = subscriber.call("CLIENT ID").await;
    subscriber.call("PSUBSCRIBE news*").await;
    for (filter, expected) in [
        ("TYPE normal".to_owned(), vec![&own_id]),
        ("type PUBSUB".to_owned(), vec![&id]),
        ("TYPE replica".to_owned(), vec![]),
        (format!("ID {id} 0"), vec![&id]),
        (format!("ID {own_id} {id}"), vec![&own_id, &id]),
    ] {
        let list = operator.call(&format!("CLIENT LIST {filter}")).await;
        let ids = list.split_terminator("\\n").map(|line| read_field(line, "id"));
        assert_eq!(Vec::from_iter(ids), expected, "{filter}: {list}");
    }
    let steps = "CLIENT LIST TYPE odd => -ERR Unknown client type 'odd'
                 CLIENT LIST ID one => -ERR Invalid client ID
                 CLIENT LIST ID => -ERR syntax error
                 CLIENT LIST TYPE normal pubsub => -ERR syntax error";
    operator.expect(steps).await;
    store.server.shutdown().await;
}

fn read_field<'a>(line: &'a str, name: &str) -> &'a str {
    let value = line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    value.unwrap_or_else(|| panic!("no `{name}` in {line}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_line_of_a_client_has_its_state_and_the_numbers_that_redis_py_reads() {
    const NUMBERS: &str =
        "id age idle db sub psub multi qbuf qbuf-free obl argv-mem oll omem tot-mem";
    let (_dir, store) = start_with(|_| {}).await;
    let mut subscriber = RespClient::connect(&store).await;
    subscriber.call("SUBSCRIBE news").await;
    let mut writer = RespClient::connect(&store).await;
    writer.expect("MULTI => OK\nSET a 1 => QUEUED\nSET b 2 => QUEUED").await;
    let mut operator = RespClient::connect(&store).await;
    let info = operator.call("CLIENT INFO").await;
    for name in NUMBERS.split(' ') {
        assert!(read_field(&info, name).parse::<i64>().is_ok(), "{name}: {info}");
    }
    let list = operator.call("CLIENT LIST").await;
    let read_state = |line| ["flags", "sub", "psub", "multi"].map(|name| read_field(line, name));
    let states = Vec::from_iter(list.split_terminator("\\n").map(read_state));
    assert_eq!(states, [["P", "1", "0", "-1"], ["x", "0", "0", "2"], ["N", "0", "0", "-1"]]);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_that_matches_all_filters_is_killed() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut operator = RespClient::connect(&store).await;
    let mut by_id = RespClient::connect(&store).await;
    let mut by_address = RespClient::connect(&store).await;
    let mut subscriber = RespClient::connect(&store).await;
    let own_id = operator.call("CLIENT ID").await;
    let id = by_id.call("CLIENT ID").await;
    let address = by_address.stream.get_ref().local_addr().unwrap();
    let port = by_address.stream.get_ref().peer_addr().unwrap();
    subscriber.call("SUBSCRIBE news").await;
    let steps = format!(
        "CLIENT KILL ID {id} TYPE pubsub => 0
         CLIENT KILL ID {own_id} => 0
         CLIENT KILL MAXAGE 100000 => 0
         CLIENT KILL TYPE replica => 0
         CLIENT KILL LADDR 127.0.0.1:1 => 0
         CLIENT KILL ADDR nonsense => 0
         CLIENT KILL ID 0 => -ERR client-id should be greater than 0
         CLIENT KILL TYPE normal ID => -ERR syntax error
         CLIENT KILL TYPE odd => -ERR Unknown client type 'odd'
         CLIENT KILL USER anna => -ERR No such user 'anna'
         CLIENT KILL => -ERR wrong number of arguments
         CLIENT KILL ID {id} LADDR {port} USER default => 1
         CLIENT KILL ID {id} => 0
         CLIENT KILL {address} => OK
         CLIENT KILL {address} => -ERR No such client
         CLIENT KILL TYPE pubsub => 1
         CLIENT KILL TYPE normal SKIPME no => 1"
    );
    operator.expect(&steps).await;
    for client in [&mut by_id, &mut by_address, &mut subscriber, &mut operator] {
        assert_closed(client).await;
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_client_that_does_not_read_is_cut_and_its_waiting_commands_do_not_run() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut operator = RespClient::connect(&store).await;
    operator.call_with(&[b"SET", b"large", &[b'x'; 1 << 20]]).await;
    let mut greedy = RespClient::connect(&store).await;
    let id = greedy.call("CLIENT ID").await;
    // `INFO` keeps the write from leaving together with the reads.
    let commands = "GET large\r\n".repeat(200) + "INFO\r\nSET late 1\r\n";
    greedy.stream.write_all(commands.as_bytes()).await.unwrap();
    greedy.read().await;
    operator.expect(&format!("CLIENT KILL ID {id} => 1")).await;
    assert_closed(&mut greedy).await;
    operator.expect("GET late => nil").await;
    store.server.shutdown().await;
}
