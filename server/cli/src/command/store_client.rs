//! Connects operator commands to the store, and describes its errors.

use std::time::Duration;

use clap::{ArgMatches, Args, parser::ValueSource};
use futures::{StreamExt as _, future::join_all, stream::FuturesOrdered};
use switchboard_api::alarm;
use switchboard_api::v1::cluster_service_client::ClusterServiceClient;
use switchboard_api::v1::{ItemStatus, ListMovesRequest, ShardMapRequest, StatusResponse};
use switchboard_output::format::format_with_causes;
use switchboard_output::{CommandError, wait_and_explain};
use switchboard_process::shared_settings::STORE_ADDRESS;
use switchboard_sdk::{Client, ClientOptions, Credentials, Error, internal::ClientInternals as _};
use switchboard_transport::{Endpoint, KeepAlive};
use tonic::{Code, Status, transport::Channel};

use super::credentials::CredentialArgs;
use super::store_addresses::{append_obstacles, explain_port, parse_store_address};
use crate::limits::NODE_PROBE_TIMEOUT;

/// How long a command waits for a connection, and for each answer.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Options of commands that connect to the store.
#[derive(Debug, Clone, Args)]
pub(crate) struct StoreArgs {
    /// Addresses of store nodes, as host:port
    #[arg(
        long,
        value_name = "A[,A]",
        value_delimiter = ',',
        env = "SWITCHBOARD_STORE",
        default_value = STORE_ADDRESS
    )]
    store: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

