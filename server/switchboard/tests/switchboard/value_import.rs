//! `switchboard value import`. The source is the Redis port of a second Switchboard, or a server
//! with fixed replies.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Output;

use serde_json::{Value, json};
use switchboard_harness::{BlockingRespClient, parse_json};
use tempfile::TempDir;

use crate::last_copies::expect_reply;
use crate::support::{DevServer, command, run_successfully, start_server, text};

const GET_EVENTS: &str = "CONFIG GET notify-keyspace-events";

/// A server, and a connection to its Redis port.
pub(crate) struct RedisServer {
    dev: DevServer,
    redis: BlockingRespClient,
    _data: TempDir,
}

impl RedisServer {
    pub(crate) fn start() -> Self {
        let data = tempfile::tempdir().unwrap();
        let dev = DevServer::start_with(data.path(), &["--listen-resp", "127.0.0.1:0"]);
        let redis = BlockingRespClient::connect(&dev.process);
        Self { dev, redis, _data: data }
    }

    pub(crate) fn url(&self) -> String {
        format!("redis://{}", self.dev.address("store-resp"))
    }

    pub(crate) fn keys(&mut self) -> Vec<String> {
        self.redis.call_for_array("KEYS *")
    }

    pub(crate) fn ttl(&mut self, key: &str) -> i64 {
        self.redis.call(&format!("TTL {key}")).parse().unwrap()
    }

    fn value_args(&self, line: &str) -> Vec<String> {
        let line = format!("value {line} --store {}", self.dev.address("store-grpc"));
        line.split(' ').map(str::to_owned).collect()
    }

    fn try_import(&self, from: &str) -> Output {
        let args = self.value_args(&format!("import --output json --from {from}"));
        command(args).env_remove("REDISCLI_AUTH").output().unwrap()
    }

    /// Returns the numbers of copied, replaced, lengthened, unchanged and left keys.
    fn import(&self, from: &str) -> [u64; 5] {
        let output = self.try_import(from);
        assert!(output.status.success(), "{}", text(&output.stderr));
        let summary = parse_json(&text(&output.stdout));
        ["copied", "replaced", "lengthened", "unchanged", "left_alone"]
            .map(|name| summary[name].as_u64().unwrap())
    }

    fn json(&self, line: &str) -> Value {
        parse_json(&run_successfully(self.value_args(&format!("{line} --output json"))))
    }
}

/// Serves one connection. `reply` gets the words of each command, joined by spaces.
fn start_fixed_server(reply: impl Fn(&str) -> String + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        let (socket, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(&socket).lines().map_while(Result::ok);
        while let Some(header) = lines.next() {
            let count: usize = header[1..].parse().unwrap();
            let words: Vec<String> = (0..count).map(|_| lines.nth(1).unwrap()).collect();
            (&socket).write_all(format!("{}\r\n", reply(&words.join(" "))).as_bytes()).unwrap();
        }
    });
    address
}

fn encode_bulk(text: &str) -> String {
    format!("${}\r\n{text}", text.len())
}

fn try_dry_run(from: &str) -> Output {
    let args = format!("value import --dry-run --output json --from {from}");
    command(args.split(' ')).env_remove("REDISCLI_AUTH").output().unwrap()
}

/// Returns the standard error of a command that must have ended with `code`.
#[track_caller]
fn expect_exit(output: &Output, code: i32) -> String {
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    errors
}

/// Returns the URL of a server without keys, which knows only `SCAN` and `known_command`.
fn start_empty_server(known_command: &'static str, reply: String) -> String {
    let address = start_fixed_server(move |command| match command {
        "SCAN 0 COUNT 512" => "*2\r\n+0\r\n*0".to_owned(),
        _ if command == known_command => reply.clone(),
        _ => "-ERR unknown command".to_owned(),
    });
    format!("redis://{address}")
}

