//! Spreads the shards over several clusters, the *cells*. No Raft group spans cells.
//!
//! The leaders of the meta groups exchange *reports*, each with its cell's copy of the map. Only a
//! shard's owner decides its next owner, so the copies can be merged in any order. A move needs no
//! other message:
//!
//! ```text
//!  old owner   departure ─────────────▶ new owner ─▶ Seal ─────────────▶ drops its group
//!                  ▼                  ▲     ▼          ▼               ▲
//!  new owner    arrival ─▶ copies are ready      takes over ─▶ end of the arrival
//! ```
//!
//! | module | task |
//! |---|---|
//! | `rules` | how a report changes the map; no I/O |
//! | `map` | reads the map, and commits its changes |
//! | `reports` | builds reports, and records what follows from them |
//! | `exchange` | the task of the meta group's leader |
//! | `confirmation` | keeps a cell that has been down from serving before it has asked the others |
//! | `changes`, `resume`, `removal` | what operators ask for |
//! | `generations` | raises the generation of a restored cell's groups |
//! | `lost_shards` | starts the shards empty whose data no cell has |
//! | `service` | answers requests |

mod changes;
mod confirmation;
mod exchange;
mod generations;
mod lost_shards;
mod map;
mod marked_changes;
mod removal;
mod reports;
mod resume;
mod rules;
mod service;

pub(crate) use confirmation::CellConfirmation;
pub(crate) use exchange::ReportExchange;
pub(crate) use service::CellService;
