//! `switchboard value`, and the settings of the Redis protocol.

use switchboard_harness::parse_json;

use crate::support::{DevServer, run, run_successfully, start_process, text};

#[test]
fn values_are_watched_listed_and_erased_with_their_user() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start_with(data.path(), &["--listen-resp", "127.0.0.1:0"]);
    assert!(dev.address("store-resp").starts_with("127.0.0.1:"));
    let args = |line: &str| {
        let line = format!("{line} --store {}", dev.address("store-grpc"));
        line.split(' ').map(str::to_owned).collect::<Vec<_>>()
    };
    let mut watch = start_process(args("value watch --user ann"));
    watch.wait_for_line("started");
    run_successfully(args("value put phone -1 --user ann --ttl 3650d"));
    watch.wait_for_line("written phone");
    let taken = run(args("value put phone 2 --user ann --if-version 0"));
    assert!(text(&taken.stderr).contains("not as the write expects"), "{}", text(&taken.stderr));
    assert_eq!(run(args("value get phone --user ann")).stdout, b"-1");
    assert_eq!(run(args("value get phone")).status.code(), Some(1));
    let listed = parse_json(&run_successfully(args("value list ph --user ann --output json")));
    assert_eq!(listed[0]["bytes"], 2);
    assert_eq!(run(args("value delete --all")).status.code(), Some(2));
    run_successfully(args("user erase ann --yes"));
    watch.wait_for_line("deleted phone");
}

#[test]
fn the_redis_protocol_is_not_served_in_plain_text_beyond_loopback() {
    let data = tempfile::tempdir().unwrap();
    let refused =
        run(["store", "--data", data.path().to_str().unwrap(), "--listen-resp", "0.0.0.0:0"]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(text(&refused.stderr).contains("tls_resp_cert"), "{}", text(&refused.stderr));
}

#[test]
fn a_split_and_a_purge_say_that_they_cannot_be_undone() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start_with(data.path(), &[]);
    let gateway = dev.address("gateway-tcp");
    run_successfully(format!("device --as alice --gateway {gateway} send bob hi").split(' '));
    for line in ["mailbox purge bob --reason test", "shard split --to 2 --dry-run"] {
        let output = run(format!("{line} --store {}", dev.address("store-grpc")).split(' '));
        let errors = text(&output.stderr);
        assert!(output.status.success() && errors.contains("cannot be undone"), "{line}: {errors}");
    }
}