#[test]
fn every_kind_is_copied_with_its_lifetime_and_shown() {
    let mut source = RedisServer::start();
    let mut target = RedisServer::start();
    let field = "x".repeat(600_000);
    for line in ["SET text hello EX 5000", "HSET hash b 2 a 1", "EXPIRE hash 7000", "SADD set y x"]
    {
        source.redis.call(line);
    }
    for name in ["a", "b", "c", "d"] {
        source.redis.call(&format!("HSET large {name} {field}"));
    }
    let pairs: Vec<String> = (0..600).map(|number| format!("key-{number} {number}")).collect();
    source.redis.call(&format!("MSET {}", pairs.join(" ")));
    source.redis.call("ZADD scores 2.5 a -inf b");
    source.redis.call("SELECT 3");
    source.redis.call("SET other 3");

    assert_eq!(target.import(&source.url()), [605, 0, 0, 0, 0]);
    assert_eq!([target.redis.call("GET text"), target.redis.call("GET key-599")], ["hello", "599"]);
    assert!((4000..=5000).contains(&target.ttl("text")));
    assert!((6000..=7000).contains(&target.ttl("hash")));
    assert_eq!([target.ttl("set"), target.ttl("other")], [-1, -2]);
    assert_eq!(target.redis.call("HLEN large"), "4");
    assert!(target.redis.call("HGET large d") == field);
    assert_eq!(target.import(&source.url()), [0, 0, 0, 605, 0]);

    let fields = json!([{ "name": "a", "text": "1" }, { "name": "b", "text": "2" }]);
    assert_eq!(target.json("get hash")["fields"], fields);
    assert_eq!(target.json("get set")["members"], json!([{ "text": "x" }, { "text": "y" }]));
    assert_eq!(run_successfully(target.value_args("get set")), "x\ny\n");
    assert_eq!(target.json("list ha")[0]["kind"], "hash");
    let members = json!([{ "text": "b", "score": "-inf" }, { "text": "a", "score": "2.5" }]);
    assert_eq!(target.json("get scores")["members"], members);
    assert_eq!(target.json("list scores")[0]["kind"], "sorted_set");

    let third = format!("{}/3", source.url());
    assert_eq!(target.import(&third), [1, 0, 0, 0, 0]);
    assert_eq!(target.import(&format!("{third} --namespace trial")), [1, 0, 0, 0, 0]);
    for namespace in ["3", "trial"] {
        assert_eq!(target.json(&format!("get other --namespace {namespace}"))["text"], "3");
    }
}

#[test]
fn a_further_import_follows_redis_but_never_undoes_the_application() {
    let mut source = RedisServer::start();
    let mut target = RedisServer::start();
    for key in ["changed", "active", "written", "logout", "shortened", "own", "gone"] {
        source.redis.call(&format!("SET {key} old EX 5000"));
    }
    source.redis.call("HSET cart a 1 b 2");
    target.redis.call("SET own mine");
    assert_eq!(target.import(&source.url()), [7, 0, 0, 0, 1]);

    for key in ["changed", "written", "logout", "late"] {
        source.redis.call(&format!("SET {key} new EX 5000"));
    }
    for line in ["EXPIRE active 9000", "HDEL cart a", "DEL gone"] {
        source.redis.call(line);
    }
    for line in ["SET written mine", "DEL logout", "DEL own", "EXPIRE shortened 2000"] {
        target.redis.call(line);
    }
    assert_eq!(target.import(&source.url()), [1, 2, 1, 1, 3]);
    assert_eq!(target.import(&source.url()), [0, 0, 0, 5, 3]);
    let values = ["changed", "late", "written", "logout", "own", "gone"]
        .map(|key| target.redis.call(&format!("GET {key}")));
    assert_eq!(values, ["new", "new", "mine", "-1", "-1", "-1"]);
    assert_eq!(target.redis.call("HLEN cart"), "1");
    assert!(target.ttl("active") > 5000 && target.ttl("shortened") <= 2000);
}

#[test]
fn a_further_import_removes_what_redis_has_lost_unless_the_application_uses_it() {
    let [mut source, mut other_source, mut target] = [(); 3].map(|()| RedisServer::start());
    for key in ["lock", "written", "renewed"] {
        source.redis.call(&format!("SET {key} old EX 5000"));
    }
    // Together, these keys exceed a request and a page.
    let long_keys = Vec::from_iter((0..520).map(|number| format!("{number:08192}")));
    source.redis.call(&format!("MSET {} 1", long_keys.join(" 1 ")));
    other_source.redis.call("SET merged 1");
    assert_eq!(target.import(&source.url()), [523, 0, 0, 0, 0]);
    assert_eq!(target.import(&other_source.url()), [1, 0, 0, 0, 0]);

    source.redis.call("FLUSHDB");
    for line in ["SET written mine", "EXPIRE renewed 9000", "SET own mine"] {
        target.redis.call(line);
    }
    let errors = expect_exit(&target.try_import(&source.url()), 1);
    assert!(
        errors.contains("lacks 522 of 522 copied keys, and it may have been emptied"),
        "{errors}"
    );
    let confirmed = format!("import --delete-missing --from {}", source.url());
    assert_eq!(target.json(&confirmed)["removed"], 521);
    assert_eq!(target.keys(), ["merged", "own", "renewed", "written"]);
    source.redis.call("SET lock again EX 5000");
    assert_eq!(target.import(&source.url()), [1, 0, 0, 0, 0]);
}

