//! What a server runs on, in a process of its own or inside another program. Nothing here reads
//! settings, or installs a logger, a recorder of metrics or a signal handler.
//!
//! - [`bind`] and [`grpc`] listen and serve. A [`ProcessCertificate`] gives each caller its roles.
//! - [`budget`] bounds the memory that clients can take.
//! - [`connections`] limits the connections of every port.
//! - [`event_loops`] keeps the work of a request on one thread. [`tasks`] starts background tasks.
//! - [`port_probe`] finds out what listens at a wrong address.
//! - [`Readiness`] says whether a server can serve, and [`Shutdown`] ends it gracefully.
//! - [`traces`] follows single messages through all processes.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod bind;
pub mod budget;
mod certificate_dates;
pub mod connections;
pub mod event_loops;
pub mod grpc;
pub mod limits;
pub mod log_lines;
pub mod port_probe;
mod process_certificate;
mod readiness;
mod shutdown;
pub mod tasks;
pub mod traces;

pub use self::{
    bind::{BindError, bind, is_host_port},
    certificate_dates::{CertificateDates, explain_nearest_expiry, format_date, unix_seconds},
    process_certificate::{
        CertificateRole, CredentialsError, ProcessCertificate, UnknownRoleError, is_wrong_content,
    },
    readiness::Readiness,
    shutdown::Shutdown,
};
