//! The security checks of a deployment, their keys and certificates, and what they cost.

use std::path::PathBuf;

use anyhow::Result;
use tempfile::TempDir;

use super::{ANY_PORT, quiet_binary};
use crate::measure::median;
use crate::run::BenchRun;

/// The security checks of gateways and other servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentSecurity {
    /// No checks: all connections are plain text, and every login is accepted.
    Open,
    /// Devices connect with TLS 1.3.
    DeviceTls,
    /// Each device logs in with a token of its own, signed with Ed25519, and processes connect to
    /// each other with mutual TLS 1.3. Devices use plain text.
    TokensAndRoles,
    /// Devices connect with TLS 1.3, and processes with mutual TLS 1.3.
    AllTls,
}

/// Keys and certificates that are created for a run, and the settings and arguments that pass them
/// to the processes.
pub(super) struct SecurityFiles {
    /// Holds the key and certificate files. Deleted on drop.
    dir: TempDir,
    environment: Vec<(&'static str, String)>,
    gateway_arguments: Vec<String>,
    bench_arguments: Vec<String>,
}

impl SecurityFiles {
    pub(super) fn create(run: &BenchRun, security: DeploymentSecurity) -> Result<Self> {
        let dir = run.scratch_dir()?;
        let dir_path = dir.path().display().to_string();
        let path = |name: &str| format!("{dir_path}/{name}");
        let binary = quiet_binary(&[])?;
        let issue = |arguments: &[&str]| {
            binary.run([&["cert", "issue", "--dir", &dir_path], arguments].concat())
        };
        let (mut environment, mut gateway_arguments, mut bench_arguments) = Default::default();
        if security != DeploymentSecurity::Open {
            binary.run(["cert", "init", "--dir", &dir_path])?;
        }
        if matches!(security, DeploymentSecurity::TokensAndRoles | DeploymentSecurity::AllTls) {
            issue(&["all", "--role", "node,gateway,chat,operator"])?;
            environment = vec![
                ("SWITCHBOARD_CLUSTER_CA", path("ca.pem")),
                ("SWITCHBOARD_CLUSTER_CERT", path("all.pem")),
                ("SWITCHBOARD_CLUSTER_KEY", path("all.key")),
            ];
        }
        match security {
            DeploymentSecurity::Open => {}
            DeploymentSecurity::DeviceTls | DeploymentSecurity::AllTls => {
                issue(&["gateway"])?;
                let certificate = path("gateway.pem");
                let key = path("gateway.key");
                gateway_arguments = vec!["--tls-cert".to_owned(), certificate];
                gateway_arguments.extend(["--tls-key".to_owned(), key]);
                for listener in ["--listen-tls", "--listen-quic"] {
                    gateway_arguments.extend([listener, ANY_PORT].map(str::to_owned));
                }
                bench_arguments = vec!["--ca".to_owned(), path("ca.pem")];
            }
            DeploymentSecurity::TokensAndRoles => {
                binary.run(["token", "key", &path("login-key")])?;
                gateway_arguments = vec!["--auth-keys".to_owned(), path("login-key.pub")];
                bench_arguments = vec!["--token-key".to_owned(), path("login-key")];
            }
        }
        Ok(Self { dir, environment, gateway_arguments, bench_arguments })
    }

    pub(super) fn authority(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Environment variables of all processes.
    pub(super) fn environment(&self) -> Vec<(&str, &str)> {
        self.environment.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }

    pub(super) fn gateway_arguments(&self) -> Vec<&str> {
        self.gateway_arguments.iter().map(String::as_str).collect()
    }

    pub(super) fn bench_arguments(&self) -> Vec<&str> {
        self.bench_arguments.iter().map(String::as_str).collect()
    }
}

/// The label in the report's peer column for the run without security.
pub(crate) const WITHOUT_SECURITY: &str = "without them";
/// Number of rounds. Each round runs the load once without and once with security.
const ROUNDS: usize = 3;

/// The cost of security: the median of a figure for the same load without and with it.
pub(crate) struct SecurityComparison {
    pub(crate) open: f64,
    pub(crate) secured: f64,
}

impl SecurityComparison {
    /// Calls `measure` without and with security in each round. The order alternates, so that drift
    /// in the machine's speed affects both figures equally.
    pub(crate) fn measure(
        run: &BenchRun,
        measure: impl Fn(DeploymentSecurity) -> Result<f64>,
    ) -> Result<Self> {
        let mut open = Vec::new();
        let mut secured = Vec::new();
        let rounds = if run.is_quick() { 1 } else { ROUNDS };
        for round in 0..rounds {
            let mut runs = [
                (DeploymentSecurity::Open, &mut open),
                (DeploymentSecurity::TokensAndRoles, &mut secured),
            ];
            if round % 2 == 1 {
                runs.reverse();
            }
            for (security, figures) in runs {
                figures.push(measure(security)?);
            }
        }
        Ok(Self { open: median(&mut open), secured: median(&mut secured) })
    }
}
