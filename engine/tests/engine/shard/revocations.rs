//! Revoked login tokens, and erased users.

use switchboard_engine::{
    ALL_DEVICES, CommandStatus, DeviceId, EraseReply, MessageKind, Rules,
    internal::{
        ClaimReply, Command, CorrectDate, Erase, HandOverCommand, RaiseFormat, Reply, Revoke,
        RevokeReply, ShardOptions, ShardRange,
        limits::{REVOCATION_LIFE_MS, REVOCATIONS_MAX},
    },
};

use super::support::{
    LogDriver, START_MS, TestReplica, claim, claim_reply, claim_tab, claim_with_token, device,
    enqueue, enqueue_reply, release, status_of, with_user_token,
};

fn guest(number: usize, device_number: u16) -> DeviceId {
    device(&format!("guest-{number}"), device_number)
}

struct TestShard {
    replica: TestReplica,
    driver: LogDriver,
}

impl TestShard {
    fn new(seed: u64) -> Self {
        let replica = TestReplica::new(seed, ShardOptions::default());
        let driver = LogDriver::initialize(&[&replica], Rules::default());
        Self { replica, driver }
    }

    fn propose(&mut self, command: Command) -> Reply {
        self.driver.propose_one(&[&self.replica], command)
    }

    fn log_in(&mut self, number: u16, token_issued_at_ms: u64) -> ClaimReply {
        claim_reply(self.propose(claim_with_token(&device("bob", number), 1, token_issued_at_ms)))
    }

    fn revoke(&mut self, number: u16) -> RevokeReply {
        let reply = self.propose(Command::Revoke(Revoke { device: device("bob", number) }));
        let Reply::Revoked(reply) = reply else { panic!("{reply:?}") };
        reply
    }

    fn erase(&mut self) -> EraseReply {
        let Reply::Erased(reply) = self.propose(Command::Erase(Erase { user: "bob".into() }))
        else {
            panic!("not a reply to an erasure")
        };
        reply
    }

    fn raise_to_format_9(&mut self) {
        self.propose(Command::RaiseFormat(RaiseFormat { to: 9 }));
    }

    fn raise_to_format_10(&mut self) {
        self.propose(Command::RaiseFormat(RaiseFormat { to: 10 }));
    }

    fn raise_to_format_11(&mut self) {
        self.propose(Command::RaiseFormat(RaiseFormat { to: 11 }));
    }

    /// Bob removes a device a second later. Returns that time.
    fn remove(&mut self, number: u16) -> u64 {
        self.driver.now_ms += 1_000;
        self.propose(Command::RevokeRemovedDevice(Revoke { device: device("bob", number) }));
        self.driver.now_ms
    }

    /// Whether a token that names no device is refused for this device.
    fn is_user_token_revoked(&mut self, number: u16, token_issued_at_ms: u64) -> bool {
        let claim = claim_with_token(&device("bob", number), 1, token_issued_at_ms);
        let reply = claim_reply(self.propose(with_user_token(claim)));
        self.propose(release(&device("bob", number), 0));
        reply.status == CommandStatus::Fenced
    }

    /// Revokes the guests with even numbers, and erases the others.
    fn lock_out_guests(&mut self, count: usize) {
        let lock_out = |number: usize| {
            let device = guest(number, ALL_DEVICES);
            if number.is_multiple_of(2) {
                Command::Revoke(Revoke { device })
            } else {
                Command::Erase(Erase { user: device.user })
            }
        };
        for commands in Vec::from_iter((0..count).map(lock_out)).chunks(2_000) {
            let replies = self.driver.propose(&[&self.replica], commands);
            assert!(replies.iter().all(|reply| status_of(reply) == Some(CommandStatus::Ok)));
        }
    }

    fn log_guest_in(&mut self, number: usize) -> CommandStatus {
        claim_reply(self.propose(claim_with_token(&guest(number, 1), 1, START_MS))).status
    }

    /// Lets so much time pass that all revocations leave the table.
    fn wait_a_month(&mut self) {
        self.driver.now_ms += REVOCATION_LIFE_MS;
        self.propose(Command::Tick);
        assert_eq!(self.replica.shard.revocation_count(), 0);
    }

    fn is_revoked(&mut self, number: u16, token_issued_at_ms: u64) -> bool {
        let reply = self.log_in(number, token_issued_at_ms);
        self.propose(release(&device("bob", number), 0));
        reply.status == CommandStatus::Fenced
    }

