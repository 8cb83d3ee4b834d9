//! Checks that what was released still exists.

mod items;
mod protocol;
