//! The one judgement of a node's health: its disk, its data, its links, and how far it is behind.
//!
//! ```text
//!  own log and replicas ─┐              ┌─▶ each replica: whether it serves, and takes entries
//!                        ├─▶ monitor ───┼─▶ HealthView: who leads, and who is rebuilt
//!  reports of the peers ─┘              └─▶ findings: readiness and alarms
//! ```
//! A node judges itself against its peers. It steps back only for a node that is better off, so a
//! cluster in which all are sick alike serves what it can.
//!
//! The monitor never waits for the disk or for a replica. It counts time in its own ticks, so a
//! pause of the whole process makes nobody look sick.
//!
//! | module | contents |
//! |---|---|
//! | `monitor` | the task that judges |
//! | `disk` | when a disk counts as stalled |
//! | `links` | whom this node reaches |
//! | `outages` | for how long a peer has been of no use |
//! | `report` | what nodes tell each other |
//! | `view` | how nodes compare |
//! | `sickness` | the findings |

mod disk;
mod links;
mod monitor;
mod outages;
mod report;
mod sickness;
mod view;

pub(crate) use self::monitor::HealthMonitor;
pub use self::sickness::{HealthFinding, Sickness};
pub(crate) use self::view::{HealthBoard, HealthView};