    /// True if the name is anywhere in the state.
    fn knows_bob(&self) -> bool {
        let mut export = Vec::new();
        self.replica.shard.export(&mut export).expect("export");
        export.windows(4).any(|bytes| bytes == b"\x03bob")
    }

    /// The epochs of the revoked sessions that have not been released yet.
    fn revoked_epochs(&self) -> Vec<u64> {
        let revoked = self.replica.shard.revoked_sessions(0);
        revoked.sessions.iter().map(|session| session.epoch).collect()
    }

    /// Exports the shard, and continues with a new replica that has imported the export.
    fn move_to_new_replica(self, seed: u64) -> Self {
        let mut export = Vec::new();
        self.replica.shard.export(&mut export).expect("export");
        let replica = TestReplica::new(seed, ShardOptions::default());
        replica.shard.import(&mut &export[..]).expect("import");
        assert_eq!(replica.shard.state_hash(), self.replica.shard.state_hash());
        let mut driver = LogDriver::new();
        driver.now_ms = self.driver.now_ms;
        driver.continue_after(&replica);
        Self { replica, driver }
    }

    /// Takes a checkpoint and restarts the replica.
    fn restart(self) -> Self {
        let hash = self.replica.shard.state_hash();
        self.replica.shard.checkpoint().expect("checkpoint");
        let replica = self.replica.reopen();
        assert_eq!(replica.shard.state_hash(), hash);
        Self { replica, ..self }
    }
}

#[test]
fn before_format_9_a_revoked_token_is_refused_until_it_has_expired() {
    let mut shard = TestShard::new(1);
    let first = shard.log_in(1, START_MS);
    shard.driver.now_ms += 1_000;
    let revoked = shard.revoke(ALL_DEVICES);
    assert_eq!((revoked.status, revoked.revoked_at_ms), (CommandStatus::Ok, START_MS + 1_000));
    assert_eq!(revoked.sessions[0].epoch, first.epoch);
    let mut shard = shard.restart().move_to_new_replica(2);
    for number in [1, 2] {
        assert_eq!(shard.log_in(number, START_MS + 1_000).status, CommandStatus::Fenced);
    }
    assert_eq!(shard.revoked_epochs(), [first.epoch], "the refused claims changed nothing");
    // A login without a token succeeds, and so does a login with a newer token.
    assert_eq!(claim_reply(shard.propose(claim(&device("bob", 1), 1))).status, CommandStatus::Ok);
    assert_eq!(shard.log_in(2, START_MS + 1_001).status, CommandStatus::Ok);
    assert_eq!(shard.revoked_epochs(), [0; 0]);
    shard.driver.now_ms = START_MS + 1_000 + REVOCATION_LIFE_MS - 1;
    assert_eq!(shard.log_in(1, START_MS).status, CommandStatus::Fenced);
    shard.driver.now_ms += 1;
    assert_eq!(shard.log_in(1, START_MS).status, CommandStatus::Ok);
    assert_eq!(shard.replica.shard.revocation_count(), 0);
}

#[test]
fn a_revocation_of_one_device_leaves_the_others() {
    let mut shard = TestShard::new(1);
    let epochs = [1, 2].map(|number| shard.log_in(number, START_MS).epoch);
    assert_eq!(shard.revoke(2).sessions.len(), 1);
    assert_eq!(shard.revoked_epochs(), [epochs[1]]);
    assert_eq!(shard.log_in(1, START_MS).status, CommandStatus::Ok);
    assert_eq!(shard.log_in(2, START_MS).status, CommandStatus::Fenced);
    shard.propose(release(&device("bob", 2), epochs[1]));
    let found = shard.replica.shard.revoked_sessions(0);
    assert!(found.sessions.is_empty() && found.settled > epochs[1]);
    assert_eq!(shard.replica.shard.revoked_sessions(found.settled), found);
}

