//! What one user can do to another, with devices that write frames as they please.

mod blocks;
mod budgets;
mod frame_device;
mod policies;
mod reports;
mod shared_room;
mod system;
