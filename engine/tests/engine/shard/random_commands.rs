//! Random commands on two replicas that take checkpoints at different times, compared with a model.
//! A failure prints the seed that reproduces it.

use switchboard_engine::{
    Rules,
    internal::{
        Command, Erase, FORMAT_NEWEST, FormatFeature, Position, Purge, RaiseFormat, Revoke,
        ShardOptions,
        fs::sim::Random,
        limits::{DAY_MS, ENDED_TAB_LIFE_MS, TTL_MS_MAX},
    },
};

use super::{
    shard_model::{ShardModel, check_reply, check_totals, check_users},
    support::{
        LogDriver, TestReplica, ack, claim, claim_tab, claim_with_token, device, enqueue, release,
        resume_tab, with_deadline, with_user_token,
    },
};

const USERS: [&str; 4] = ["ann", "bob", "carol", "dave"];
const STEPS: usize = 400;
const SEEDS: u64 = 12;

#[test]
fn two_replicas_and_a_model_agree_at_every_step() {
    for seed in crate::sample_cases(1..=SEEDS) {
        let run = std::panic::catch_unwind(|| run_with_seed(seed));
        assert!(run.is_ok(), "failed with seed {seed}: run_with_seed({seed}) repeats it");
    }
}

fn run_with_seed(seed: u64) {
    let mut random = Random::new(seed);
    let options = ShardOptions { purge_after_checkpoint: true };
    let mut one = TestReplica::new(seed, options);
    let mut two = TestReplica::new(seed + 1_000, options);
    // Message ids are remembered for the whole run.
    let rules = Rules { dedup_horizon_ms: 365 * TTL_MS_MAX, ..Rules::default() };
    let mut driver = LogDriver::initialize(&[&one, &two], rules);
    let mut model = ShardModel::new(rules, driver.now_ms);
    let mut next_message = 0;
    let upgrade_step = random.below(STEPS as u64 * 3 / 2) as usize;
    for step in 0..STEPS {
        let command = if step == upgrade_step {
            Command::RaiseFormat(RaiseFormat { to: FORMAT_NEWEST })
        } else {
            random_command(&mut random, &model, &mut next_message)
        };
        if matches!(command, Command::Tick) {
            let step_ms_max = if random.one_in(2) { ENDED_TAB_LIFE_MS } else { TTL_MS_MAX / 10 };
            driver.now_ms += random.below(step_ms_max);
        }
        let reply = driver.propose_one(&[&one, &two], command.clone());
        model.advance_to(driver.now_ms);
        let index = one.shard.applied().expect("an entry was applied").index;
        let position = Position::new(0, index, 0).expect("a small index");
        check_reply(&mut model, position.get(), &command, &reply);
        match random.below(40) {
            0 => drop(one.shard.checkpoint().expect("checkpoint")),
            1 => one = one.reopen(),
            2 => two = two.reopen(),
            3 if seed.is_multiple_of(2) => drop(two.shard.checkpoint().expect("checkpoint")),
            _ => {}
        }
        assert_eq!(one.shard.state_hash(), two.shard.state_hash());
        assert_eq!(one.shard.body_bytes(), two.shard.body_bytes());
        check_users(&one.shard, &model, &USERS);
        check_totals(&one.shard, &model);
    }
    check_users(&two.shard, &model, &USERS);
    check_totals(&two.shard, &model);
}

fn random_command(random: &mut Random, model: &ShardModel, next_message: &mut u64) -> Command {
    let user = USERS[random.below(USERS.len() as u64) as usize];
    let numbers = model.stored_numbers(&user.into());
    let known = device(user, numbers[random.below(numbers.len() as u64) as usize]);
    let state = model.device(&known);
    match random.below(26) {
        0..=8 => {
            let is_repeat = *next_message > 0 && random.below(6) == 0;
            let number = if is_repeat { random.below(*next_message) } else { *next_message };
            *next_message = (*next_message).max(number + 1);
            let to_device = if random.one_in(2) { 0 } else { known.device };
            let body = format!("body of {number}").repeat(1 + number as usize % 5);
            let message = enqueue(user, to_device, number, body);
            if FormatFeature::Deadlines.is_in(model.format) && random.one_in(2) {
                with_deadline(&message, 1 + random.below(4 * DAY_MS))
            } else {
                message
            }
        }
        9 => {
            let device = device(user, 1 + random.below(4) as u16);
            let claim = claim_with_token(&device, 1, model.now_ms - random.below(DAY_MS));
            if random.one_in(2) { with_user_token(claim) } else { claim }
        }
        10..=11 => claim(&device(user, 1 + random.below(4) as u16), 1),
        12 | 22..=23 => {
            let epoch = state.session.map_or(1, |session| session.epoch);
            release(&known, if random.one_in(3) { epoch - 1 } else { epoch })
        }
        13..=16 => {
            let messages = state.mailbox.len() as u64;
            let up_to_seq = match random.below(3) {
                0 => u64::MAX,
                _ if messages == 0 => 1,
                _ => state.mailbox[random.below(messages) as usize].seq,
            };
            ack(&known, 0, up_to_seq)
        }
        17 if random.one_in(2) => Command::Purge(Purge { device: known, reason: "test".into() }),
        17 if random.one_in(3) => Command::Erase(Erase { user: known.user }),
        17 if random.one_in(3) => Command::RevokeRemovedDevice(Revoke { device: known }),
        17 => Command::Revoke(Revoke { device: device(user, random.below(4) as u16) }),
        18..=19 => {
            let tab = device(user, 2 + random.below(6) as u16);
            let claim = claim_tab(&tab, 1 + random.below(3), model.now_ms - random.below(DAY_MS));
            if random.one_in(2) { with_user_token(claim) } else { claim }
        }
        24..=25 => {
            let tab = device(user, known.device.max(2));
            let claim = resume_tab(&tab, 1 + random.below(3), model.now_ms - random.below(DAY_MS));
            if random.one_in(2) { with_user_token(claim) } else { claim }
        }
        _ => Command::Tick,
    }
}
