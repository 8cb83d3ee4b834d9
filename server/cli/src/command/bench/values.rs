//! `bench values`

use std::path::PathBuf;

use clap::Args;
use switchboard_import::redis_client::{PASSWORD_VARIABLE, RedisAddress, RedisConnection};
use switchboard_loadgen::bench::{ValuesOptions, bench_values};
use switchboard_loadgen::limits::LOAD_CONNECTIONS_MAX;
use switchboard_loadgen::options::number;
use switchboard_loadgen::usage::processes::listening_on;
use switchboard_output::{CommandError, OutputFormat};
use switchboard_process::redis_protocol::{RedisReply, RedisTransport};

use super::args::LoadArgs;
use super::{load_error, write_and_print_report};

/// Send what web servers send to their session store, and report throughput and latency
///
/// Speaks the Redis protocol, so it also measures a Redis. As in a web server, many visitors share
/// each connection, and each waits for its own replies; --in-flight is their number. All keys begin
/// with `bench:` and a random number. Their lifetime is the length of the run plus ten minutes.
/// Fails if a session is missing, or if the hot key has a wrong count.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench values --redis redis://127.0.0.1:6379
  switchboard bench values --redis redis://127.0.0.1 --load hot --output json
  switchboard bench values --redis rediss://10.0.0.1,rediss://10.0.0.2 \\
      --password-file api-key --load login --in-flight 32")]
pub(crate) struct BenchValuesArgs {
    /// Nodes of one cluster, or one Redis; `rediss` uses TLS
    // The command parses them, because an error of clap would print a password.
    #[arg(long, value_name = "URL[,URL]", value_delimiter = ',', required = true)]
    redis: Vec<String>,
    /// File with the password, which can also be in REDISCLI_AUTH
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Connections in all; they take the servers in turn
    #[arg(long, value_name = "N", default_value_t = 6)]
    #[arg(value_parser = number(1, LOAD_CONNECTIONS_MAX))]
    connections: usize,
    #[command(flatten)]
    options: ValuesOptions,
    #[command(flatten)]
    pub(super) load: LoadArgs,
}

impl BenchValuesArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let password = self.read_password()?;
        let mut addresses = Vec::new();
        for url in &self.redis {
            addresses.push(RedisAddress::parse("--redis", url, password.clone())?);
        }
        let mut transports = Vec::new();
        for address in addresses.iter().cycle().take(self.connections) {
            transports.push(Box::pin(connect(address)).await?);
        }
        let mut plan = self.load.plan;
        if plan.server_pids.is_empty() {
            let servers = addresses.iter().map(|server| format!("{}:{}", server.host, server.port));
            plan.server_pids = listening_on(&servers.collect::<Vec<_>>());
        }
        let report = bench_values(transports, self.options, &plan).await.map_err(load_error)?;
        write_and_print_report(output, self.load.json.as_deref(), "values", &report)
    }

    fn read_password(&self) -> Result<Option<String>, CommandError> {
        let Some(path) = &self.password_file else {
            return Ok(std::env::var(PASSWORD_VARIABLE).ok());
        };
        let text = std::fs::read_to_string(path).map_err(|error| {
            CommandError::new(format!("cannot read {}: {error}", path.display()))
        })?;
        Ok(text.lines().next().map(str::to_owned))
    }
}

async fn connect(address: &RedisAddress) -> Result<Box<dyn RedisTransport>, CommandError> {
    let mut connection = RedisConnection::open(address).await?;
    if let Some(database) = address.database {
        connection.queue("SELECT", &[database.to_string().as_bytes()]);
        if let RedisReply::Error(text) = connection.receive().await? {
            return Err(CommandError::new(format!("cannot select database {database}: {text}")));
        }
    }
    Ok(connection.into_transport())
}
