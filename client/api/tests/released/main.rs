//! Checks that what was released still exists.

mod protocol;