#[test]
fn new_keys_in_an_emptied_redis_are_copied_and_do_not_hide_the_loss() {
    let [mut source, mut target] = [(); 2].map(|()| RedisServer::start());
    source.redis.call("MSET a 1 b 1");
    target.import(&source.url());
    source.redis.call("FLUSHDB");
    source.redis.call("MSET c 1 d 1 e 1");
    for _ in 0..2 {
        let errors = expect_exit(&target.try_import(&source.url()), 1);
        assert!(errors.contains("--delete-missing"), "{errors}");
        assert_eq!(target.keys(), ["a", "b", "c", "d", "e"]);
    }
    // Once Redis has the keys again, imports follow its deletions.
    source.redis.call("MSET a 1 b 1");
    target.import(&source.url());
    source.redis.call("DEL a");
    target.import(&source.url());
    assert_eq!(target.keys(), ["b", "c", "d", "e"]);
}

#[test]
fn an_import_from_a_restarted_redis_deletes_nothing_until_that_is_confirmed() {
    let data = tempfile::tempdir().unwrap();
    let flags = ["--single", "--data", data.path().to_str().unwrap()];
    let mut source = start_server("store", &flags, &["--listen", "--http", "--listen-resp"]);
    let url = format!("redis://{}", source.arg("--listen-resp"));
    let mut target = RedisServer::start();
    expect_reply(&source, "MSET a 1 b 1 c 1 d 1", "+OK");
    target.import(&url);
    // To the import, this is a restart from a snapshot that lacks the latest key.
    expect_reply(&source, "DEL d", ":");
    source.restart().unwrap();

    let errors = expect_exit(&target.try_import(&url), 1);
    assert!(
        errors.contains("lacks 1 of 4 copied keys, and it seems to have restarted"),
        "{errors}"
    );
    expect_exit(&target.try_import(&url), 1);
    assert_eq!(target.keys(), ["a", "b", "c", "d"]);
    target.import(&format!("{url} --delete-missing"));
    expect_reply(&source, "DEL c", ":");
    target.import(&url);
    assert_eq!(target.keys(), ["a", "b"]);
}

#[test]
fn a_dry_run_needs_no_store_and_names_the_keys_and_commands_that_would_not_work() {
    let address = start_fixed_server(|command| match command {
        GET_EVENTS => "-ERR unknown command".to_owned(),
        "INFO" => "$0\r\n".to_owned(),
        "INFO commandstats" => {
            let calls = [
                "zadd:calls=9",
                "lpush:calls=7",
                "config|get:calls=1",
                "client|pause:calls=2",
                "command|docs:calls=1",
                "httl:calls=1",
            ];
            let text = calls.map(|line| format!("cmdstat_{line},usec=1\r\n")).concat();
            format!("${}\r\n{text}", text.len())
        }
        "SCAN 0 COUNT 512" => "*2\r\n+0\r\n*2\r\n+jobs\r\n+tries".to_owned(),
        "TYPE jobs" => "+list".to_owned(),
        "TYPE tries" => "+zset".to_owned(),
        "ZCARD tries" | "PTTL tries" => ":1".to_owned(),
        "ZRANGE tries 0 -1 WITHSCORES" => "*2\r\n+a\r\n+1.5e+3".to_owned(),
        other => panic!("unexpected command {other}"),
    });
    let output = try_dry_run(&format!("redis://{address}"));
    expect_exit(&output, 1);
    let expected = json!({
        "kinds": { "sorted_set": { "keys": 1, "bytes": 16, "largest_bytes": 16 } },
        "failed": 1,
        "failures": [{ "key": "jobs", "reason": "the store has no type `list`" }],
        "missing_commands": { "client|pause": 2, "lpush": 7 },
    });
    assert_eq!(parse_json(&text(&output.stdout)), expected);
}