/// Refuses `--data` beside `--store`. A conflict of clap would also refuse it beside the variable
/// `SWITCHBOARD_STORE`, which an operator's shell often has.
pub(crate) fn check_one_store(matches: &ArgMatches) -> Result<(), CommandError> {
    let flags = match matches.subcommand() {
        Some(("directory", flags)) => flags,
        Some(("value", value)) => match value.subcommand() {
            Some(("get" | "list", flags)) => flags,
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };
    let is_given = |flag| flags.value_source(flag) == Some(ValueSource::CommandLine);
    if is_given("data") && is_given("store") {
        return Err(CommandError::usage("--data and --store name two stores: give only one"));
    }
    Ok(())
}

impl StoreArgs {
    /// The value of `--store`.
    pub(crate) fn addresses(&self) -> String {
        self.store.join(",")
    }

    /// The address, if `--store` has exactly one.
    pub(crate) fn only_address(&self) -> Option<&str> {
        (self.store.len() == 1).then(|| self.first_address())
    }

    /// The first address.
    pub(crate) fn first_address(&self) -> &str {
        self.store.first().map(String::as_str).unwrap_or_default()
    }

    /// Flags for a server that this command starts, so that the server connects to the same store.
    pub(crate) fn server_arguments(&self) -> Vec<String> {
        [vec!["--store".to_owned(), self.addresses()], self.credentials.arguments()].concat()
    }

    /// Loads the operator's certificate.
    pub(crate) fn credentials(&self) -> Result<Credentials, CommandError> {
        self.credentials.load()
    }

    /// Creates a client that connects in the background.
    pub(crate) fn client(&self, call_timeout: Duration) -> Result<Client, CommandError> {
        let options = ClientOptions::default()
            .with_deadline(call_timeout)
            .with_credentials(self.credentials()?);
        Client::connect(&self.store, options).map_err(|error| {
            let form = self.store.iter().find_map(|address| parse_store_address(address).err());
            let reason = form.unwrap_or_else(|| error.to_string());
            CommandError::usage(format!("invalid --store {}: {reason}", self.addresses()))
        })
    }

    /// Creates a client and waits until it is connected.
    pub(crate) async fn connect(&self) -> Result<Client, CommandError> {
        self.connect_with_timeout(CALL_TIMEOUT).await
    }

    /// Like `connect`, but passes over a node that is cut off, if `--store` has one that is not. To
    /// such a node, all others seem to have failed. Needs the role of an operator.
    pub(crate) async fn connect_to_majority(&self) -> Result<Client, CommandError> {
        self.prefer_majority(self.connect().await?).await
    }

    /// Replaces a connected client if its node is cut off, and `--store` has one that is not.
    pub(crate) async fn prefer_majority(&self, client: Client) -> Result<Client, CommandError> {
        if self.store.len() == 1 || !client.status().await.is_ok_and(|it| is_cut_off(&it)) {
            return Ok(client);
        }
        let members = client.check_addresses(NODE_PROBE_TIMEOUT).await.members;
        let Some((_, address)) = find_node_with_majority(&members, client.credentials()).await
        else {
            return Ok(client);
        };
        Self { store: vec![address], credentials: self.credentials.clone() }.connect().await
    }

    /// Like `connect`, but with a custom timeout for slow calls.
    pub(crate) async fn connect_with_timeout(
        &self,
        call_timeout: Duration,
    ) -> Result<Client, CommandError> {
        let client = self.client(call_timeout)?;
        let refusal = async {
            match self.find_refusal(client.credentials()).await {
                Some(error) => error,
                None => std::future::pending().await,
            }
        };
        let connection = async {
            tokio::select! {
                ready = client.ready(CALL_TIMEOUT) => match ready {
                    Ok(()) => Ok(()),
                    Err(Error::Rejected { message, .. }) => Err(CommandError::new(message)),
                    Err(_) => Err(self.no_answer_error(client.credentials()).await),
                },
                error = refusal => Err(error),
            }
        };
        let awaited =
            async { Some(append_obstacles("the store", &self.store, client.credentials()).await) };
        wait_and_explain(awaited, connection).await?;
        Ok(client)
    }

    /// Returns the error to show if no member of a cluster answers. It says why, if only one address
    /// is given, a certificate has expired, or something answers at an address.
    async fn no_answer_error(&self, credentials: &Credentials) -> CommandError {
        let answers = self.query_join_status(credentials, NODE_PROBE_TIMEOUT).await;
        let mut explanations = Vec::new();
        for (address, answer) in self.store.iter().zip(&answers) {
            if matches!(answer, JoinStatus::Removed) {
                return removed_node_error(address);
            }
            if let JoinStatus::Expired(failure) = answer {
                let error = CommandError::new(format!("{}: {failure}", no_answer_message(address)));
                return error.with_help(
                    "the certificate of this node has expired: renew it with `switchboard cert \
                     renew`, and copy it to the node, which needs no restart",
                );
            }
            if let JoinStatus::Failed(failure) = answer {
                explanations.push(explain_port(address, credentials, failure));
            }
        }
        if let Some(error) = join_all(explanations).await.into_iter().flatten().next() {
            return error;
        }
        CommandError::new(self.describe_unreachable_nodes(answers)).with_help(
            "start a store with `switchboard dev`, or give the address of another store node \
             with --store or SWITCHBOARD_STORE",
        )
    }

    /// Lists the nodes that do not answer, and then the nodes that have no cluster.
    fn describe_unreachable_nodes(&self, answers: Vec<JoinStatus>) -> String {
        if let [JoinStatus::Failed(failure)] = &answers[..] {
            return format!("{}: {failure}", no_answer_message(self.first_address()));
        }
        let mut empty = Vec::new();
        let mut silent = Vec::new();
        for (address, answer) in self.store.iter().zip(answers) {
            match answer {
                JoinStatus::NoCluster => empty.push(address.as_str()),
                _ => silent.push(address.as_str()),
            }
        }
        if empty.is_empty() || silent.is_empty() {
            return no_answer_message(&self.store.join(", "));
        }
        let no_answer = no_answer_message(&silent.join(", "));
        format!("{no_answer}, and there is no cluster at {}", empty.join(", "))
    }

    /// Returns the error to show if the nodes answer, but cannot serve the command: they refuse the
    /// role of the certificate, or none of them belongs to a cluster.
    ///
    /// A silent node may be a member that is starting, so it is worth waiting for.
    async fn find_refusal(&self, credentials: &Credentials) -> Option<CommandError> {
        let mut is_any_silent = false;
        for answer in self.query_join_status(credentials, CALL_TIMEOUT).await {
            match answer {
                JoinStatus::Member | JoinStatus::Removed => return None,
                JoinStatus::Refused(reason) => return Some(wrong_role_error(&reason)),
                JoinStatus::Silent | JoinStatus::Failed(_) | JoinStatus::Expired(_) => {
                    is_any_silent = true
                }
                JoinStatus::NoCluster => {}
            }
        }
        (!is_any_silent).then(|| no_cluster_error(self.first_address()))
    }

    /// Asks each node whether it belongs to a cluster. The replies have the order of `--store`.
    async fn query_join_status(
        &self,
        credentials: &Credentials,
        timeout: Duration,
    ) -> Vec<JoinStatus> {
        join_all(
            self.store.iter().map(|address| JoinStatus::request(address, credentials, timeout)),
        )
        .await
    }

    /// Returns the error to show if the first address answers, but not as a node that can be called.
    pub(crate) async fn find_wrong_port(&self, credentials: &Credentials) -> Option<CommandError> {
        let address = self.first_address();
        let find_failure =
            async || match JoinStatus::request(address, credentials, NODE_PROBE_TIMEOUT).await {
                JoinStatus::Failed(failure) | JoinStatus::Expired(failure) => Some(failure),
                _ => None,
            };
        let error = explain_port(address, credentials, &find_failure().await?).await?;
        // The node may have started between the call and the probe.
        find_failure().await?;
        Some(error)
    }

    async fn first_channel(&self) -> Result<Channel, CommandError> {
        channel(self.first_address(), &self.credentials()?).await
    }

    /// Opens a channel to the first node in `--store` that has a majority, or else to the first that
    /// belongs to a cluster, for calls that must all reach one node. Also returns its address.
    pub(crate) async fn member_channel(&self) -> Result<(Channel, String), CommandError> {
        let credentials = self.credentials()?;
        if self.store.len() > 1 {
            let report = self.connect().await?.check_addresses(NODE_PROBE_TIMEOUT).await;
            if let Some(found) = find_node_with_majority(&report.members, &credentials).await {
                return Ok(found);
            }
            let Some(address) = report.members.into_iter().next() else {
                return Err(self.no_answer_error(&credentials).await);
            };
            return Ok((channel(&address, &credentials).await?, address));
        }
        let address = self.first_address();
        // An invalid address has an exit code of its own.
        endpoint(address, &credentials).map_err(|error| invalid_address_error(address, &error))?;
        match JoinStatus::request(address, &credentials, CALL_TIMEOUT).await {
            JoinStatus::Removed => Err(removed_node_error(address)),
            JoinStatus::Failed(_) | JoinStatus::Expired(_) | JoinStatus::Silent => {
                Err(self.no_answer_error(&credentials).await)
            }
            JoinStatus::Member | JoinStatus::NoCluster | JoinStatus::Refused(_) => {
                Ok((self.first_channel().await?, address.to_owned()))
            }
        }
    }
}

/// The first of `addresses` through which the leader of the meta group answers. A node that is cut off
/// still has a cluster, but is never this one.
async fn find_node_with_majority(
    addresses: &[String],
    credentials: &Credentials,
) -> Option<(Channel, String)> {
    let mut checks = FuturesOrdered::new();
    for address in addresses {
        checks.push_back(async move {
            let check = check_majority(address, credentials);
            let channel = tokio::time::timeout(NODE_PROBE_TIMEOUT, check).await.ok()??;
            Some((channel, address.clone()))
        });
    }
    while let Some(found) = checks.next().await {
        if found.is_some() {
            return found;
        }
    }
    None
}

/// What a node says when it is asked whether it belongs to a cluster.
enum JoinStatus {
    Member,
    Removed,
    NoCluster,
    /// The node does not accept the role of the certificate.
    Refused(String),
    /// The connection or the call has failed, with this cause.
    Failed(String),
    /// The connection has failed because the certificate of the node has expired, with this cause.
    Expired(String),
    Silent,
}

impl JoinStatus {
    async fn request(address: &str, credentials: &Credentials, timeout: Duration) -> Self {
        let ask = async {
            let endpoint = endpoint(address, credentials).map_err(|it| format_with_causes(&it))?;
            let channel = match endpoint.connect().await {
                Ok(channel) => channel,
                Err(error) if switchboard_transport::is_certificate_expired(&error) => {
                    return Ok(Self::Expired(format_with_causes(&error)));
                }
                Err(error) => return Err(format_with_causes(&error)),
            };
            match ClusterServiceClient::new(channel).shard_map(ShardMapRequest {}).await {
                Ok(map) if map.get_ref().is_removed => Ok(Self::Removed),
                Ok(map) if map.get_ref().shards > 0 => Ok(Self::Member),
                Ok(_) => Ok(Self::NoCluster),
                Err(status) if status.code() == Code::PermissionDenied => {
                    Ok(Self::Refused(status.message().to_owned()))
                }
                Err(status) => Err(describe_failed_call(&status)),
            }
        };
        match tokio::time::timeout(timeout, ask).await {
            Ok(answer) => answer.unwrap_or_else(Self::Failed),
            Err(_) => Self::Silent,
        }
    }
}

/// Only a status that comes from the connection has a source.
fn describe_failed_call(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => format_with_causes(source),
        None if status.message().is_empty() => status.code().to_string(),
        None => status.message().to_owned(),
    }
}

