//! The simulation repeats its runs, and finds each planted bug.

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]

mod program;

use std::process::Output;

use program::{PROGRAM, assert_passes, simulate, text};

/// Tries up to 20 seeds. To save time, `arguments` can name a first seed that has found the bug before.
#[track_caller]
fn assert_found(bug: &str, arguments: &str, violation: &str) -> Output {
    let output = simulate(&format!("--seeds=20 --fail-fast {arguments}"), Some(bug));
    let errors = text(&output.stderr);
    assert!(errors.contains(violation), "{bug} is not found: {errors}{}", text(&output.stdout));
    assert_eq!(output.status.code(), Some(1));
    output
}

#[test]
fn a_seed_gives_the_same_run_with_logs_on() {
    assert_passes("--seed=3 --seconds=6 --faults=power-cut,client-link --twice");
}

#[test]
fn a_failure_prints_the_command_that_repeats_it() {
    let arguments = "--seconds=1 --stories=late-login-at-a-new-leader";
    let first = assert_found("release-given-up", arguments, "the user has left");
    let command = text(&first.stdout).lines().find(|line| line.contains(PROGRAM)).unwrap();
    let (_, arguments) = command.split_once(PROGRAM).unwrap();
    assert!(command.trim_start().starts_with("PLANTED_BUG=release-given-up "), "{command}");

    let second = simulate(arguments.trim(), Some("release-given-up"));
    assert!(text(&second.stderr).contains(text(&first.stderr)));
    let summary = text(&second.stdout).lines().next().unwrap();
    assert!(summary.contains("hash") && text(&first.stdout).contains(summary), "{summary}");
}

#[test]
fn an_erasure_that_arrives_twice_is_found() {
    let arguments = "--seconds=5 --faults=clients-link --stories=erasure-arrives-twice";
    assert_found("no-marks", arguments, "one message was acknowledged, but 0 wait");
}

#[test]
fn a_claim_that_is_not_cancelled_is_found() {
    let arguments = "--seconds=5 --faults=clients-link --stories=late-login-at-a-new-leader";
    assert_found("claim-not-cancelled", arguments, "the user has left");
}

#[test]
fn an_old_login_that_throws_out_the_new_is_found() {
    let arguments =
        "--seconds=8 --faults=link-and-hand-over --stories=old-login-throws-out-the-new";
    assert_found("repeated-claim-unmarked", arguments, "has ended as Replaced");
}

#[test]
fn a_late_login_at_a_new_leader_is_found() {
    let arguments = "--seconds=8 --faults=link-and-hand-over --stories=late-login-at-a-new-leader";
    assert_found("repeated-claim-unmarked", arguments, "the user has left");
}

#[test]
fn a_push_that_overtakes_an_unfetched_message_is_found() {
    let arguments = "--seconds=2 --faults=transfer --stories=pushed-messages";
    assert_found("push-skips-messages", arguments, "arrives in the place of");
}

#[test]
fn a_gateway_that_keeps_asking_an_unreachable_leader_is_found() {
    let arguments =
        "--seed=6 --seconds=12 --faults=clients-link --stories=gateway-cannot-reach-the-leader";
    assert_found("unreachable-node-not-avoided", arguments, "`send`");
}

#[test]
fn a_client_that_keeps_to_a_leader_without_a_majority_is_found() {
    let arguments = "--seconds=5 --faults=lone-node --stories=device-keeps-writing";
    assert_found("first-node-only", arguments, "A sound majority accepts sends");
}

#[test]
fn a_client_that_forgets_its_first_cluster_is_found() {
    let arguments = "--seconds=1 --faults=transfer --stories=empty-node-answers-first";
    assert_found("earlier-clusters-forgotten", arguments, "does not find the real cluster");
}

#[test]
fn a_client_that_takes_every_answer_for_service_is_found() {
    let arguments = "--seconds=1 --faults=transfer --stories=tie-with-an-old-node";
    assert_found("every-member-serves", arguments, "does not find the new cluster");
}

#[test]
fn a_node_that_cuts_a_steady_upload_is_found() {
    let arguments = "--seconds=28 --faults=transfer --stories=slow-upload";
    assert_found("progress-ignored", arguments, "a steady client is cut");
}

#[test]
fn a_wake_up_that_is_lost_with_its_chat_process_is_found() {
    let arguments = "--seconds=5 --faults=killed-chat --stories=phone-in-a-tunnel";
    assert_found("wake-up-not-repeated", arguments, "is not woken");
}

#[test]
fn a_cart_that_is_both_bought_and_released_is_found() {
    let arguments = "--seconds=3 --faults=transfer --stories=carts";
    assert_found("delete-gives-notice", arguments, "was settled in time, and gives a notice too");
}

#[test]
fn a_stale_read_is_found() {
    let arguments = "--seed=3 --seconds=8 --faults=lone-node --stories=user-histories";
    assert_found("stale-read", arguments, "Linearizable per user");
}

#[test]
fn trusting_a_wrong_clock_is_found() {
    let arguments = "--seconds=8 --faults=wrong-clock --stories=device-traffic";
    assert_found("own-clock", &format!("--seed=10 {arguments}"), "ms ahead");
    assert_found("apply-by-wall-clock", arguments, "Replicas agree");
}

#[test]
fn an_unknown_story_is_refused_with_the_known_ones() {
    let output = simulate("--stories=fairy-tale", None);
    let errors = text(&output.stderr);
    assert!(errors.contains("fairy-tale") && errors.contains("erasure-arrives-twice"), "{errors}");
    assert_eq!(output.status.code(), Some(2));
}
