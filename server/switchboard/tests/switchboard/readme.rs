//! Runs the examples of the main README and of the replicated store's README. Those of the engine are
//! doc tests, and `client/web/tests` runs that of the web client.

use std::process::Command;

use switchboard_harness::{BlockingRespClient, Signal, free_address, free_addresses};

use crate::support::{binary, spawn};

const MAIN_README: &str = include_str!("../../../../README.md");
const REPLICATED_README: &str = include_str!("../../../replicated/README.md");

/// The lines of each code block in `language`.
fn find_blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = Vec<&'a str>> {
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter(move |block| block.starts_with(language)).map(|it| it.lines().skip(1).collect())
}

#[test]
fn this_file_has_each_rust_example_word_for_word() {
    let source: Vec<&str> = include_str!("readme.rs").lines().map(str::trim).collect();
    for page in [MAIN_README, REPLICATED_README] {
        let blocks = Vec::from_iter(find_blocks(page, "rust"));
        assert!(!blocks.is_empty());
        for block in blocks {
            let lines: Vec<&str> = block.iter().map(|line| line.trim()).collect();
            assert!(source.windows(lines.len()).any(|it| it == lines), "not tested: {block:#?}");
        }
    }
}

#[rustfmt::skip]
mod embedded_program {
    use std::time::{Duration, SystemTime};
    use switchboard_engine::{Options, Store};

    fn main() -> Result<(), Box<dyn std::error::Error>> {
        let store = Store::open("data", Options::default())?;
        store.put("greeting", "hello", Duration::from_secs(3600))?; // on disk when it returns

        let directory = store.directory();
        let now = SystemTime::now();
        let message_id = now.duration_since(SystemTime::UNIX_EPOCH)?.as_nanos();
        directory.send(("alice", 1), message_id, "bob", "hello")?; // waits up to 30 days for bob

        let bob = directory.gateway("edge-1")?.connect(("bob", 1), now)?; // the time of bob's login
        println!("bob is at {}", directory.locate("bob")?[0].gateway);
        if let Some(message) = bob.next()? {
            println!("bob gets {:?}", message.body());
            bob.ack(&message)?; // removes this message alone
        }
        Ok(())
    }

    pub(super) fn run() {
        main().unwrap();
    }
}

/// Set for a test that runs itself in another process, as the program of a README.
const IS_COPY: &str = "SWITCHBOARD_TEST_IS_COPY";

#[test]
fn the_first_program_delivers_its_message_at_each_run() {
    if std::env::var_os(IS_COPY).is_some() {
        return embedded_program::run();
    }
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["readme::the_first_program", "--nocapture"]).env(IS_COPY, "1");
        let output = command.current_dir(&dir).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{output:?}");
        assert!(printed.contains("bob is at edge-1\nbob gets b\"hello\""), "{printed}");
    }
}

#[rustfmt::skip]
mod replicated_program {
    use std::{env, time::Duration};
    use switchboard_replicated::{ClusterOptions, ReplicatedStore};

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let id: u64 = env::var("NODE")?.parse()?;
        let addresses = env::var("PEERS")?;
        let options = ClusterOptions::new(id, format!("data-{id}"), (1..).zip(addresses.split(',')));
        let store = ReplicatedStore::start(options).await?;

        store.put("k", "v", Duration::from_secs(3600)).await?;
        assert_eq!(store.get("k").await?.as_deref(), Some(&b"v"[..]));

        // The other copies need this one for their majority, so it stays until it is stopped.
        let mut stop = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
        println!("copy {id} serves");
        stop.recv().await;
        Ok(store.close().await?)
    }

    pub(super) fn run() {
        main().unwrap();
    }
}

/// Each copy is this test in another process.
#[test]
fn the_program_of_the_replicated_store_succeeds_in_all_three_copies() {
    if std::env::var_os(IS_COPY).is_some() {
        return replicated_program::run();
    }
    let dir = tempfile::tempdir().unwrap();
    let addresses = free_addresses(3).unwrap().iter().map(ToString::to_string).collect::<Vec<_>>();
    let mut copies = ["1", "2", "3"].map(|id| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["readme::the_program_of_the_replicated_store", "--nocapture"]);
        command.envs([(IS_COPY, "1"), ("NODE", id), ("PEERS", &addresses.join(","))]);
        command.current_dir(&dir);
        spawn(command)
    });
    for copy in &mut copies {
        copy.wait_for_line(" serves");
    }
    for copy in &copies {
        copy.signal(Signal::TERM).unwrap();
    }
    for copy in &mut copies {
        assert!(copy.wait().unwrap().success());
    }
}

/// The words after `program` in each command of the main README that begins with it.
fn find_commands(program: &str) -> Vec<Vec<&'static str>> {
    let lines = find_blocks(MAIN_README, "sh").flatten();
    let arguments = lines.filter_map(|line| line.split('#').next()?.strip_prefix(program));
    arguments.map(|words| words.split_whitespace().collect()).collect()
}

/// Free ports and a temporary directory take the place of the defaults.
#[test]
fn the_commands_of_the_main_readme_store_and_read_a_value() {
    let dir = tempfile::tempdir().unwrap();
    let [dev] = &find_commands("cargo run --release -p switchboard --")[..] else { panic!() };
    let [put, get] = &find_commands("target/release/switchboard")[..] else { panic!() };
    let [redis_get] = &find_commands("redis-cli")[..] else { panic!() };

    let redis_port = free_address();
    let dev = dev.iter().map(|word| word.replace("127.0.0.1:6379", &redis_port.to_string()));
    let with_data = binary().with_variables([("XDG_DATA_HOME", dir.path())]);
    let dev = with_data.start_ready(dev.chain(["--free-ports".to_owned()])).unwrap();
    let address = dev.address("store-grpc").unwrap().to_string();
    let client = binary().with_variables([("SWITCHBOARD_STORE", address)]);
    client.run(put).unwrap();
    assert_eq!(client.run(get).unwrap().trim(), "hello");

    let mut redis = BlockingRespClient::connect(&redis_port);
    redis.send(format!("{}\r\n", redis_get.join(" ")));
    assert_eq!(redis.read_line(), "$5");
    assert_eq!(redis.read_line(), "hello");
}