fn is_cut_off(status: &StatusResponse) -> bool {
    status.alarm_names.iter().any(|name| name == alarm::CUT_OFF)
}

/// Returns a channel to the node if the leader of the meta group answers through it.
async fn check_majority(address: &str, credentials: &Credentials) -> Option<Channel> {
    let channel = channel(address, credentials).await.ok()?;
    ClusterServiceClient::new(channel.clone()).list_moves(ListMovesRequest {}).await.ok()?;
    Some(channel)
}

/// Opens a gRPC channel to one node.
pub(crate) async fn channel(
    address: &str,
    credentials: &Credentials,
) -> Result<Channel, CommandError> {
    let endpoint =
        endpoint(address, credentials).map_err(|error| invalid_address_error(address, &error))?;
    endpoint.connect().await.map_err(|error| {
        CommandError::new(format!("{}: {}", no_answer_message(address), format_with_causes(&error)))
    })
}

/// The endpoint for the gRPC server at an address. Calls have no time limit, but fail soon after
/// the server has disappeared.
pub(crate) fn endpoint(
    address: &str,
    credentials: &Credentials,
) -> Result<Endpoint, tonic::transport::Error> {
    let keep_alive = KeepAlive { interval: CALL_TIMEOUT, timeout: CALL_TIMEOUT };
    switchboard_transport::endpoint(address, CALL_TIMEOUT, keep_alive, credentials)
}

