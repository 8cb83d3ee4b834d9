//! Tests of the public API: encryption, and conversations between devices.

mod device_lists;
mod keyrings;
mod known_answers;
mod messages;
mod messenger;