#[test]
fn what_cannot_be_copied_is_named_and_no_password_is_printed() {
    let mut target = RedisServer::start();
    let address = start_fixed_server(|command| match command {
        "AUTH ann s3cret" => "+OK".to_owned(),
        GET_EVENTS => "-ERR unknown command".to_owned(),
        "INFO" => "$24\r\ndb0:keys=5\r\ndb2:keys=9\r\n".to_owned(),
        "SCAN 0 COUNT 512" => {
            let keys = ["good", "gone", "huge", "jobs\x1b", &"k".repeat(8193)]
                .map(|key| format!("${}\r\n{key}", key.len()));
            format!("*2\r\n$1\r\n0\r\n*5\r\n{}", keys.join("\r\n"))
        }
        "TYPE jobs\x1b" => "+list".to_owned(),
        "TYPE gone" => "+none".to_owned(),
        "TYPE good" | "TYPE huge" => "+string".to_owned(),
        "STRLEN huge" => ":500000000".to_owned(),
        "STRLEN good" => ":2".to_owned(),
        "GET good" => "$2\r\nhi".to_owned(),
        "PTTL good" => ":-1".to_owned(),
        other => panic!("unexpected command {other}"),
    });
    let args = format!("import --output json --from redis://ann:@{address}");
    let output = command(target.value_args(&args)).env("REDISCLI_AUTH", "s3cret").output().unwrap();
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    for expected in [
        "`base64:am9icxs=`: the store has no type `list`",
        "`huge`: too large",
        "kkk`: the key is longer",
        "database 2 also has keys (9)",
    ] {
        assert!(errors.contains(expected), "{errors}");
    }
    assert_eq!(parse_json(&text(&output.stdout))["failed"], 3);
    assert_eq!(target.redis.call("GET good"), "hi");

    let echo = start_fixed_server(|command| format!("-ERR unknown command {command}"));
    let locked = start_fixed_server(|_| "-NOAUTH Authentication required.".to_owned());
    let cluster = start_fixed_server(|_| "$17\r\ncluster_enabled:1".to_owned());
    for (from, expected) in [
        (format!("redis://:s3cret@{echo}"), "refused the user or the password"),
        (format!("redis://{locked}"), "demands a password"),
        (format!("redis://{cluster}"), "Redis Cluster"),
        (format!("http://:s3cret@{echo}"), "invalid scheme"),
    ] {
        let output = target.try_import(&from);
        let errors = text(&output.stderr);
        assert!(!output.status.success() && errors.contains(expected), "{errors}");
        assert!(!errors.contains("s3cret"), "{errors}");
    }
}

#[test]
fn a_dry_run_warns_of_a_source_that_evicts() {
    for (info, warning) in [
        ("maxmemory:0 maxmemory_policy:noeviction evicted_keys:7", Some("has evicted keys (7)")),
        ("maxmemory:9 maxmemory_policy:volatile-lru evicted_keys:0", Some("(volatile-lru)")),
        ("maxmemory:0 maxmemory_policy:allkeys-lru evicted_keys:0", None),
        ("maxmemory:9 maxmemory_policy:noeviction evicted_keys:0", None),
        ("", Some("does not show whether Redis evicts")),
    ] {
        let source = start_empty_server("INFO", encode_bulk(&info.replace(' ', "\r\n")));
        let errors = expect_exit(&try_dry_run(&source), 0);
        assert_eq!(errors.contains(warning.unwrap_or("evict")), warning.is_some(), "{errors}");
    }
}

#[test]
fn an_import_adds_the_key_events_of_redis_to_those_of_the_store() {
    let mut source = RedisServer::start();
    let mut target = RedisServer::start();
    source.redis.call("CONFIG SET notify-keyspace-events Ex");
    let errors = expect_exit(&try_dry_run(&source.url()), 0);
    assert!(errors.contains("adds `xE` to the store's notify-keyspace-events"), "{errors}");

    for (letters, merged) in [("Ex", "xE"), ("Kg", "gxKE"), ("lzetd", "glzxetdKE"), ("A", "AKE")] {
        source.redis.call(&format!("CONFIG SET notify-keyspace-events {letters}"));
        let errors = expect_exit(&target.try_import(&source.url()), 0);
        assert!(errors.contains(&format!("which is now `{merged}`")), "{errors}");
        assert_eq!(target.redis.call_for_array(GET_EVENTS)[1], merged);
    }
    let errors = expect_exit(&target.try_import(&source.url()), 0);
    assert!(!errors.contains("added"), "{errors}");
}

#[test]
fn an_import_warns_of_key_events_that_it_cannot_copy() {
    let mut target = RedisServer::start();
    for (reply, warning) in [
        ("*2\r\n+notify-keyspace-events\r\n+$hxE", "is `$hxE` in Redis, but"),
        ("-ERR unknown command 'CONFIG'", GET_EVENTS),
        ("*0", GET_EVENTS),
    ] {
        let source = start_empty_server(GET_EVENTS, reply.to_owned());
        let errors = expect_exit(&target.try_import(&source), 0);
        assert!(errors.contains(warning), "{errors}");
        assert_eq!(target.redis.call_for_array(GET_EVENTS)[1], "xE");
    }
}