#[test]
fn an_erased_user_leaves_nothing_but_connections_that_have_to_end() {
    let mut shard = TestShard::new(1);
    for number in 1..=3 {
        shard.log_in(number, START_MS);
    }
    let sessions = [1, 2].map(|number| shard.log_in(number, START_MS).epoch);
    shard.propose(release(&device("bob", 3), 0));
    let Command::Enqueue(mut receipt) = enqueue("bob", 1, 1, "r") else { unreachable!() };
    receipt.kind = MessageKind::Receipt;
    shard.propose(Command::Enqueue(receipt));
    shard.propose(enqueue("bob", ALL_DEVICES, 2, "to all"));
    let erased = shard.erase();
    assert_eq!((erased.status, erased.devices, erased.messages), (CommandStatus::Ok, 3, 4));
    assert_eq!(erased.sessions.len(), 2);
    assert_eq!(shard.replica.shard.locate(b"bob").devices.as_slice(), [1, 2]);
    assert_eq!(shard.revoked_epochs(), sessions);
    // A device that is still connected accepts messages. They are removed together with the device.
    assert_eq!(
        enqueue_reply(shard.propose(enqueue("bob", 2, 3, "late"))).status,
        CommandStatus::Ok
    );
    let mut shard = shard.restart().move_to_new_replica(2);
    for (number, epoch) in [(1, sessions[0]), (2, sessions[1])] {
        shard.propose(release(&device("bob", number), epoch));
    }
    assert_eq!(shard.replica.shard.locate(b"bob").devices.as_slice(), [1]);
    assert_eq!((shard.replica.shard.stats().users, shard.replica.shard.stats().messages), (0, 0));
    assert_eq!(shard.log_in(2, START_MS).status, CommandStatus::Fenced);
    assert_eq!(shard.erase().devices, 0, "a repeat finds nothing");
}

#[test]
fn a_device_that_logs_in_again_after_the_erasure_stays() {
    let mut shard = TestShard::new(1);
    let old = shard.log_in(2, START_MS).epoch;
    shard.erase();
    let new = shard.log_in(2, START_MS + 1);
    assert_eq!(new.replaced.map(|session| session.epoch), Some(old));
    shard.propose(release(&device("bob", 2), new.epoch));
    assert_eq!(shard.replica.shard.locate(b"bob").devices.as_slice(), [1, 2]);
}

#[test]
fn a_revoked_token_stays_out_however_old_it_is() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_9();
    let all_at_ms = shard.revoke(ALL_DEVICES).revoked_at_ms;
    shard.driver.now_ms += 1_000;
    let second_at_ms = shard.revoke(2).revoked_at_ms;
    let mut shard = shard.restart();
    for seed in 2..5 {
        shard.wait_a_month();
        shard = shard.restart().move_to_new_replica(seed);
        assert!(shard.is_revoked(1, all_at_ms) && shard.is_revoked(2, second_at_ms));
        assert!(!shard.is_revoked(1, all_at_ms + 1), "this token was never revoked");
        assert!(!shard.is_revoked(2, second_at_ms + 1));
    }

    let later_at_ms = shard.revoke(ALL_DEVICES).revoked_at_ms;
    shard.wait_a_month();
    assert!(shard.is_revoked(1, later_at_ms) && shard.is_revoked(2, later_at_ms));
}

#[test]
fn a_later_correction_of_the_date_does_not_move_an_old_revocation() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_9();
    let revoked_at_ms = shard.revoke(1).revoked_at_ms;
    shard.wait_a_month();
    for offset_ms in [-3_600_000, 3_600_000] {
        shard.propose(Command::CorrectDate(CorrectDate { offset_ms }));
        assert!(shard.is_revoked(1, revoked_at_ms) && !shard.is_revoked(1, revoked_at_ms + 1));
    }
}

#[test]
fn an_erased_user_is_forgotten_with_all_revocations() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_9();
    shard.revoke(2);
    shard.wait_a_month();
    assert!(shard.knows_bob());
    shard.revoke(3);
    shard.erase();
    shard.driver.now_ms += 3_600_000 * 24;
    shard.propose(enqueue("bob", ALL_DEVICES, 1, "waits while the erasure leaves the table"));
    shard.driver.now_ms += REVOCATION_LIFE_MS - 3_600_000 * 24;
    shard.propose(Command::Tick);
    shard.wait_a_month();
    assert!(!shard.knows_bob());
}

#[test]
fn a_revocation_from_before_format_9_stays_unless_it_may_be_an_erasure() {
    let is_kept = |prepare: fn(&mut TestShard)| {
        let mut shard = TestShard::new(1);
        prepare(&mut shard);
        shard.raise_to_format_9();
        shard.wait_a_month();
        shard.is_revoked(2, START_MS)
    };
    assert!(is_kept(|shard| _ = shard.revoke(2)));
    assert!(is_kept(|shard| {
        shard.log_in(2, START_MS);
        shard.revoke(ALL_DEVICES);
    }));
    assert!(!is_kept(|shard| {
        shard.log_in(2, START_MS);
        shard.erase();
    }));
}

