//! The one view of a cluster, and its one list of problems.
//!
//! ```text
//!  each node's status ─▶ ClusterReports ─▶ ClusterView ─▶ find_problems
//! ```
//! Both steps are pure. A node collects the reports for its console and its metrics, and the command
//! line for `cluster status` and `top`.
//!
//! The command line finds the problems itself. It uses only calls that the previous release has
//! too, so that it works during an upgrade.

mod alarms;
mod cluster;
pub(crate) mod memory;
mod node;
mod problem_kinds;
mod problems;
pub mod summary;
mod test_views;

pub use self::{
    alarms::AlarmView,
    cluster::{ClusterReports, ClusterView, MoveView, ProcessView, ReplicaLag, ShardView},
    node::{CertificateView, NodeView},
    problem_kinds::{Impact, PROBLEM_KINDS, ProblemKind, Severity},
    problems::{ClusterProblem, RemedyAction, find_problems},
};
