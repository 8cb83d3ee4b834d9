//! Bugs that the simulation plants in this crate, to prove that it finds them.

use switchboard_engine::internal::planted::PlantedBug;

/// A move ends only when every voter knows its result.
pub const MOVE_WAITS_FOR_ALL_VOTERS: PlantedBug = PlantedBug("move-waits-for-all-voters");
/// A move whose voters may have changed is never undone.
pub const LATE_MOVE_STAYS: PlantedBug = PlantedBug("late-move-stays");
/// A replica goes to a node that lacks the room for it.
pub const TARGET_WITHOUT_ROOM: PlantedBug = PlantedBug("target-without-room");
/// A replica goes to a sick node.
pub const SICK_TARGET: PlantedBug = PlantedBug("sick-target");
/// The replicas of a silent node are never copied.
pub const LOST_COPIES_STAY: PlantedBug = PlantedBug("lost-copies-stay");
/// A new leader of the meta group counts each silence from its own first poll.
pub const ELECTION_FORGETS_SILENCE: PlantedBug = PlantedBug("election-forgets-silence");
