//! Checks of the repository itself: its structure, its documentation and its generated files.

mod dependencies;
mod documentation;
mod metrics;
mod modules;
mod permissions;
mod web_client;