#[test]
fn format_10_has_no_limit_and_forgets_no_revocation_early() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_9();
    shard.lock_out_guests(REVOCATIONS_MAX);
    assert_eq!(shard.revoke(1).status, CommandStatus::Overloaded);
    assert_eq!(shard.erase().status, CommandStatus::Overloaded);
    shard.raise_to_format_10();
    let count = REVOCATIONS_MAX + 10_000;
    shard.lock_out_guests(count);
    let mut shard = shard.restart().move_to_new_replica(2);
    shard.driver.now_ms += REVOCATION_LIFE_MS - 1;
    for number in (0..count).step_by(999) {
        assert_eq!(shard.log_guest_in(number), CommandStatus::Fenced);
    }
    assert_eq!(shard.replica.shard.revocation_count(), count);
}

#[test]
fn many_revocations_leave_the_table_in_short_entries_and_stay_in_force() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_10();
    shard.lock_out_guests(2_000);
    shard.erase();
    shard.driver.now_ms += REVOCATION_LIFE_MS;
    assert_eq!(shard.replica.shard.next_due_ms(), Some(shard.driver.now_ms));
    for left in (256..=2_001).rev().step_by(256) {
        assert_eq!(shard.replica.shard.revocation_count(), left);
        assert!(shard.replica.shard.has_expiry_backlog(shard.driver.now_ms));
        assert_eq!(shard.log_guest_in(1_000), CommandStatus::Fenced);
        shard = shard.restart();
    }
    shard.propose(Command::Tick);
    assert_eq!(shard.replica.shard.next_due_ms(), None);
    assert!(!shard.knows_bob());
}

#[test]
fn a_revoked_session_is_listed_until_it_ends_whatever_its_age() {
    let mut shard = TestShard::new(1);
    let epochs = [1, 2, 3, 4].map(|number| shard.log_in(number, START_MS).epoch);
    shard.revoke(1);
    shard.raise_to_format_10();
    shard.revoke(2);
    shard.revoke(3);
    shard.wait_a_month();
    let mut shard = shard.restart().move_to_new_replica(2);
    assert_eq!(shard.revoked_epochs(), epochs[..3]);
    shard.propose(release(&device("bob", 1), epochs[0]));
    assert_eq!(shard.log_in(2, shard.driver.now_ms).status, CommandStatus::Ok);
    assert_eq!(shard.revoked_epochs(), [epochs[2]]);
    shard.erase();
    shard.wait_a_month();
    assert_eq!(shard.revoked_epochs().len(), 3);
    for number in 2..=4 {
        shard.propose(release(&device("bob", number), 0));
    }
    assert_eq!(shard.revoked_epochs(), [0; 0]);
    assert!(!shard.knows_bob());
}

#[test]
fn a_split_trims_revocations_in_pieces_that_a_restart_does_not_change() {
    const GUESTS: usize = 3_000;
    let steady = TestReplica::new(1, ShardOptions::default());
    let mut restarted = TestReplica::new(2, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&steady, &restarted], Rules::default());
    let mut commands = vec![Command::RaiseFormat(RaiseFormat { to: 10 })];
    for device in (0..GUESTS).map(|number| guest(number, 1)) {
        commands.extend([claim(&device, 1), Command::RevokeRemovedDevice(Revoke { device })]);
    }
    commands.push(Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)));
    for entry in commands.chunks(500) {
        driver.propose(&[&steady, &restarted], entry);
    }
    let id = steady.shard.hand_over().unwrap().id;
    driver.propose_one(&[&steady, &restarted], Command::HandOver(HandOverCommand::Seal(id)));
    while steady.shard.hand_over().is_some() {
        let count_before = steady.shard.revocation_count();
        let trim = Command::HandOver(HandOverCommand::TrimPiece(id, 500));
        driver.propose_one(&[&steady, &restarted], trim);
        assert!(count_before - steady.shard.revocation_count() <= 500);
        restarted.shard.checkpoint().unwrap();
        restarted = restarted.reopen();
        assert_eq!(restarted.shard.state_hash(), steady.shard.state_hash());
    }
    let own = (0..GUESTS).filter(|it| steady.shard.range().contains(&guest(*it, 1).user)).count();
    for shard in [&steady.shard, &restarted.shard] {
        assert_eq!(shard.revocation_count(), own);
        assert_eq!(shard.removal_count(), own);
        assert_eq!(shard.revoked_sessions(0).sessions.len(), own);
    }
}

