//! Checks that what was released still exists.

mod derives;
mod protocol;
