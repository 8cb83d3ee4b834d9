//! Subscribers of the Redis port, when a process is killed between a commit and its publications.

use switchboard_harness::{BlockingRespClient, TIMEOUT, TestProcess, wait_until};

use crate::support::{binary, server_binary};

/// Returns the lines of the reply, until the connection ends.
fn send(store: &TestProcess, commands: &str) -> impl Iterator<Item = String> + use<> {
    let mut redis = BlockingRespClient::connect(store).with_timeout(TIMEOUT);
    redis.send(commands);
    redis.into_lines()
}

#[test]
fn a_subscriber_hears_of_each_committed_step_or_loses_its_connection() {
    let data = tempfile::tempdir().unwrap();
    let start = |node: u64| {
        let name = format!("store-{node}");
        let flags = ["--listen-resp", "127.0.0.1:0"];
        server_binary(&name).start_store(node, &data.path().join(&name), &flags).unwrap()
    };
    let mut stores = Vec::from_iter((1..=3).map(start));
    binary().init_cluster(&mut stores, 1, &[]).unwrap();
    // First the node of the writer is a follower, and then the leader.
    for victim in [1, 0] {
        let mut heard = send(&stores[2], &format!("SUBSCRIBE c{victim}\r\n"));
        heard.find(|line| line == ":1").unwrap();
        let script = "redis.call('publish', KEYS[1], redis.call('incr', KEYS[1]))";
        let _writer =
            send(&stores[victim], &format!("EVAL \"{script}\" 1 c{victim}\r\n").repeat(500));
        let mut heard = heard.filter_map(|line| line.parse::<u32>().ok()).peekable();
        heard.peek();
        stores[victim].kill().unwrap();

        let mut committed = None;
        wait_until("the shard serves", || {
            let reply = send(&stores[2], &format!("INCRBY c{victim} 0\r\n")).next();
            committed = reply.and_then(|line| line.strip_prefix(':')?.parse::<u32>().ok());
            committed.is_some()
        });
        for (expected, number) in (1..=committed.unwrap()).zip(heard) {
            assert_eq!(number, expected);
        }
        stores[victim].respawn().unwrap();
        stores[victim].wait_ready().unwrap();
    }
}
