//! The clients of a seed. They know only what an application can see.

mod accident_run;
mod accidents;
mod clock_accident;
mod histories;
mod ledger;
mod logins;
mod mailbox_accidents;
mod sessions;
mod store_calls;
mod traffic;
mod user;
mod values;

pub(super) use accident_run::AccidentRun;
pub(super) use accidents::check_accidents;
pub(super) use histories::{check_histories, ensure_histories_were_decided};
pub(super) use logins::DeviceLogins;
pub(super) use sessions::check_sessions;
pub(super) use store_calls::{first_device, locate_sessions, store_message};
pub(super) use traffic::{DeviceTraffic, USERS_PER_GROUP, user_name};
pub(super) use values::check_values;
