//! The budgets here are so small that none regains a unit within a test.

use std::time::Instant;

use switchboard_api::device::v1::error::Code::RateLimited;
use switchboard_api::v1::Report;
use switchboard_harness::wait_until;

use super::frame_device::{count_until, message, new_id};
use super::system::{SystemSettings, TestSystem};

fn start_with_gateway(gateway: &str) -> TestSystem {
    TestSystem::start(SystemSettings { gateway, ..<_>::default() })
}

#[test]
fn the_rate_of_a_device_outlives_its_connection() {
    let system = start_with_gateway("sends_per_second = 1\nsends_burst = 10");
    let started = Instant::now();
    let mut accepted = 0;
    for _ in 0..6 {
        let mut mallory = system.log_in("mallory");
        accepted += (0..10).take_while(|_| mallory.greet("bob").is_ok()).count() as u64;
    }
    assert!((10..=11 + started.elapsed().as_secs()).contains(&accepted), "{accepted}");
}

#[test]
fn a_budget_outlives_connections_and_gateways_until_the_back_end_raises_it() {
    let mut system = start_with_gateway("budgets.messages = 4");
    let mut bot = system.log_in("bot");
    assert_eq!(count_until(RateLimited, |_| bot.greet("bob")), 4);
    for device in [1, 2] {
        assert_eq!(system.log_in_device("bot", device).greet("bob"), Err(RateLimited));
    }
    system.wait_until_charged("bot", "messages", 76);
    system.gateways[0].kill().unwrap();
    system.add_gateway();
    let mut bot = system.log_in("bot");
    let refused = message("bob", "hello");
    assert_eq!(bot.send(&refused), Err(RateLimited));
    assert_eq!(system.count_waiting("bob"), 4, "a refused message is not stored");
    system.log_in("alice").greet("bob").unwrap();

    system.call("POST /v1/users/bot/access", r#"{"budget_factor": 3}"#);
    assert!(!bot.send(&refused).unwrap().duplicate);
    assert_eq!(1 + count_until(RateLimited, |_| bot.greet("bob")), 12);
}

#[test]
fn setting_the_same_factor_again_refills_the_budgets_of_a_connected_user() {
    let system = start_with_gateway("budgets.messages = 4");
    let mut bot = system.log_in("bot");
    let refused = message("bob", "hello");
    assert!((0..4).all(|_| bot.greet("bob").is_ok()));
    assert_eq!(bot.send(&refused), Err(RateLimited));
    system.wait_until_charged("bot", "messages", 76);
    system.call("POST /v1/users/bot/access", r#"{"budget_factor": 1}"#);
    wait_until("the message is accepted", || bot.send(&refused).is_ok());
}

#[test]
fn messages_to_invented_users_end_with_the_budget_for_new_recipients() {
    let system = start_with_gateway("budgets.new_recipients = 5");
    let mut mallory = system.log_in("mallory");
    assert_eq!(count_until(RateLimited, |n| mallory.greet(&format!("invented-{n}"))), 5);
    assert_eq!(system.count_waiting("invented-5"), 0);
    mallory.greet("invented-0").unwrap();
}

#[test]
fn bytes_receipts_keys_list_changes_and_reports_each_have_a_budget() {
    let system = start_with_gateway(
        "[budgets]\nmessage_bytes = 3000\nread_receipts = 12\nkey_claims = 5\nkey_bytes = 8192\n\
         account_changes = 6\nreports = 2",
    );
    let mut mallory = system.log_in("mallory");
    assert_eq!(count_until(RateLimited, |_| mallory.send(&message("bob", vec![0; 1_000]))), 3);
    assert_eq!(
        count_until(RateLimited, |_| mallory.mark_read("bob", &[(); 3].map(|()| new_id()))),
        4
    );
    assert_eq!(count_until(RateLimited, |_| mallory.claim_key("bob")), 5);
    assert_eq!(count_until(RateLimited, |_| mallory.publish_keys()), 2);
    assert_eq!(count_until(RateLimited, |n| mallory.block(&format!("user-{n}"))), 6);
    let report = || Report { id: new_id(), reported_user: "bob".into(), ..Report::default() };
    assert_eq!(count_until(RateLimited, |_| mallory.report(&report())), 2);
    let metrics = system.gateways[0].metrics();
    assert!(metrics.contains(r#"switchboard_gateway_limited_total{limit="reports"} 1"#));
}

#[test]
fn friends_lose_nothing_while_accounts_use_every_frame() {
    let budgets = "message_bytes=500000,read_receipts=600,key_bytes=200000";
    let system = start_with_gateway(&format!("budgets = {{ {budgets} }}"));
    let report = system.operate(&format!(
        "bench abuse --accounts 2 --victims 2 --rate 10 --calm 1 --seconds 3 --budget {budgets} \
         --gateway {}",
        system.gateway_address()
    ));
    let friends = &report["friends"];
    assert_eq!((&friends["lost"], &friends["refused"]), (&0.into(), &serde_json::json!({})));
    assert!(friends["loud"]["messages"].as_u64() > Some(0), "{report}");
    assert_eq!(report["activities"].as_object().unwrap().len(), 16);
}
