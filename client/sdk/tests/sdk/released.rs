//! A program that names every public item of the released version, with its type.
//!
//! If this file compiles, programs written against the released version still compile, and the test
//! passes. The old name of a renamed item stays as a deprecated alias. After a release, add its new
//! items here.

#![allow(
    dead_code,
    deprecated,
    missing_docs,
    clippy::all,
    unused_imports,
    reason = "nothing here is called"
)]

use std::future::Future;

use switchboard_sdk::*;

fn backoff_new(base: std::time::Duration, max: std::time::Duration) -> Backoff {
    Backoff::new(base, max)
}
fn backoff_next(this: &mut Backoff) -> std::time::Duration {
    Backoff::next(this)
}
fn backoff_reset(this: &mut Backoff) {
    Backoff::reset(this)
}
fn client_connect(addresses: &[String], options: ClientOptions) -> Result<Client, Error> {
    Client::connect(addresses, options)
}
async fn client_ready(this: &Client, wait_max: std::time::Duration) -> Result<(), Error> {
    Client::ready(this, wait_max).await
}
async fn client_claim(
    this: &Client,
    gateway_id: u32,
    incarnation: u64,
    items: Vec<switchboard_api::v1::claim_request::Item>,
) -> Result<Vec<switchboard_api::v1::claim_response::Result>, Error> {
    Client::claim(this, gateway_id, incarnation, items).await
}
async fn client_release(
    this: &Client,
    items: Vec<switchboard_api::v1::release_request::Item>,
) -> Result<Vec<switchboard_api::v1::release_response::Result>, Error> {
    Client::release(this, items).await
}
async fn client_unregister(
    this: &Client,
    items: Vec<switchboard_api::v1::unregister_request::Item>,
) -> Result<Vec<switchboard_api::v1::unregister_response::Result>, Error> {
    Client::unregister(this, items).await
}
async fn client_ack(
    this: &Client,
    items: Vec<switchboard_api::v1::ack_request::Item>,
) -> Result<Vec<switchboard_api::v1::ack_response::Result>, Error> {
    Client::ack(this, items).await
}
async fn client_stat(
    this: &Client,
    items: Vec<switchboard_api::v1::stat_request::Item>,
) -> Result<Vec<switchboard_api::v1::stat_response::Result>, Error> {
    Client::stat(this, items).await
}
async fn client_enqueue(
    this: &Client,
    items: Vec<switchboard_api::v1::enqueue_request::Item>,
) -> Result<Vec<switchboard_api::v1::enqueue_response::Result>, Error> {
    Client::enqueue(this, items).await
}
fn client_enqueue_then(
    this: &Client,
    items: Vec<switchboard_api::v1::enqueue_request::Item>,
    done: impl FnOnce(Vec<switchboard_api::v1::enqueue_response::Result>) + Send + 'static,
) -> Result<(), Error> {
    Client::enqueue_then(this, items, done)
}
fn client_by_node<T>(this: &Client, items: Vec<T>, user: impl Fn(&T) -> &[u8]) -> Vec<Vec<T>> {
    Client::by_node(this, items, user)
}
async fn client_locate(
    this: &Client,
    users: Vec<bytes::Bytes>,
    read: switchboard_api::v1::Read,
) -> Result<Located, Error> {
    Client::locate(this, users, read).await
}
async fn client_fetch(
    this: &Client,
    request: switchboard_api::v1::FetchRequest,
) -> Result<switchboard_api::v1::FetchResponse, Error> {
    Client::fetch(this, request).await
}
async fn client_purge(
    this: &Client,
    device: switchboard_api::v1::DeviceRef,
    reason: impl Into<String>,
) -> Result<switchboard_api::v1::PurgeResponse, Error> {
    Client::purge(this, device, reason).await
}
async fn client_shard_map(this: &Client) -> Result<switchboard_api::v1::ShardMapResponse, Error> {
    Client::shard_map(this).await
}
async fn client_status(this: &Client) -> Result<switchboard_api::v1::StatusResponse, Error> {
    Client::status(this).await
}
async fn client_list_gateways(
    this: &Client,
    kind: switchboard_api::v1::register_request::Kind,
    include_ended: bool,
) -> Result<Vec<switchboard_api::v1::GatewayInfo>, Error> {
    Client::list_gateways(this, kind, include_ended).await
}
fn client_watch_gateways(
    this: &Client,
    kind: switchboard_api::v1::register_request::Kind,
) -> tokio::sync::watch::Receiver<std::sync::Arc<Vec<switchboard_api::v1::GatewayInfo>>> {
    Client::watch_gateways(this, kind)
}
fn client_watch_sessions(
    this: &Client,
    request: switchboard_api::v1::WatchRequest,
) -> Result<SessionWatch, Error> {
    Client::watch_sessions(this, request)
}
async fn client_init_cluster(
    this: &Client,
    request: switchboard_api::v1::InitClusterRequest,
) -> Result<switchboard_api::v1::InitClusterResponse, Error> {
    Client::init_cluster(this, request).await
}
async fn client_list_nodes(
    this: &Client,
) -> Result<Vec<switchboard_api::v1::list_nodes_response::Node>, Error> {
    Client::list_nodes(this).await
}
async fn client_list_shards(
    this: &Client,
) -> Result<Vec<switchboard_api::v1::list_shards_response::Shard>, Error> {
    Client::list_shards(this).await
}
async fn client_transfer_leader(this: &Client, shard: u32, to_node_id: u64) -> Result<(), Error> {
    Client::transfer_leader(this, shard, to_node_id).await
}
async fn client_upgrade(
    this: &Client,
    request: switchboard_api::v1::UpgradeRequest,
) -> Result<switchboard_api::v1::UpgradeResponse, Error> {
    Client::upgrade(this, request).await
}
async fn client_compare_replicas(
    this: &Client,
    shards: Vec<u32>,
) -> Result<Vec<switchboard_api::v1::compare_replicas_response::Shard>, Error> {
    Client::compare_replicas(this, shards).await
}
async fn client_add_node(
    this: &Client,
    node: switchboard_api::v1::NodeInfo,
    zone: &str,
    lost_disk: bool,
) -> Result<u64, Error> {
    Client::add_node(this, node, zone, lost_disk).await
}
async fn client_remove_node(this: &Client, node_id: u64) -> Result<u64, Error> {
    Client::remove_node(this, node_id).await
}
async fn client_drain_node(this: &Client, node_id: u64, undo: bool) -> Result<u64, Error> {
    Client::drain_node(this, node_id, undo).await
}
async fn client_plan_rebalance(
    this: &Client,
) -> Result<switchboard_api::v1::PlanRebalanceResponse, Error> {
    Client::plan_rebalance(this).await
}
async fn client_apply_plan(
    this: &Client,
    request: switchboard_api::v1::ApplyPlanRequest,
) -> Result<(), Error> {
    Client::apply_plan(this, request).await
}
async fn client_abort_move(this: &Client, shard: u32) -> Result<(), Error> {
    Client::abort_move(this, shard).await
}
async fn client_list_moves(this: &Client) -> Result<Vec<switchboard_api::v1::MoveInfo>, Error> {
    Client::list_moves(this).await
}
fn client_options_with_deadline(
    this: ClientOptions,
    deadline: std::time::Duration,
) -> ClientOptions {
    ClientOptions::with_deadline(this, deadline)
}
fn client_options_fields(value: &ClientOptions) {
    let _: &std::time::Duration = &value.deadline;
    let _: &std::time::Duration = &value.connect_timeout;
    let _: &std::time::Duration = &value.stall_timeout;
    let _: &std::time::Duration = &value.keep_alive;
    let _: &std::time::Duration = &value.keep_alive_timeout;
    let _: &std::time::Duration = &value.backoff_base;
    let _: &std::time::Duration = &value.backoff_max;
}
fn error_is_rejected(this: &Error) -> bool {
    Error::is_rejected(this)
}
fn error_variants(value: &Error) -> bool {
    matches!(
        value,
        Error::Rejected { reason: _, message: _, .. }
            | Error::Retryable { reason: _, retry_after: _, message: _, .. }
            | Error::OutcomeUnknown { message: _, .. }
    )
}
fn lease_is_held(this: &Lease) -> bool {
    Lease::is_held(this)
}
fn lease_literal(
    gateway_id: u32,
    incarnation: u64,
    state: LeaseState,
    reconnect_budget_per_s: u32,
) -> Lease {
    Lease { gateway_id, incarnation, state, reconnect_budget_per_s }
}
fn lease_state_variants(value: &LeaseState) -> bool {
    matches!(value, LeaseState::Held { fence_at: _, .. } | LeaseState::Lost)
}
fn load_literal(connections: u64, load: f64) -> Load {
    Load { connections, load }
}
fn located_literal(
    results: Vec<switchboard_api::v1::locate_response::Result>,
    staleness_ms: u64,
) -> Located {
    Located { results, staleness_ms }
}
fn registration_start(
    client: Client,
    name: &str,
    address: &str,
    kind: switchboard_api::v1::register_request::Kind,
    load: impl Fn() -> Load + Send + Sync + 'static,
) -> Result<Registration, Error> {
    Registration::start(client, name, address, kind, load)
}
fn registration_lease(this: &Registration) -> tokio::sync::watch::Receiver<Lease> {
    Registration::lease(this)
}
async fn registration_deregister(this: Registration) {
    Registration::deregister(this).await
}
async fn session_watch_next(
    this: &mut SessionWatch,
) -> Option<Result<switchboard_api::v1::WatchResponse, Error>> {
    SessionWatch::next(this).await
}
fn traits_0() {
    fn has<T: Clone + Copy + std::fmt::Debug + Default + PartialEq>() {}
    has::<Load>();
}
fn traits_1() {
    fn has<T: Clone + Copy + std::fmt::Debug + Eq + PartialEq>() {}
    has::<Lease>();
    has::<LeaseState>();
}
fn traits_2() {
    fn has<T: Clone + std::fmt::Debug>() {}
    has::<Backoff>();
    has::<Client>();
}
fn traits_3() {
    fn has<T: Clone + std::fmt::Debug + Default>() {}
    has::<ClientOptions>();
}
fn traits_4() {
    fn has<T: Clone + std::fmt::Debug + Default + PartialEq>() {}
    has::<Located>();
}
fn traits_5() {
    fn has<T: Clone + std::fmt::Debug + std::fmt::Display + Eq + std::error::Error + PartialEq>() {}
    has::<Error>();
}
fn traits_6() {
    fn has<T: std::fmt::Debug>() {}
    has::<Registration>();
    has::<SessionWatch>();
}

#[test]
fn programs_written_against_the_released_version_compile() {}
