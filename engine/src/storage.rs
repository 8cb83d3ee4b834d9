//! The files in a data directory, except the files of the log.
//!
//! | files | content | module |
//! |---|---|---|
//! | `checkpoints/GROUP-INDEX.ckpt` | the state of a group at a log index | [`checkpoint`] |
//! | `bodies/GROUP/NUMBER.old` | message bodies, copied out of the log | [`body_files`] |
//! | `ids/GROUP/NUMBER.ids` | message ids, by which duplicates are recognised | [`id_files`] |
//!
//! Checkpoints, id files, exports and backups consist of [`sections`]. [`scrub`] verifies a whole
//! directory offline, including the log. [`backup`] reads and writes the backup of a cluster.

pub mod backup;
pub(crate) mod body_files;
pub(crate) mod checkpoint;
pub(crate) mod directory;
pub(crate) mod id_files;
pub mod scrub;
pub(crate) mod sections;
pub(crate) mod state_sections;
pub(crate) mod value_sections;
