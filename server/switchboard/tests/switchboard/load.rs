//! The three causes of a slow cluster in `docs/operations/monitor.md`. The command of that page finds
//! each of them, while other clients work.

use std::path::Path;

use switchboard_harness::{BlockingRespClient, Operator, TestProcess, wait_until};

use crate::support::{binary, operator_at, server_binary, start_single_store};

const REDIS_PORT: [&str; 2] = ["--listen-resp", "127.0.0.1:0"];

/// The arguments of the command under the manual's heading.
fn read_manual_command() -> String {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/operations/monitor.md");
    let page = std::fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once("## Find what is busy").unwrap();
    let (_, command) = section.split_once("\nswitchboard ").unwrap();
    command.split(['#', '\n']).next().unwrap().to_owned()
}

/// Runs the manual's command, and returns the words of the first row of this kind below `header`.
fn find_first_row(operator: &Operator, header: &str, kind: &str) -> Vec<String> {
    let output = operator.must(&read_manual_command());
    let table = output.lines().map(str::trim).skip_while(|line| !line.starts_with(header));
    let row = table.skip(1).find(|line| line.starts_with(kind));
    row.unwrap_or_else(|| panic!("{output}")).split_whitespace().map(str::to_owned).collect()
}

/// Each command has a reply of one line.
fn send_all(client: &mut BlockingRespClient, count: usize, command: impl Fn(usize) -> String) {
    client.send(String::from_iter((0..count).map(|n| command(n) + "\r\n")));
    assert_eq!(client.lines().take(count).count(), count);
}

fn find_three_causes(stores: &mut [TestProcess]) {
    let operator = operator_at(&stores[0]);
    let last = stores.last().unwrap();

    // A hot key: each client reads it as often as all its other keys together.
    for store in stores.iter().cycle().take(6) {
        let mut client = BlockingRespClient::connect(store);
        send_all(&mut client, 200, |n| format!("EXISTS secret:{n}"));
        send_all(&mut client, 200, |_| "EXISTS secret:hot".to_owned());
    }
    let key = find_first_row(&operator, "busiest", "key");
    assert_eq!(key.last().unwrap(), "secret:hot", "{key:?}");
    let json = operator.json(&read_manual_command());
    assert_eq!(json["load"]["keys"][0]["key"], "secret:hot", "{json}");

    // A greedy client: it has no name, and no key of its own stands out. With a hash tag, its
    // commands need not take turns between the shards.
    let mut greedy = BlockingRespClient::connect(last);
    send_all(&mut greedy, 10_000, |n| format!("EXISTS {{crawl}}:{n}"));
    let client = find_first_row(&operator, "busiest", "client");
    let [.., address, _at, _node, node, _share, _percent, _interface, _host] = &client[..] else {
        panic!("{client:?}")
    };
    assert_eq!(*node, format!("{}:", stores.len()));
    assert_eq!(BlockingRespClient::connect(last).call(&format!("CLIENT KILL {address}")), "OK");
    assert_eq!(greedy.lines().count(), 0);

    // A slow script. On a busy machine, an earlier call may have been slower than one run of it.
    let mut reporter = BlockingRespClient::connect(last);
    reporter.call("CLIENT SETNAME reports");
    wait_until("the script is the slowest call", || {
        send_all(&mut reporter, 1, |_| "EVAL 'for i = 1, 5e7 do end' 1 secret:report".to_owned());
        let call = find_first_row(&operator, "slowest call", "eval").join(" ");
        call.contains("reports secret:report")
    });

    for command in ["cluster status --output json", "cluster events --output json"] {
        assert!(!String::from_utf8_lossy(&operator.run(command).stdout).contains("secret:"));
    }
    for store in stores {
        store.kill().unwrap();
        assert!(!store.stderr().contains("secret:"), "a key is in the log");
    }
}

#[test]
fn one_command_finds_a_hot_key_a_greedy_client_and_a_slow_script_on_one_node() {
    let data = tempfile::tempdir().unwrap();
    let mut store = start_single_store(data.path(), &REDIS_PORT);
    store.wait_ready().unwrap();
    find_three_causes(&mut [store]);
}

#[test]
fn one_command_finds_a_hot_key_a_greedy_client_and_a_slow_script_on_three_nodes() {
    let data = tempfile::tempdir().unwrap();
    let start = |node: u64| {
        let name = format!("store-{node}");
        server_binary(&name).start_store(node, &data.path().join(&name), &REDIS_PORT).unwrap()
    };
    let mut stores = Vec::from_iter((1..=3).map(start));
    binary().init_cluster(&mut stores, 4, &[]).unwrap();
    find_three_causes(&mut stores);
}
