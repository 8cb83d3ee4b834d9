//! The server shows what it has refused.

use switchboard_harness::RespClient;
use switchboard_store::offers_command;

use crate::resp_steps::start_with;

async fn read_info(client: &mut RespClient, section: &str) -> Vec<String> {
    let text = client.call(&format!("INFO {section}")).await;
    text.split_terminator("\\r\\n").skip(1).map(str::to_owned).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_are_counted_by_command_and_cause_even_if_no_client_sees_them() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    client.pipeline(vec!["THROTTLE alice 5".to_owned(); 137]).await;
    let steps = format!(
        r#"SET text 1 => OK
           GET text => 1
           GET => -ERR wrong number
           GET {} => -ERR `key` has
           CLIENT TRACKING on => -ERR unknown subcommand
           MULTI => OK
           PING => QUEUED
           ZCARD text => QUEUED
           EXEC => [PONG -WRONGTYPE Operation against a key holding the wrong kind of value]
           EVAL "redis.pcall('hget', 'text', 'a') return 1" 0 => 1
           EVAL "redis.call('LPUSH', 'list', 1)" 0 => -ERR Unknown Redis command called from script: 'LPUSH'
           EVALSHA 0 0 => -NOSCRIPT"#,
        "k".repeat(9_000)
    );
    client.expect_pipelined(&steps).await;
    let refusals = [
        "refused_client|tracking_unknown_subcommand:count=1",
        "refused_eval_script:count=1",
        "refused_get_arguments:count=1",
        "refused_get_too_large:count=1",
        "refused_hget_wrong_type:count=1",
        "refused_lpush_unknown_command:count=1",
        "refused_throttle_unknown_command:count=137",
        "refused_zcard_wrong_type:count=1",
    ];
    assert_eq!(read_info(&mut client, "refusals").await, refusals);
    let errors =
        ["errorstat_ERR:count=141", "errorstat_NOSCRIPT:count=1", "errorstat_WRONGTYPE:count=1"];
    assert_eq!(read_info(&mut client, "errorstats").await, errors);
    let get = "cmdstat_get:calls=2,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=1";
    assert_eq!(read_info(&mut client, "commandstats").await[0], get);
    let metric =
        r#"switchboard_store_resp_refusals_total{command="throttle",cause="unknown_command"} 137"#;
    assert!(switchboard_process::metrics::render().contains(metric));
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_too_large_to_be_read_is_counted_under_its_name() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let large = vec![b'x'; 2 << 20];
    let commands: [&[&[u8]]; 2] = [&[b"SET", b"session", &large], &[&large]];
    for words in commands {
        assert!(client.call_with(words).await.starts_with("-ERR the command is too large"));
    }
    let refusals = ["refused_other_too_large:count=1", "refused_set_too_large:count=1"];
    assert_eq!(read_info(&mut client, "refusals").await, refusals);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_clients_make_up_stay_text_and_take_bounded_memory() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let odd =
        [r#""a\r\nrole:slave""#, "sess:4711", r#""\x1b[2J""#, &"x".repeat(33)].map(str::to_owned);
    client.pipeline(odd).await;
    let others = ["refused_other_unknown_command:count=4"];
    assert_eq!(read_info(&mut client, "refusals").await, others);

    let words =
        || ('A'..='Z').flat_map(|one| ('A'..='Z').map(move |other| format!("X{one}{other}")));
    client.pipeline(words()).await;
    client.pipeline(words().map(|word| format!("EVAL \"return {{err = '{word} no'}}\" 0"))).await;
    assert_eq!(read_info(&mut client, "refusals").await.len(), 128 + 2);
    assert_eq!(read_info(&mut client, "errorstats").await.len(), 128);
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_that_scripts_make_up_do_not_hide_those_of_the_store() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let words = ('A'..='Z').flat_map(|one| ('A'..='Z').map(move |other| format!("X{one}{other}")));
    client.pipeline(words.map(|word| format!("EVAL \"return {{err = '{word} no'}}\" 0"))).await;
    client.expect("SET text 1 => OK\nZCARD text => -WRONGTYPE").await;
    let errors = read_info(&mut client, "errorstats").await;
    assert!(errors.iter().any(|line| line == "errorstat_WRONGTYPE:count=1"), "{errors:?}");
    store.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_and_the_port_agree_on_the_subcommands() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let subcommands = "channels count docs exists flush get getname id info kill len list load \
                       no-evict no-touch numpat numsub pause reset set setinfo setname \
                       shardchannels shardnumsub usage";
    for command in ["client", "command", "config", "memory", "pubsub", "script", "slowlog"] {
        for subcommand in subcommands.split(' ') {
            let reply = client.call(&format!("{command} {subcommand}")).await;
            let is_known = !reply.starts_with("-ERR unknown subcommand");
            assert_eq!(offers_command(&format!("{command}|{subcommand}")), is_known, "{reply}");
        }
    }
    store.server.shutdown().await;
}

#[tokio::test]
async fn command_docs_describes_every_command_with_its_arguments() {
    let (_dir, store) = start_with(|_| {}).await;
    let mut client = RespClient::connect(&store).await;
    let all = client.call("COMMAND DOCS").await.replace('[', " ");
    let names = client.call("COMMAND LIST").await;
    for name in names.trim_matches(['[', ']']).split(' ').chain(["config|get"]) {
        assert!(all.contains(&format!(" {name}  summary ")), "{name} is missing in docs.txt");
    }
    let expected = "[mset [summary Writes several strings. group string arguments \
                    [[name key-value type block flags [multiple] arguments \
                    [[name key type key] [name value type string]]]]]]";
    assert_eq!(client.call("COMMAND DOCS MSET unknown").await, expected);
    let flush = client.call("COMMAND DOCS flushdb").await;
    let choice = "type oneof flags [optional] arguments [[name async type pure-token token ASYNC]";
    assert!(flush.contains(choice), "{flush}");
    store.server.shutdown().await;
}