/// Resolves when Ctrl-C is pressed.
pub(crate) async fn wait_for_ctrl_c() {
    if tokio::signal::ctrl_c().await.is_err() {
        // No handler is installed, so the signal itself ends the process.
        std::future::pending::<()>().await;
    }
}

fn no_answer_message(address: &str) -> String {
    format!("no answer from a store at {address}")
}

fn invalid_address_error(address: &str, error: &tonic::transport::Error) -> CommandError {
    CommandError::usage(format!("invalid address `{address}` of a store node: {error}"))
}

fn wrong_role_error(refusal: &str) -> CommandError {
    CommandError::new(format!("the store refused the request: {refusal}")).with_help(
        "set --cluster-cert and --cluster-key to the certificate of an operator, which \
         `switchboard cert issue admin --role operator` issues",
    )
}

pub(crate) fn removed_node_error(address: &str) -> CommandError {
    CommandError::new(format!("the node at {address} was removed from its cluster")).with_help(
        "give the address of a member with --store or SWITCHBOARD_STORE. The removed node can be \
         stopped",
    )
}

fn no_cluster_error(address: &str) -> CommandError {
    CommandError::new(format!("the store node at {address} does not belong to a cluster yet"))
        .with_help(
            "create a cluster with `switchboard cluster init`, or add the node to an existing \
             cluster with `switchboard node add --store NODE`, where NODE is a member",
        )
}

/// Fails if an item of a request was not processed.
pub(crate) fn check_status(status: ItemStatus) -> Result<(), CommandError> {
    let explanation = match status {
        ItemStatus::Ok | ItemStatus::Duplicate => return Ok(()),
        ItemStatus::Invalid => ": no such user or device",
        ItemStatus::Overloaded => ": the store is overloaded; try again",
        ItemStatus::Unavailable => {
            ": the user's shard has no leader that can be reached; `switchboard cluster status` \
             shows which nodes are unreachable"
        }
        _ => "",
    };
    Err(CommandError::new(format!("the store answered {}{explanation}", status.as_str_name())))
}
