//! Chooses the events of a history.

use rand::{RngExt as _, seq::IndexedRandom as _};
use switchboard_core::{messenger::MessageState, runtime::Call};

use crate::{
    device::DeviceIndex,
    oracle::{Owner, Tally, USERS},
    server::PlantedBug,
    world::World,
};

const EVENTS: usize = 60;
/// From this seed on, each user is cut off from the others for ten events.
const FIRST_PARTITIONED_SEED: u64 = 1_000_000;
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Runs the history of a seed.
///
/// # Errors
/// The violation of a promise, followed by the events.
pub fn run_history(seed: u64, planted: Option<PlantedBug>) -> Result<Tally, String> {
    let mailbox_messages_max = if seed.is_multiple_of(4) { 20 } else { 10_000 };
    let mut world = World::new(seed, mailbox_messages_max, planted);
    world.kill_probability = if seed.is_multiple_of(3) { 0.03 } else { 0.0 };
    if !seed.is_multiple_of(101) {
        world.use_few_keys();
    }
    USERS.iter().for_each(|user| _ = world.install(user, None));
    let mut events = Vec::new();
    for step in 0..EVENTS {
        if seed >= FIRST_PARTITIONED_SEED && step % 10 == 0 {
            let users = if step % 20 == 0 { &[] } else { &USERS[step / 20..][..1] };
            world.cut_off(users);
            events.push(format!("cut off: {users:?}"));
        }
        events.extend(world.random_event(step));
    }
    world.cut_off(&[]);
    world.kill_probability = 0.0;
    world.devices_of(Owner::User).into_iter().for_each(|index| world.connect(index));
    // An undelivered message fails after it has expired twice.
    [2 * HOUR_MS, 65 * DAY_MS].into_iter().for_each(|ms| world.wait(ms));
    world.check().map_err(|fault| format!("{fault}\n  {}", events.join("\n  ")))
}

impl World {
    fn devices_of(&self, owner: Owner) -> Vec<DeviceIndex> {
        (0..self.devices.len()).filter(|index| self.oracle.owner(*index) == owner).collect()
    }

    /// Returns what has happened, if anything.
    fn random_event(&mut self, step: usize) -> Option<String> {
        let user = *USERS.choose(&mut self.rng)?;
        let others: Vec<_> = USERS.into_iter().filter(|other| *other != user).collect();
        let other = *others.choose(&mut self.rng)?;
        let mut own = self.devices_of(Owner::User);
        own.retain(|index| self.devices[*index].user == user && self.state(*index).is_linked());
        let Some(&device) = own.choose(&mut self.rng) else {
            return Some(format!("{user} starts again on {}", self.reset(user, None)));
        };
        let what = match self.rng.random_range(0..102) {
            0..36 => {
                let count = *[1, 1, 2, 3, 12].choose(&mut self.rng)?;
                (0..count).for_each(|it| _ = self.send(device, other, &format!("{step}.{it}")));
                format!("writes {step}.0 to {step}.{} to {other}", count - 1)
            }
            36..46 => {
                self.connect(device);
                "connects".to_owned()
            }
            46..56 => {
                self.disconnect(device);
                "disconnects".to_owned()
            }
            56..60 => {
                self.read(device, other);
                format!("reads {other}")
            }
            60..64 => {
                self.confirm(device, other);
                format!("confirms {other}")
            }
            64..70 => {
                let ms = *[HOUR_MS, DAY_MS, 31 * DAY_MS, 100 * DAY_MS].choose(&mut self.rng)?;
                self.wait(ms);
                format!("waits {} hours", ms / HOUR_MS)
            }
            70..75 => format!("links {}", self.link(device)),
            75..77 => self.change_mind(device, other)?,
            _ => self.random_accident(device, &own)?,
        };
        Some(format!("{user} on {device} {what}"))
    }

    fn change_mind(&mut self, device: DeviceIndex, other: &str) -> Option<String> {
        let is_unsent = |state| matches!(state, MessageState::Waiting | MessageState::Refused);
        let message =
            self.page(device, other).messages.into_iter().find(|it| is_unsent(it.state))?;
        let id = message.key.message_id;
        let is_waiting = message.state == MessageState::Waiting;
        self.call(device, if is_waiting { Call::Cancel(id) } else { Call::Retry(id) });
        Some(format!("{} {:?}", if is_waiting { "cancels" } else { "retries" }, message.body))
    }

    /// `own` has the linked devices of the user, with `device`.
    fn random_accident(&mut self, device: DeviceIndex, own: &[DeviceIndex]) -> Option<String> {
        let user = self.devices[device].user;
        let number = self.devices[device].number;
        let remaining = own.iter().copied().find(|other| *other != device);
        Some(match self.rng.random_range(0..25) {
            0..5 => {
                self.back_up_device(device);
                "makes a backup".to_owned()
            }
            5..9 => {
                let copy = self.start_backup(device)?;
                self.oracle.continue_device(copy, device);
                let runs_twice = self.rng.random_bool(0.3);
                if runs_twice {
                    let other = if user == USERS[0] { USERS[1] } else { USERS[0] };
                    for index in [device, copy, device] {
                        self.connect(index);
                        self.send(index, other, &format!("twice on {index}"));
                    }
                }
                self.lose(device);
                self.connect(copy);
                format!("is restored as {copy}; both run for a while: {runs_twice}")
            }
            9..12 => {
                let is_stolen = self.rng.random();
                if is_stolen {
                    self.steal(device)
                } else {
                    self.lose(device)
                }
                if let Some(remaining) = remaining {
                    self.connect(remaining);
                    self.call(remaining, Call::RemoveDevice(number));
                }
                format!("is gone; stolen: {is_stolen}; removed by {remaining:?}")
            }
            12 => {
                own.iter().for_each(|index| self.lose(*index));
                // The simulated back end signs no new token for the number of a removed device.
                let is_revoked = self.server.state.revoked.contains(&(user.into(), number));
                format!("is reinstalled as {}", self.reset(user, (!is_revoked).then_some(number)))
            }
            13 => format!("is impersonated by {}", self.impersonate(user)),
            14 | 15 => {
                let thief = *self.devices_of(Owner::Thief).choose(&mut self.rng)?;
                self.connect(thief);
                format!("does not know that the thief connects {thief}")
            }
            16 => {
                self.disconnect(device);
                self.purge(device);
                "is purged".to_owned()
            }
            17 | 18 => {
                self.back_up_server();
                "does not know that the server is backed up".to_owned()
            }
            19 | 20 => {
                self.restore_server();
                "does not know that the server is restored".to_owned()
            }
            21 => {
                let days = *[-400, -1, 0, 1, 400].choose(&mut self.rng)?;
                self.set_clock(device, days);
                format!("gets a clock that is {days} days ahead")
            }
            22 => {
                self.connect(device);
                self.call(device, Call::ResetAccount);
                "resets the account".to_owned()
            }
            23 => {
                self.steal(device);
                self.remove_by_back_end(device);
                "is stolen, and removed by the back end".to_owned()
            }
            _ => {
                self.erase(user);
                "is erased".to_owned()
            }
        })
    }
}
