//! Kinds of content.

use switchboard_accounts::run_conversation;
use switchboard_core::{
    CustomContent, MessageDetails,
    messenger::{MessageBody, MessageKey, MessageState, MessengerEvent},
    runtime::ContentCall,
};

use crate::{DAY_MS, last_state, marks, quick_friends};

fn key(user: &str, message_id: [u8; 16]) -> MessageKey {
    MessageKey { from_user: user.into(), message_id }
}

/// An amendment in the documented format, as a faulty client could write it.
pub(crate) fn amendment(kind: u8, author: &str, id: [u8; 16], text: &str) -> Vec<u8> {
    let fields = [
        &[8, kind, 18, 5][..],
        b"alice",
        &[26, author.len() as u8],
        author.as_bytes(),
        &[34, 16],
        &id,
    ]
    .concat();
    let details = [&[0, 18, fields.len() as u8][..], &fields].concat();
    let mark = 0xff53_4244_9c41_e7b2_5d08_a36f_71c4_2e9b_u128.to_be_bytes();
    [&mark[..], &(details.len() as u32).to_le_bytes(), &details, text.as_bytes()].concat()
}

#[test]
fn random_conversations_end_the_same_on_all_devices() {
    let seeds = std::env::var("CONVERSATION_SEEDS").map_or(1, |it| it.parse().unwrap());
    for seed in 0..seeds {
        run_conversation(seed).unwrap_or_else(|report| panic!("seed {seed}: {report}"));
    }
}

#[test]
fn only_the_author_edits_or_deletes() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let carol = world.install("carol", None);
    let id = world.send(bob, "alice", "mine");
    for kind in 1..=4 {
        let body = MessageBody::Data(amendment(kind, "bob", id, "forged"));
        body.check_for_sending().expect_err("only a faulty client sends it");
        world.send_body(alice, "bob", body.clone());
        world.send_body(carol, "bob", body);
    }
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "mine"]);
    assert!(world.events(bob).contains(&MessengerEvent::Forged { from_user: "alice".into() }));

    let id = world.send(alice, "bob", "hers");
    world.send_bytes("alice", "bob", &amendment(2, "alice", id, "by the server"));
    assert_eq!(world.texts(bob, "alice")[3], "hers");
    world.send_body(alice, "bob", MessageBody::Data(amendment(2, "alice", id, "(edited) by her")));
    world.send_body(alice, "bob", MessageBody::Data(amendment(99, "alice", id, "a later kind")));
    assert_eq!(world.texts(bob, "alice")[3..], ["by her", "by the server", "a later kind"]);
}

#[test]
fn a_text_that_is_deleted_before_it_leaves_or_arrives_is_never_shown() {
    for is_sender_offline in [true, false] {
        let (mut world, alice, bob) = quick_friends(1, 100);
        let offline = if is_sender_offline { alice } else { bob };
        world.disconnect(offline);
        let id = world.send(alice, "bob", "a regret");
        world.change(alice, ContentCall::DeleteForEveryone(id));
        world.connect(offline);
        assert_eq!(world.texts(bob, "alice")[2..], ["This message was deleted."]);
        assert_ne!(last_state(&world, bob, "alice"), MessageState::Unread);
        assert!(!format!("{:?}", world.events(bob)).contains("a regret"));
    }
}

#[test]
fn a_message_disappears_from_every_place() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let laptop = world.link(alice);
    let tablet = world.link(bob);
    world.change(bob, ContentCall::SetTimer("alice".into(), 60));
    world.disconnect(tablet);
    world.send(tablet, "alice", "a rumour that is sent late");
    let id = world.send(alice, "bob", "a rumour");
    world.change(laptop, ContentCall::Edit(id, "another rumour".into()));
    world.change(bob, ContentCall::SetTimer("alice".into(), 0));
    let reply = MessageBody::with_details("noted", &MessageDetails::reply(&key("alice", id)));
    world.send_body(bob, "alice", reply.unwrap());
    world.connect(tablet);
    world.read(bob, "alice");
    world.read(alice, "bob");
    assert!(world.stores(bob, "rumour") && world.stores(tablet, "rumour"));
    world.disconnect(tablet);
    world.wait(DAY_MS);
    world.restart(tablet);
    assert!(!world.stores(tablet, "rumour"), "also without a connection");
    for device in [alice, bob, laptop, tablet, world.link(bob)] {
        assert!(!world.stores(device, "rumour") && world.stores(device, "noted"), "{device}");
    }
}

#[test]
fn the_timer_outlives_a_deleted_conversation_and_a_reinstallation() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    world.change(alice, ContentCall::SetTimer("bob".into(), 60));
    world.change(alice, ContentCall::DeleteConversation("bob".into()));
    let laptop = world.link(alice);
    assert_eq!(
        (world.texts(laptop, "bob").len(), world.settings(laptop, "bob").timer_seconds),
        (0, 60)
    );
    world.lose(bob);
    let bob = world.reset("bob", None);
    world.confirm(alice, "bob");
    assert_eq!(world.settings(bob, "alice").timer_seconds, 60);
}

#[test]
fn the_application_chooses_what_is_unread_and_what_is_stored() {
    let (mut world, alice, bob) = quick_friends(1, 100);
    let custom = |kind: &str, is_transient| {
        let mut content = CustomContent::new(kind, [1]);
        content.is_never_unread = true;
        content.is_transient = is_transient;
        ContentCall::SendCustom { to_user: "bob".into(), content, fallback: String::new() }
    };
    world.change(alice, custom("call.offer", true));
    world.disconnect(bob);
    world.change(alice, custom("call.late", true));
    world.change(alice, custom("vote", false));
    world.wait(DAY_MS);
    world.connect(bob);
    let transient = world.events(bob).iter().filter_map(|event| match event {
        MessengerEvent::Transient(message) => message.body.custom().map(|it| it.kind),
        _ => None,
    });
    assert_eq!(transient.collect::<Vec<_>>(), ["call.offer"]);
    assert!(!world.stores(alice, "call.") && !world.stores(bob, "call."));
    assert_eq!(world.texts(bob, "alice"), ["hello", "hi", "(vote)"]);
    assert_eq!(
        (last_state(&world, bob, "alice"), marks(&world, bob, "alice")),
        (MessageState::ReadReported, vec![])
    );
}
