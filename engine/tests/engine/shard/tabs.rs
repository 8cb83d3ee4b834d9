//! What the model of a shard does not know about tabs: keys, push tokens, marks and newer formats.

use switchboard_engine::{
    CommandStatus,
    internal::{Claim, ClaimWithToken, Command, PublishKeys, Reply, TabRefusal},
};

use super::{
    marks::{TestShard, marked},
    support::{claim, claim_tab, device, enqueue, release},
};

const TAB: u16 = 40_000;

fn open_tab(number: u16, connection_id: u64) -> Command {
    claim_tab(&device("bob", number), connection_id, 0)
}

fn publish_keys(number: u16) -> Command {
    let device = device("bob", number);
    Command::PublishKeys(PublishKeys { device, one_time_keys: 0, keys: "keys".into() })
}

fn devices_of_bob(shard: &TestShard) -> Vec<u16> {
    shard.replica.shard.locate(b"bob").devices.to_vec()
}

#[test]
fn publishing_keys_ends_the_tabs_and_keeps_new_ones_out() {
    let mut shard = TestShard::new();
    let epoch = shard.claim(open_tab(TAB, 1)).epoch;
    assert_eq!(shard.propose(publish_keys(TAB)), Reply::Done(CommandStatus::Invalid));
    let published = shard.propose(marked(publish_keys(1)));
    let (reply, ended) = published.split_ended_tabs();
    assert_eq!(*reply, Reply::Done(CommandStatus::Ok));
    assert_eq!(Vec::from_iter(ended.iter().map(|session| session.epoch)), [epoch]);
    assert_eq!(devices_of_bob(&shard), [1]);
    assert_eq!(shard.propose(open_tab(TAB, 2)), Reply::TabRefused(TabRefusal::UserHasKeys));
}

#[test]
fn a_tab_stores_the_push_token_of_device_1_and_does_not_count_as_its_login() {
    let mut shard = TestShard::new();
    let tab = device("bob", TAB);
    let with_token =
        Claim { push_token: "token".into(), ..claim(&tab, 1).claim().unwrap().clone() };
    let login = ClaimWithToken { claim: with_token, token_issued_at_ms: 0 };
    let epoch = shard.claim(Command::ClaimShared(login)).epoch;
    shard.propose(enqueue("bob", 0, 1, "waits"));
    assert_eq!(shard.claim(claim(&device("bob", 2), 2)).backlog, 1, "the first device inherits");
    shard.propose(release(&tab, epoch));
    assert_eq!(shard.replica.shard.push_token(&device("bob", 1)), Some("token".into()));
    assert_eq!(shard.replica.shard.last_seen_ms(&device("bob", 1)), 0);
}

#[test]
fn a_late_attempt_of_a_refused_claim_opens_no_tab() {
    let mut shard = TestShard::new();
    let epoch = shard.claim(open_tab(TAB, 1)).epoch;
    let taken = Reply::TabRefused(TabRefusal::NumberTaken);
    assert_eq!(shard.propose(marked(open_tab(TAB, 2))), taken);
    shard.propose(release(&device("bob", TAB), epoch));
    assert_eq!(shard.propose(open_tab(TAB, 2)).for_caller(), taken);
    assert_eq!(devices_of_bob(&shard), [1]);
}

#[test]
fn device_1_cannot_be_a_tab() {
    assert_eq!(open_tab(1, 1).check(), Err(CommandStatus::Invalid));
}
