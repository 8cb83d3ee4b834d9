//! Scripts and transactions of the Redis protocol.

use futures::future::join_all;

use switchboard_harness::{RespClient, free_addresses};

use crate::{cluster::TestStores, harness::start, resp_steps::start_with};

const UNLOCK: &str = "EVAL \"if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0\"";

#[tokio::test(flavor = "multi_thread")]
async fn a_script_frees_only_its_own_lock_and_is_known_at_every_node() {
    let nodes = TestStores::start().await;
    let mut client = RespClient::connect(&nodes.stores[0]).await;
    let steps = format!(
        "SET lock me NX PX 900000 => OK
         {UNLOCK} 1 lock you => 0
         {UNLOCK} 1 lock me => 1
         EXISTS lock => 0"
    );
    client.expect(&steps).await;
    let digest = client.call("SCRIPT LOAD \"return redis.call('incr', 'undeclared')\"").await;
    for (count, store) in (1..).zip(&nodes.stores) {
        let mut other = RespClient::connect(store).await;
        let mut reply = other.call(&format!("EVALSHA {digest} 0")).await;
        // A node that was slow to answer may have missed the script.
        if reply.starts_with("-NOSCRIPT") {
            reply = other.call("INCR undeclared").await;
        }
        assert_eq!(reply, count.to_string());
    }
    let read_only = b"#!lua flags=no-writes\nreturn redis.call('del', 'undeclared')";
    let refusal = client.call_with(&[b"EVAL", read_only, b"0"]).await;
    assert!(refusal.contains("not allowed from read-only scripts"), "{refusal}");
    client.expect(&format!("SCRIPT FLUSH => OK\nEVALSHA {digest} 0 => -NOSCRIPT")).await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_and_transactions_of_all_nodes_lose_no_update() {
    let mut nodes = TestStores::start().await;
    let add = "EVAL \"local n = (redis.call('hget', KEYS[1], 'a') or 0) + 1 \
               redis.call('hset', KEYS[1], 'a', n, 'b', n) return n\" 1 h";
    let clients = (0..6).map(async |number| {
        let mut client = RespClient::connect(&nodes.stores[number % 3]).await;
        let mut added = 0;
        for _ in 0..10 {
            let reply = if number < 3 {
                client.call(add).await
            } else {
                client
                    .expect("MULTI => OK\nHINCRBY h a 1 => QUEUED\nHINCRBY h b 1 => QUEUED")
                    .await;
                client.call("EXEC").await
            };
            if !reply.starts_with("-TRYAGAIN") {
                let sums = Vec::from_iter(reply.trim_matches(['[', ']']).split(' '));
                assert!(
                    sums[0].parse::<u32>().is_ok() && sums.iter().all(|it| *it == sums[0]),
                    "{reply}"
                );
                added += 1;
            }
        }
        added
    });
    let added: u32 = join_all(clients).await.into_iter().sum();
    let mut client = RespClient::connect(&nodes.stores[0]).await;
    assert!(added > 0);
    assert_eq!(client.call("HGETALL h").await, format!("[a {added} b {added}]"));
    nodes.assert_equal_replicas().await;
    nodes.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_what_its_commands_leave_of_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut client = RespClient::connect(&store).await;
    for (before, commands, after) in [
        ("HSET k a 1 b 2", "DEL k;HSET k b 3 c 4", "HGETALL k => [b 3 c 4]\nTTL k => -1"),
        (
            "HSET k a 1",
            "HDEL k a;SADD k m;PEXPIREAT k 99999999999999",
            "SMEMBERS k => [m]\nPEXPIRETIME k => 99999999999999",
        ),
        (
            "SET k 1 PXAT 99999999999999",
            "INCR k;APPEND k 0;TTL k",
            "GET k => 20\nPEXPIRETIME k => 99999999999999",
        ),
        ("SET k 1 EX 9000", "DEL k;INCR k", "GET k => 1\nTTL k => -1"),
        ("SET k 1 EX 9000", "GET k;PERSIST k", "GET k => 1\nTTL k => -1"),
        ("SADD k m", "INCR k;SREM k m", "EXISTS k => 0"),
        ("DEL k", "SET k 1;EXPIRE k 0", "EXISTS k => 0"),
    ] {
        for command in ["DEL k", before, "MULTI"].into_iter().chain(commands.split(';')) {
            assert!(!client.call(command).await.starts_with('-'), "{command}");
        }
        assert!(client.call("EXEC").await.starts_with('['), "{commands}");
        client.expect(after).await;
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watched_key_that_changes_stops_its_transaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut client = RespClient::connect(&store).await;
    let mut other = RespClient::connect(&store).await;
    for (change, reply) in
        [("GET k", "[OK]"), ("SET k 1", "nil"), ("EXPIRE k 9000", "nil"), ("FLUSHDB", "nil")]
    {
        client.expect("SET k 1 => OK\nWATCH k => OK").await;
        other.call(change).await;
        client.expect(&format!("MULTI => OK\nSET k 2 => QUEUED\nEXEC => {reply}")).await;
        assert_eq!(client.call("GET k").await == "2", reply == "[OK]", "{change}");
    }
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_needs_several_shards_to_be_atomic_is_refused_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let steps = r#"
        EVAL "redis.call('set', 'a', 1) redis.pcall('set', 'b', 1) return 1" 2 a b => -CROSSSLOT
        EVAL "redis.call('set', 'a', 1) return redis.call('keys', '*')" 1 a => -CROSSSLOT
        EVAL "redis.call('set', 'a', 1) return string.rep('x', 1e9)" 1 a => -ERR
        EVAL "redis.call('mset', 'a', 1, 'a', 2) return redis.call('del', 'a', 'a')" 1 a => 1
        MSETNX a 1 b 1 => -CROSSSLOT
        WATCH a b => -CROSSSLOT
        MULTI => OK
        SET a 1 => QUEUED
        EXEC => -CROSSSLOT
        WATCH a => OK
        MULTI => OK
        SET a 1 => QUEUED
        SET b 1 => QUEUED
        EXEC => -CROSSSLOT
        MULTI => OK
        SET a 1 => QUEUED
        LPUSH b 1 => -ERR unknown command
        EXEC => -EXECABORT
        DBSIZE => 0
        MULTI => OK
        SET a 1 => QUEUED
        INCR a => QUEUED
        SADD b m => QUEUED
        MGET a b c => QUEUED
        RENAME a c => QUEUED
        DEL a b c => QUEUED
        EXEC => [OK 2 1 [2 nil nil] OK 2]"#;
    RespClient::connect(&store).await.expect(steps).await;
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_with_too_many_replies_is_refused_before_its_commit() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;
    let mut client = RespClient::connect(&store).await;
    client.call_with(&[b"SET", b"k", &vec![0; 1 << 20]]).await;
    let steps = ["MULTI => OK\n", &"GET k => QUEUED\n".repeat(257), "DEL k => QUEUED\n"].concat();
    client.expect(&(steps + "EXEC => -ERR the replies of a transaction\nEXISTS k => 1")).await;
    store.server.shutdown().await;
}

/// Sends a transaction that writes sessions and gives each its lifetime. Returns the reply to `EXEC`.
async fn log_in(client: &mut RespClient, tag: usize, sessions: usize) -> String {
    let commands = (0..sessions).flat_map(|number| {
        [format!("HSET {{{tag}}}:{number} user alice"), format!("EXPIRE {{{tag}}}:{number} 3600")]
    });
    let lines = ["MULTI".to_owned()].into_iter().chain(commands).chain(["EXEC".to_owned()]);
    client.pipeline(lines).await.pop().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clients_of_peers_that_found_a_cluster_are_told_to_try_again() {
    let addresses = free_addresses(3).unwrap();
    let peers = Vec::from_iter(addresses.iter().zip(1..).map(|(at, id)| format!("{id}={at}")));
    let mut nodes = Vec::new();
    for (listen, node_id) in addresses.into_iter().zip(1..) {
        let node = start_with(|config| {
            config.single = false;
            config.node_id = node_id;
            config.listen = listen;
            config.peers.clone_from(&peers);
        });
        nodes.push(node.await);
    }
    let write_until_served = async |store| {
        let mut client = RespClient::connect(store).await;
        loop {
            let reply = client.pipeline(["SET greeting hello".to_owned()]).await.pop().unwrap();
            if reply == "OK" {
                return;
            }
            assert!(reply.starts_with('-') && !reply.contains("needs storage format"), "{reply}");
        }
    };
    join_all(nodes.iter().map(|(_, store)| write_until_served(store))).await;
    for (_dir, store) in nodes {
        store.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_meets_the_founding_of_a_cluster_runs_whole_or_not_at_all() {
    let nodes = TestStores::start_unjoined().await;
    let mut clients = Vec::new();
    for tag in 0..6 {
        let mut client = RespClient::connect(&nodes.stores[tag % 3]).await;
        clients.push(tokio::spawn(async move {
            loop {
                let reply = log_in(&mut client, tag, 200).await;
                if !reply.starts_with('-') {
                    break assert!(!reply.contains('-'), "{reply}");
                }
            }
        }));
    }
    let nodes = nodes.form_cluster().await;
    for client in clients {
        client.await.unwrap();
    }
    nodes.shutdown().await;
}
