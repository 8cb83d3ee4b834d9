//! `session locate USER`: where a user is connected.

use clap::{Args, Subcommand, ValueEnum};
use switchboard_api::v1::{Read, SessionInfo, locate_response};
use switchboard_output::format::{format_option, format_time, format_user, parse_user};
use switchboard_output::{CommandError, OutputFormat, object, row, table};

use super::store_client::{StoreArgs, check_status};

/// Look up users in the session directory
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard session locate alice
  switchboard session locate alice --read local --output json")]
pub(crate) enum SessionCommand {
    Locate(SessionLocateArgs),
}

/// Show which gateways a user's devices are connected to
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard session locate alice
  switchboard session locate alice --store 127.0.0.1:7400 --output json")]
pub(crate) struct SessionLocateArgs {
    /// User to look up
    user: String,
    /// How up to date the answer must be
    #[arg(long, value_enum, default_value = "linearizable")]
    read: ReadConsistency,
    #[command(flatten)]
    store: StoreArgs,
}

/// How up to date the answer of a look-up must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadConsistency {
    /// Any replica answers, and says how stale it may be
    Local,
    /// The leader answers, protected by its lease
    Lease,
    /// The leader answers after a quorum has confirmed that it still leads
    Linearizable,
}

impl From<ReadConsistency> for Read {
    fn from(consistency: ReadConsistency) -> Read {
        match consistency {
            ReadConsistency::Local => Read::Local,
            ReadConsistency::Lease => Read::Lease,
            ReadConsistency::Linearizable => Read::Linearizable,
        }
    }
}

impl SessionCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let SessionCommand::Locate(locate) = self;
        locate.run(output).await
    }
}

impl SessionLocateArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let user = parse_user(&self.user).map_err(CommandError::usage)?;
        let client = self.store.connect().await?;
        let response = client.locate(vec![user.clone()], self.read.into()).await?;
        let result = response.results.into_iter().next().unwrap_or_default();
        check_status(result.status())?;
        let session = |session: &SessionInfo| {
            object! {
                device: device_number(session),
                gateway_id: session.gateway_id,
                incarnation: session.incarnation,
                incarnation_str: session.incarnation.to_string(),
                connection_id: session.connection_id,
                connection_id_str: session.connection_id.to_string(),
                epoch: session.epoch,
                epoch_str: session.epoch.to_string(),
                connected_at_ms: session.connected_at_ms,
            }
        };
        let located = object! {
            user: format_user(&user),
            devices: &result.devices,
            sessions: result.sessions.iter().map(session).collect::<Vec<_>>(),
            staleness_ms: response.staleness_ms,
        };
        output.print(&located, |_| match self.read {
            ReadConsistency::Local => {
                format!("{}\nat most {} ms old", session_table(&result), response.staleness_ms)
            }
            _ => session_table(&result).to_string(),
        })
    }
}

fn device_number(session: &SessionInfo) -> u32 {
    session.device.as_ref().map_or(0, |device| device.device)
}

fn session_table(user: &locate_response::Result) -> comfy_table::Table {
    let mut table = table(["device", "gateway", "incarnation", "connection", "since"]);
    for device in &user.devices {
        let session = user.sessions.iter().find(|session| device_number(session) == *device);
        table.add_row(row![
            device,
            format_option(session.map(|session| session.gateway_id)),
            format_option(session.map(|session| session.incarnation)),
            format_option(session.map(|session| session.connection_id)),
            session.map_or("offline".to_owned(), |session| format_time(session.connected_at_ms))
        ]);
    }
    table
}
