//! Slow and large steps: they get their turn, see one moment, and do not run in parts by surprise.

use std::cell::Cell;

use futures::future::join_all;
use switchboard_harness::RespClient;

use crate::{
    resp_large_steps::{in_transaction, start_in_format_10},
    resp_steps::{count_commits, start_with},
};

const SLOW_READ: &str = "EVAL \"for i = 1, 400000 do end return redis.call('exists', KEYS[1])\" 1";

#[tokio::test]
async fn a_write_to_two_busy_keys_gets_its_turn() {
    let (_dir, store) = start_with(|_| {}).await;
    let readers = join_all(["a", "b"].repeat(3).into_iter().map(async |key| {
        let mut client = RespClient::connect(&store).await;
        for _ in 0..50 {
            if client.call(&format!("{SLOW_READ} {key}")).await == "1" {
                return;
            }
        }
        panic!("the write was overtaken again and again");
    }));
    let writer = async {
        RespClient::connect(&store)
            .await
            .expect(&format!("{SLOW_READ} a => 0\nMSET a 1 b 1 => OK"))
            .await;
    };
    tokio::join!(readers, writer);
    store.server.shutdown().await;
}

#[tokio::test]
async fn a_slow_read_sees_one_moment_while_its_values_expire() {
    const SESSIONS: usize = 10_000;
    let (_dir, store) = start_with(|_| {}).await;
    let mut page = RespClient::connect(&store).await;
    page.pipeline((0..SESSIONS).map(|n| format!("SET {n} x PX {}", 1 + 2 * n))).await;
    let has_read = Cell::new(false);
    let read = async {
        let keys = Vec::from_iter((0..SESSIONS).map(|n| n.to_string()));
        let reply = page.call(&format!("MGET {}", keys.join(" "))).await;
        has_read.set(true);
        reply
    };
    let pass_time = async {
        let mut visitor = RespClient::connect(&store).await;
        while !has_read.get() {
            visitor.expect("SET other x => OK").await;
        }
    };
    let (reply, ()) = tokio::join!(read, pass_time);
    let are_alive = Vec::from_iter(reply.trim_matches(['[', ']']).split(' ').map(|it| it == "x"));
    assert_eq!(are_alive.len(), SESSIONS, "{reply}");
    assert!(are_alive.is_sorted());
    store.server.shutdown().await;
}

#[tokio::test]
async fn many_calls_of_a_long_script_are_one_step() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let source = format!("return redis.call('incr', KEYS[1]) --{}", "x".repeat(20_000));
    let digest = client.call_with(&[b"SCRIPT", b"LOAD", source.as_bytes()]).await;
    client.pipeline(in_transaction((0..100).map(|n| format!("EVALSHA {digest} 1 k{n}")))).await;
    assert!(client.call("INFO").await.contains("divided_steps:0"));
    assert_eq!(count_commits(&store, 100).await, 1);
    store.server.shutdown().await;
}

#[tokio::test]
async fn a_transaction_in_parts_is_refused_whole_if_it_would_pass_the_memory_limit() {
    let (_dir, store) = start_in_format_10(3 << 20).await;
    let mut client = RespClient::connect(&store).await;
    let value = "x".repeat(4_000);
    // The second transaction only replaces what the first has written.
    for (prefix, expected) in [("a", "[OK OK"), ("a", "[OK OK"), ("b", "-OOM")] {
        let puts = (0..500).map(|n| format!("SET {prefix}{n} {value}"));
        let reply = client.pipeline(in_transaction(puts)).await.pop().unwrap();
        assert!(reply.starts_with(expected), "{reply}");
        client.expect("DBSIZE => 500").await;
    }
    store.server.shutdown().await;
}

#[tokio::test]
async fn the_memory_of_a_transaction_in_parts_includes_new_fields_and_the_arguments_of_scripts() {
    let (_dir, store) = start_in_format_10(3 << 20).await;
    let mut client = RespClient::connect(&store).await;
    let value = "x".repeat(40_000);
    let script = "EVAL \"return redis.call('hset', KEYS[1], ARGV[1], ARGV[2])\" 1";
    for (command, field, expected) in [
        ("HSET", "old", "[1 1"),
        ("HSET", "old", "[0 0"),
        ("HSET", "new", "-OOM"),
        (script, "new", "-OOM"),
        ("EVAL \"return redis.call('hdel', KEYS[1], ARGV[1])\" 1", "new", "[0 0"),
    ] {
        let writes = (0..50).map(|n| format!("{command} k{n} {field} {value}"));
        let reply = client.pipeline(in_transaction(writes)).await.pop().unwrap();
        assert!(reply.starts_with(expected), "{command} {field}: {reply}");
        client.expect("HLEN k0 => 1").await;
    }
    store.server.shutdown().await;
}

#[tokio::test]
async fn the_memory_of_a_transaction_in_parts_includes_the_padding_of_setrange() {
    let (_dir, store) = start_in_format_10(3 << 20).await;
    let mut client = RespClient::connect(&store).await;
    // The second transaction writes within the strings of the first.
    for (prefix, expected) in [("a", "[4000 4000"), ("a", "[4000 4000"), ("b", "-OOM")] {
        let writes = (0..500).map(|n| format!("SETRANGE {prefix}{n} 3999 x"));
        let reply = client.pipeline(in_transaction(writes)).await.pop().unwrap();
        assert!(reply.starts_with(expected), "{reply}");
        client.expect("DBSIZE => 500").await;
    }
    store.server.shutdown().await;
}

#[tokio::test]
async fn a_write_that_keeps_an_old_value_frees_no_memory_for_a_transaction_in_parts() {
    let (_dir, store) = start_in_format_10(3 << 20).await;
    let mut client = RespClient::connect(&store).await;
    let value = "x".repeat(4_000);
    client.pipeline(in_transaction((0..500).map(|n| format!("SET old{n} {value}")))).await;
    for (command, option) in [("SETNX", ""), ("SET", " NX")] {
        let kept = (0..500).map(|n| format!("{command} old{n} x{option}"));
        let added = (0..500).map(|n| format!("SET new{n} {value}"));
        let reply = client.pipeline(in_transaction(kept.chain(added))).await.pop().unwrap();
        assert!(reply.starts_with("-OOM"), "{command}: {reply}");
        client.expect("DBSIZE => 500").await;
    }
    store.server.shutdown().await;
}

#[tokio::test]
async fn a_node_that_has_not_joined_yet_refuses_a_transaction_whole() {
    let (_dir, store) = start_with(|config| config.single = false).await;
    let steps = "MULTI => OK
                 INCR {shop}:a => QUEUED
                 INCR {shop}:b => QUEUED
                 EXEC => -TRYAGAIN";
    RespClient::connect(&store).await.expect(steps).await;
    store.server.shutdown().await;
}