/// Returns the URL of a server with the hash `logins`. `counts` ends the line of its database in
/// `INFO`, and `ttls` is the reply to `HTTL` for the fields `a` and `b`.
fn start_server_with_hash(counts: &'static str, ttls: &'static str) -> String {
    let address = start_fixed_server(move |command| match command {
        "INFO" => encode_bulk(&format!("db0:keys=1,{counts}\r\ndb1:keys=1,subexpiry=1\r\n")),
        "SCAN 0 COUNT 512" => "*2\r\n+0\r\n*1\r\n+logins".to_owned(),
        "TYPE logins" => "+hash".to_owned(),
        "HLEN logins" => ":2".to_owned(),
        "HGETALL logins" => "*4\r\n+a\r\n+1\r\n+b\r\n+2".to_owned(),
        "PTTL logins" => ":-1".to_owned(),
        "HTTL logins FIELDS 2 a b" => ttls.to_owned(),
        _ => "-ERR unknown command".to_owned(),
    });
    format!("redis://{address}")
}

#[test]
fn a_hash_whose_fields_expire_fails_the_import_unless_the_loss_is_accepted() {
    let mut target = RedisServer::start();
    let start_source = || start_server_with_hash("subexpiry=0", "*2\r\n:-1\r\n:60");
    for output in [try_dry_run(&start_source()), target.try_import(&start_source())] {
        let errors = expect_exit(&output, 1);
        assert!(errors.contains("`logins`: it has fields that expire (1)"), "{errors}");
    }
    assert_eq!(target.redis.call("HLEN logins"), "0");

    expect_exit(&try_dry_run(&format!("{} --drop-field-lifetimes", start_source())), 0);
    target.import(&format!("{} --drop-field-lifetimes", start_source()));
    assert_eq!(target.redis.call("HLEN logins"), "2");
}

#[test]
fn a_field_that_expires_while_it_is_read_is_not_copied() {
    let mut target = RedisServer::start();
    for ttls in ["*2\r\n:-2\r\n:-2", "*-1"] {
        assert_eq!(target.import(&start_server_with_hash("subexpiry=1", ttls)), [0; 5]);
    }
    target.import(&start_server_with_hash("subexpiry=1", "*2\r\n:-2\r\n:-1"));
    assert_eq!(target.redis.call_for_array("HGETALL logins"), ["b", "2"]);
}

#[test]
fn a_hash_that_cannot_be_checked_fails_if_its_fields_may_expire() {
    for (counts, reply, code, names_command) in [
        ("expires=0", "-ERR unknown command 'HTTL'", 0, false),
        ("subexpiry=0", "-NOPERM no permissions", 0, true),
        ("subexpiry=1", "-NOPERM no permissions", 1, true),
        ("keys_with_volatile_items=1", "-ERR unknown command 'HTTL'", 1, true),
        ("expires=0", "-BUSY running a script", 1, true),
        ("expires=0", "*1\r\n:-1", 1, true),
    ] {
        let errors = expect_exit(&try_dry_run(&start_server_with_hash(counts, reply)), code);
        assert_eq!(errors.contains("HTTL"), names_command, "{errors}");
    }
}

#[test]
fn hashes_that_overflow_a_batch_are_all_checked() {
    let address = start_fixed_server(|command| match Vec::from_iter(command.split(' '))[..] {
        ["SCAN", ..] => {
            let keys = Vec::from_iter((10..30).map(|key| format!("+{key}")));
            format!("*2\r\n+0\r\n*20\r\n{}", keys.join("\r\n"))
        }
        ["TYPE", _] => "+hash".to_owned(),
        ["HLEN", _] => ":1".to_owned(),
        ["HGETALL", _] => format!("*2\r\n+a\r\n{}", encode_bulk(&"x".repeat(1 << 20))),
        ["PTTL", _] => ":-1".to_owned(),
        ["HTTL", "25", ..] => "*1\r\n:60".to_owned(),
        ["HTTL", ..] => "*1\r\n:-1".to_owned(),
        _ => "-ERR unknown command".to_owned(),
    });
    let survey = parse_json(&text(&try_dry_run(&format!("redis://{address}")).stdout));
    assert_eq!(survey["kinds"]["hash"]["keys"], 19);
    assert_eq!(survey["failures"][0]["key"], "25");
}