#[test]
fn from_format_10_on_only_the_removals_of_users_count_against_them() {
    let count_removals = |it: &TestShard| {
        [it.replica.shard.removal_count(), it.replica.shard.removal_count_of(b"bob")]
    };
    let mut shard = TestShard::new(1);
    shard.lock_out_guests(10);
    shard.revoke(2);
    assert_eq!(count_removals(&shard), [11, 1]);
    shard.raise_to_format_10();
    for device in [device("bob", 3), device("bob", 4), device("ann", 2)] {
        shard.propose(Command::RevokeRemovedDevice(Revoke { device }));
    }
    let mut shard = shard.restart();
    assert_eq!(count_removals(&shard), [3, 2]);
    shard.revoke(3);
    assert_eq!(count_removals(&shard), [2, 1], "the operator's revocation replaces the removal");
    shard.wait_a_month();
    assert_eq!(count_removals(&shard), [0, 0]);
    assert!(shard.is_revoked(4, START_MS));
}

#[test]
fn the_user_token_of_a_revoked_device_is_refused_under_every_number() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_11();
    let epochs = [1, 2].map(|number| shard.log_in(number, START_MS).epoch);
    let revoked_at_ms = shard.revoke(2).revoked_at_ms;
    assert_eq!(shard.revoked_epochs(), [epochs[1]], "the other connection stays");
    for seed in 2..5 {
        for number in 1..=3 {
            assert!(shard.is_user_token_revoked(number, revoked_at_ms));
            assert!(!shard.is_user_token_revoked(number, revoked_at_ms + 1));
        }
        let tab = with_user_token(claim_tab(&device("bob", 700), 1, revoked_at_ms));
        assert_eq!(claim_reply(shard.propose(tab)).status, CommandStatus::Fenced);
        assert!(!shard.is_revoked(1, revoked_at_ms), "this token names its device");
        let ann = with_user_token(claim_with_token(&device("ann", 1), 1, revoked_at_ms));
        assert_eq!(claim_reply(shard.propose(ann)).status, CommandStatus::Ok);
        shard.wait_a_month();
        shard = shard.restart().move_to_new_replica(seed);
    }
}

#[test]
fn a_removal_by_the_user_revokes_no_token_of_another_device() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_11();
    shard.remove(2);
    for _ in 0..2 {
        assert!(shard.is_user_token_revoked(2, START_MS));
        assert!(!shard.is_user_token_revoked(1, START_MS));
        shard.wait_a_month();
    }
}

#[test]
fn a_later_removal_of_a_revoked_device_neither_lifts_nor_extends_the_revocation() {
    for is_revocation_old in [false, true] {
        let mut shard = TestShard::new(1);
        shard.raise_to_format_11();
        let revoked_at_ms = shard.revoke(2).revoked_at_ms;
        if is_revocation_old {
            shard.wait_a_month();
        }
        shard.remove(2);
        let removed_at_ms = shard.remove(2);
        assert_eq!(shard.replica.shard.removal_count(), 1);
        for seed in 2..4 {
            shard = shard.restart().move_to_new_replica(seed);
            assert!(shard.is_user_token_revoked(1, revoked_at_ms));
            assert!(!shard.is_user_token_revoked(1, revoked_at_ms + 1));
            assert!(shard.is_user_token_revoked(2, removed_at_ms));
            shard.wait_a_month();
        }
        shard.erase();
        shard.wait_a_month();
        assert!(!shard.knows_bob());
    }
}

#[test]
fn a_recent_revocation_of_format_10_covers_user_tokens_after_the_upgrade() {
    let mut shard = TestShard::new(1);
    shard.raise_to_format_10();
    shard.revoke(2);
    shard.revoke(3);
    shard.remove(3);
    assert_eq!(shard.replica.shard.revocation_count(), 2, "format 10 has one for each device");
    shard.raise_to_format_11();
    assert!(shard.is_user_token_revoked(1, START_MS));
    shard.wait_a_month();
    assert!(shard.is_user_token_revoked(1, START_MS));
}
