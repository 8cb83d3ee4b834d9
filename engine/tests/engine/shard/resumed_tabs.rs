//! Ended tabs, and the claims that resume them.

use switchboard_engine::{
    Rules,
    internal::{
        CancelClaim, Command, Erase, PublishKeys, Purge, RaiseFormat, Reply, Revoke, ShardOptions,
        Sweep, TabRefusal, Unregister,
        limits::{DEVICES_MAX, ENDED_TAB_LIFE_MS, EXPIRY_SLOT_MS, USER_BUCKETS},
    },
};

use super::{
    marks::{TestShard, marked},
    restoring::{export_shard, restoration},
    support::{TestReplica, ack, claim, claim_tab, device, enqueue, release, resume_tab},
};

const TAB: u16 = 40_000;
const NOT_RESUMABLE: Reply = Reply::TabRefused(TabRefusal::NotResumable);

fn open_and_end(shard: &mut TestShard, number: u16) {
    let tab = device("bob", number);
    let epoch = shard.claim(claim_tab(&tab, 1, 0)).epoch;
    shard.propose(release(&tab, epoch));
}

fn with_ended_tab() -> TestShard {
    let mut shard = TestShard::in_format_11();
    open_and_end(&mut shard, TAB);
    shard
}

fn resume(number: u16, connection_id: u64) -> Command {
    resume_tab(&device("bob", number), connection_id, 0)
}

fn tick_after(shard: &mut TestShard, delay_ms: u64) {
    shard.driver.now_ms += delay_ms;
    shard.propose(Command::Tick);
}

#[test]
fn an_ended_tab_is_hidden_and_collects_messages_for_exactly_a_minute() {
    let mut shard = with_ended_tab();
    let Reply::Enqueued(sent) = shard.propose(enqueue("bob", 0, 1, "missed")) else { panic!() };
    assert_eq!((sent.stored.len(), sent.sessions.len()), (1, 0));
    assert_eq!(shard.replica.shard.locate(b"bob").devices[..], [1]);
    shard.propose(ack(&device("bob", 1), 0, u64::MAX));

    tick_after(&mut shard, ENDED_TAB_LIFE_MS - 1);
    let resumed = shard.claim(resume(TAB, 2));
    assert_eq!((resumed.backlog, resumed.replaced), (1, None));
    shard.propose(release(&device("bob", TAB), resumed.epoch));
    tick_after(&mut shard, ENDED_TAB_LIFE_MS);
    assert_eq!(shard.propose(resume(TAB, 3)), NOT_RESUMABLE);
}

#[test]
fn ticks_are_due_until_an_ended_tab_is_gone_also_after_a_restart() {
    let mut shard = with_ended_tab();
    let expiry_ms = shard.driver.now_ms + ENDED_TAB_LIFE_MS;
    let sweep = Sweep { gateway_id: 9, up_to_incarnation: 1, cursor: 0, sessions_max: 1 };
    shard.propose(Command::Sweep(sweep));
    assert_eq!(shard.replica.shard.next_due_ms(), Some(expiry_ms));
    shard.replica.shard.checkpoint().unwrap();
    shard.replica = shard.replica.reopen();
    assert_eq!(shard.replica.shard.next_due_ms(), Some(expiry_ms));

    tick_after(&mut shard, ENDED_TAB_LIFE_MS - 1);
    assert_eq!(shard.replica.shard.stats().users, 1);
    tick_after(&mut shard, USER_BUCKETS as u64 * EXPIRY_SLOT_MS + 1);
    assert_eq!((shard.replica.shard.stats().users, shard.replica.shard.next_due_ms()), (0, None));
}

#[test]
fn whatever_ends_the_login_or_empties_device_1_removes_an_ended_tab() {
    let primary = device("bob", 1);
    for removal in [
        Command::Revoke(Revoke { device: device("bob", 0) }),
        Command::Revoke(Revoke { device: device("bob", TAB) }),
        Command::RevokeRemovedDevice(Revoke { device: primary.clone() }),
        Command::Erase(Erase { user: "bob".into() }),
        Command::Unregister(Unregister { device: primary.clone() }),
        Command::Purge(Purge { device: primary.clone(), reason: "a test".into() }),
        Command::PublishKeys(PublishKeys { device: primary, one_time_keys: 0, keys: "k".into() }),
    ] {
        let mut shard = with_ended_tab();
        shard.propose(enqueue("bob", 0, 1, "secret"));
        shard.propose(removal.clone());
        assert_eq!(shard.replica.fetch(&device("bob", TAB)).messages.len(), 0, "{removal:?}");
        assert_eq!(shard.propose(resume(TAB, 2)), NOT_RESUMABLE, "{removal:?}");
    }
}

