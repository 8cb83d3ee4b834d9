//! The search for the mailboxes with the most messages.

use switchboard_engine::{Rules, internal::ShardOptions};

use super::support::{LogDriver, TestReplica, claim, device, enqueue};

#[test]
fn the_deepest_mailboxes_are_found_wherever_their_users_are_stored() {
    let replica = TestReplica::new(5, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    assert_eq!(replica.shard.deepest_mailboxes(3), []);

    // A short name, a long name and a second device are each stored in another way.
    let long_name = "a name that does not fit into a slot";
    driver.propose_one(&[&replica], claim(&device("carol", 2), 1));
    let crowd: Vec<_> = (0..1_500).map(|n| format!("user-{n}")).collect();
    let depths = crowd.iter().zip(0..).map(|(user, n)| (user.as_str(), 1, 1 + n % 3));
    let depths = depths.chain([("bob", 1, 5), (long_name, 1, 9), ("carol", 2, 7)]);
    let recipients = depths.flat_map(|(user, number, depth)| vec![(user, number); depth]);
    let commands: Vec<_> =
        recipients.zip(0..).map(|((user, number), id)| enqueue(user, number, id, "hi")).collect();
    for batch in commands.chunks(500) {
        driver.propose(&[&replica], batch);
    }

    let deepest = replica.shard.deepest_mailboxes(4);
    let sizes: Vec<_> = deepest.iter().map(|(_, stat)| (stat.messages, stat.bytes)).collect();
    assert_eq!(sizes, [(9, 18), (7, 14), (5, 10), (3, 6)]);
    let devices: Vec<_> = deepest.into_iter().take(3).map(|(device, _)| device).collect();
    assert_eq!(devices, [device(long_name, 1), device("carol", 2), device("bob", 1)]);
    assert_eq!(replica.shard.deepest_mailboxes(0), []);
    assert_eq!(replica.shard.deepest_mailboxes(9_999).len(), crowd.len() + 3);
}
