//! What users and programs do while the faults happen.
//!
//! A *story* is an async function that makes some calls, and checks what it was promised. It does not
//! know which faults are active. A short story begins many times in a run, each time with a new user.
//! If one of its calls fails during an outage, it is promised nothing, and ends with `?`. A long story
//! begins once, and lasts until the faults have ended. A side story starts and kills clusters of its own.
//! These cost much time, so the seeds take turns with the side stories.

mod back_end;
mod campaign_clients;
mod devices;
mod expiries;
mod full_memory;
mod large_steps;
mod operator;
mod own_gateway;
mod redis;
mod scene;
mod side_cluster;
mod slow_clients;
mod tabs;
mod two_clusters;
mod wake_ups;

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::BoxFuture;
use rand::seq::IndexedRandom as _;
use switchboard_campaign::checks::{Guarantee, RECOVERY_TIMEOUT};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout_at};

use self::scene::Scene;
use crate::world::World;

/// The pause between the beginnings of two short stories.
const STORY_PAUSE_MS: Range<u64> = 0..200;

pub(crate) struct Story {
    pub(crate) name: &'static str,
    length: StoryLength,
    place: StoryPlace,
    tell: fn(Scene) -> BoxFuture<'static, Result<()>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StoryLength {
    Short,
    Long,
    Side,
}

/// The host on which a story runs.
#[derive(Clone, Copy)]
enum StoryPlace {
    /// The app `here` of its scene.
    App,
    Outside,
    Recorder,
}

macro_rules! story {
    ($name:literal, $length:ident, $place:ident, $tell:path) => {
        Story {
            name: $name,
            length: StoryLength::$length,
            place: StoryPlace::$place,
            tell: |scene| Box::pin($tell(scene)),
        }
    };
}

pub(crate) const STORIES: &[Story] = &[
    story!("erasure-arrives-twice", Short, App, back_end::send_after_erasure),
    story!("removal-arrives-twice", Short, App, back_end::send_after_removal),
    story!("purge-arrives-twice", Short, App, back_end::send_after_purge),
    story!("revocation-arrives-twice", Short, App, back_end::log_in_after_revocation),
    story!("rule-arrives-twice", Short, App, back_end::change_sender_rule),
    story!("policy-arrives-twice", Short, App, back_end::change_policy),
    story!("counter", Short, App, back_end::count_and_delete),
    story!("new-program", Short, App, back_end::send_at_start),
    story!("old-login-throws-out-the-new", Short, App, own_gateway::change_gateway),
    story!("late-login-at-a-new-leader", Short, App, own_gateway::visit),
    story!("gateway-cannot-reach-the-leader", Short, App, own_gateway::keep_writing),
    story!("conversation", Short, App, own_gateway::converse),
    story!("pushed-messages", Short, App, own_gateway::receive_pushes),
    story!("watched-friend", Short, App, own_gateway::watch_friend),
    story!("tabs", Short, App, tabs::read_in_several_tabs),
    story!("resumed-tab", Short, App, tabs::resume_a_tab),
    story!("phone-in-a-tunnel", Short, App, wake_ups::leave_app),
    story!("device-loses-its-connection", Short, Outside, wake_ups::leave_gateway),
    story!("operator-reads-the-load", Short, App, operator::read_load),
    story!("device-visits", Short, Outside, devices::visit),
    story!("device-changes-gateway", Short, Outside, devices::change_gateway),
    story!("device-keeps-writing", Short, Outside, devices::keep_writing),
    story!("redis-behind-a-balancer", Short, Outside, redis::write_through_balancer),
    story!("slow-upload", Long, Outside, slow_clients::upload_steadily),
    story!("slow-pipeline-reader", Long, Outside, slow_clients::read_pipelines_steadily),
    story!("large-transactions", Long, Outside, large_steps::replace_catalogue),
    story!("carts", Long, App, expiries::carts::buy_or_release),
    story!("flushed-carts", Long, App, expiries::carts::flush),
    story!("deadlines", Long, App, expiries::deadlines::remind_of_unread),
    story!("device-traffic", Long, Outside, campaign_clients::run_device_traffic),
    story!("user-histories", Long, Recorder, campaign_clients::record_users),
    story!("value-histories", Long, Recorder, campaign_clients::record_values),
    story!("tie-with-an-old-node", Side, Outside, two_clusters::start_at_tie),
    story!("cluster-loses-its-majority", Side, Outside, two_clusters::leave_after_outage),
    story!("elections-beside-another-cluster", Side, Outside, two_clusters::stay_during_elections),
    story!("empty-node-answers-first", Side, Outside, two_clusters::return_from_empty_cluster),
    story!("backlog-fills-the-memory", Side, Outside, full_memory::fill_and_drain),
];

/// Begins short stories until `end`, and returns when all stories are over.
pub(crate) async fn tell_stories(world: &'static World, stories: &[&'static Story], end: Instant) {
    let select = |length| Vec::from_iter(stories.iter().copied().filter(|it| it.length == length));
    let short = select(StoryLength::Short);
    let side = select(StoryLength::Side);
    let side_story = side.get(world.seed as usize % side.len().max(1)).copied();
    let mut begun = Vec::new();
    for story in select(StoryLength::Long).into_iter().chain(side_story) {
        begun.push(begin_story(world, story, begun.len()));
    }
    while Instant::now() < end {
        sleep(Duration::from_millis(rand::random_range(STORY_PAUSE_MS))).await;
        if let Some(story) = short.choose(&mut rand::rng()) {
            begun.push(begin_story(world, story, begun.len()));
        }
    }
    // The long stories wait for up to one such timeout themselves, and then say what is missing.
    let deadline = end + 2 * RECOVERY_TIMEOUT;
    for (scene, task) in begun {
        let has_ended = timeout_at(deadline.into(), task).await.is_ok();
        if !has_ended {
            scene.check(Guarantee::Recovery, false, "the story does not end");
        }
    }
}

fn begin_story(
    world: &'static World,
    story: &'static Story,
    number: usize,
) -> (Scene, JoinHandle<()>) {
    let scene = Scene::new(world, format!("{}-{number}", story.name).leak());
    let runtime = match story.place {
        StoryPlace::App => &scene.here.runtime,
        StoryPlace::Outside => &world.outside,
        StoryPlace::Recorder => &world.recorder,
    };
    let task = runtime.spawn(async move {
        tracing::debug!("{} begins", scene.user);
        match ((story.tell)(scene).await, story.length) {
            (Ok(()), _) => {}
            (Err(error), StoryLength::Short) => {
                tracing::info!("{} gives up: {error:#}", scene.user)
            }
            (Err(error), StoryLength::Long | StoryLength::Side) => {
                scene.check(Guarantee::Recovery, false, error)
            }
        }
    });
    (scene, task)
}