#[test]
fn a_tab_that_has_missed_a_copy_cannot_be_resumed() {
    for drop_oldest in [false, true] {
        let mut shard = with_ended_tab();
        let rules = Rules { mailbox_messages_max: 10, drop_oldest, ..Rules::default() };
        shard.propose(Command::SetRules(rules));
        for number in 0..11 {
            shard.propose(enqueue("bob", 0, number, ""));
            shard.propose(ack(&device("bob", 1), 0, u64::MAX));
        }
        assert_eq!(shard.propose(resume(TAB, 2)), NOT_RESUMABLE);
    }
}

#[test]
fn a_tab_cannot_be_resumed_after_a_message_that_only_another_device_had_room_for() {
    let mut shard = TestShard::in_format_11();
    shard.propose(Command::SetRules(Rules { mailbox_messages_max: 10, ..Rules::default() }));
    shard.claim(claim_tab(&device("bob", TAB), 1, 0));
    shard.claim(claim(&device("bob", 2), 2));
    for number in 0..11 {
        shard.propose(enqueue("bob", 1, number, ""));
    }
    assert_eq!(shard.claim(resume(TAB, 3)).backlog, 10, "a refused message is no gap");
    shard.propose(enqueue("bob", 0, 11, ""));
    assert_eq!(shard.propose(resume(TAB, 4)), NOT_RESUMABLE);
}

#[test]
fn at_the_limit_of_devices_the_tab_that_has_ended_first_makes_room() {
    let mut shard = TestShard::in_format_11();
    for number in 2..DEVICES_MAX - 1 {
        shard.claim(claim_tab(&device("bob", number), 1, 0));
    }
    open_and_end(&mut shard, TAB + 1);
    tick_after(&mut shard, 1);
    open_and_end(&mut shard, TAB);
    assert_eq!(shard.claim(claim_tab(&device("bob", 700), 1, 0)).replaced, None);
    assert_eq!(shard.propose(resume(TAB + 1, 2)), NOT_RESUMABLE);
    assert!(shard.claim(resume(TAB, 2)).epoch > 0);
}

#[test]
fn a_cancelled_claim_leaves_the_mailbox_and_its_late_attempt_takes_nothing_over() {
    let mut shard = with_ended_tab();
    shard.propose(enqueue("bob", 0, 1, "waits"));
    shard.claim(resume(TAB, 2));
    shard.propose(Command::CancelClaim(CancelClaim::new(device("bob", TAB), 1, 1, 2)));
    let resumed = shard.claim(resume(TAB, 3));
    assert_eq!(resumed.backlog, 1);
    assert!(matches!(shard.propose(resume(TAB, 2)), Reply::Repeat(_)));
    assert_eq!(shard.claim(marked(resume(TAB, 3))).epoch, resumed.epoch);
}

#[test]
fn in_format_10_a_tab_goes_with_its_session_and_a_revoked_one_stays_revoked() {
    let mut shard = TestShard::new();
    open_and_end(&mut shard, TAB);
    assert_eq!(shard.replica.shard.stats().users, 0);
    shard.claim(claim_tab(&device("bob", TAB), 2, 0));
    assert_eq!(shard.propose(resume(TAB, 3)), NOT_RESUMABLE);
    shard.propose(Command::Revoke(Revoke { device: device("bob", 1) }));
    shard.propose(Command::RaiseFormat(RaiseFormat { to: 11 }));
    assert_eq!(shard.propose(resume(TAB, 4)), NOT_RESUMABLE);
    shard.propose(release(&device("bob", TAB), 0));
    assert_eq!(shard.replica.shard.stats().users, 0);
}

#[test]
fn no_tab_of_a_restored_backup_is_resumed() {
    let mut shard = with_ended_tab();
    shard.claim(claim_tab(&device("bob", TAB + 1), 2, 0));
    let backup = export_shard(&shard.replica.shard);
    shard.replica = TestReplica::new(2, ShardOptions::default());
    shard.replica.shard.restore(&mut &backup[..], &restoration(1)).unwrap();
    shard.driver.continue_after(&shard.replica);
    for number in [TAB, TAB + 1] {
        assert_eq!(shard.propose(resume(number, 3)), NOT_RESUMABLE);
    }
}
