//! The arguments of `value import`. `switchboard-import` does the work.

use std::time::Duration;

use clap::Args;
use switchboard_api::limits::NAMESPACE_BYTES_MAX;
use switchboard_import::redis_client::{PASSWORD_VARIABLE, RedisAddress};
use switchboard_import::{NOTES_PREFIX, copy_database, survey_database};
use switchboard_output::{CommandError, OutputFormat};

use crate::command::store_client::StoreArgs;

/// How long `value import` waits for a connection to the store, or for a reply.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(crate) struct ValueImportArgs {
    /// Redis or Valkey to copy from; `rediss` uses TLS. The password can also be in REDISCLI_AUTH
    // The command parses it, because an error of clap would print the password.
    #[arg(long, value_name = "URL")]
    from: String,
    /// Namespace to copy into [default: that of the database in --from]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Copy nothing: name the keys, and the commands in the statistics of Redis, that would not work
    #[arg(long)]
    dry_run: bool,
    /// Copy hashes whose fields expire (HEXPIRE); such a field then stays as long as its hash
    #[arg(long)]
    drop_field_lifetimes: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl ValueImportArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let password = std::env::var(PASSWORD_VARIABLE).ok();
        let address = RedisAddress::parse("--from", &self.from, password)?;
        let database = address.database.unwrap_or(0);
        let namespace = choose_namespace(self.namespace, database)?;
        if self.dry_run {
            return survey_database(&address, self.drop_field_lifetimes, output).await;
        }
        let client = self.store.connect_with_timeout(IMPORT_TIMEOUT).await?;
        copy_database(&address, client, namespace, self.drop_field_lifetimes, output).await
    }
}

fn choose_namespace(given: Option<String>, database: u32) -> Result<String, CommandError> {
    let bytes_max = NAMESPACE_BYTES_MAX - NOTES_PREFIX.len();
    match given {
        None if database == 0 => Ok(String::new()),
        None => Ok(database.to_string()),
        Some(name) if name == "0" => Err(CommandError::usage(
            "invalid --namespace 0: the namespace of database 0 is the default one, --namespace ''",
        )),
        Some(name) if name.len() > bytes_max => Err(CommandError::usage(format!(
            "invalid --namespace `{name}`: an import takes up to {bytes_max} bytes"
        ))),
        Some(name) => Ok(name),
    }
}
