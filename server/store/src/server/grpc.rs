//! The gRPC server: its services and limits.

use std::sync::Arc;

use switchboard_api::{
    FILE_DESCRIPTOR_SET, limits as contract,
    v1::{
        access_service_server::AccessServiceServer, api_key_service_server::ApiKeyServiceServer,
        cell_peer_service_server::CellPeerServiceServer, cell_service_server::CellServiceServer,
        cluster_service_server::ClusterServiceServer,
        gateway_event_service_server::GatewayEventServiceServer,
        gateway_service_server::GatewayServiceServer, key_service_server::KeyServiceServer,
        mailbox_service_server::MailboxServiceServer, peer_service_server::PeerServiceServer,
        report_service_server::ReportServiceServer, session_service_server::SessionServiceServer,
        split_service_server::SplitServiceServer, user_service_server::UserServiceServer,
        value_service_server::ValueServiceServer,
    },
};
use switchboard_process::{
    Readiness,
    grpc::{AcceptedCallers, GrpcOptions, GrpcServer, ReflectionError},
};
use tonic::{server::NamedService, service::Routes};

use crate::{
    limits,
    services::{InstrumentedService, StoreApi},
    store_node::StoreNode,
};

const OPTIONS: GrpcOptions = GrpcOptions {
    descriptors: FILE_DESCRIPTOR_SET,
    health_names: &[
        SessionServiceServer::<StoreApi>::NAME,
        MailboxServiceServer::<StoreApi>::NAME,
        GatewayServiceServer::<StoreApi>::NAME,
        ClusterServiceServer::<StoreApi>::NAME,
        UserServiceServer::<StoreApi>::NAME,
        ApiKeyServiceServer::<StoreApi>::NAME,
        KeyServiceServer::<StoreApi>::NAME,
        AccessServiceServer::<StoreApi>::NAME,
        ReportServiceServer::<StoreApi>::NAME,
        ValueServiceServer::<StoreApi>::NAME,
        SplitServiceServer::<StoreApi>::NAME,
        CellServiceServer::<StoreApi>::NAME,
        GatewayEventServiceServer::<StoreApi>::NAME,
    ],
    ping_interval: limits::HTTP2_PING_INTERVAL,
    window_bytes: Some(limits::HTTP2_WINDOW_BYTES),
    streams_max: Some(limits::HTTP2_STREAMS_MAX),
};

/// Makes the gRPC server of a node.
pub(super) fn build_server(
    store: &Arc<StoreNode>,
    readiness: &Readiness,
    accepted: AcceptedCallers,
) -> Result<GrpcServer, ReflectionError> {
    let api = || StoreApi(store.clone());
    let max = contract::GRPC_MESSAGE_BYTES_MAX;
    let sessions = SessionServiceServer::new(api())
        .max_decoding_message_size(max)
        .max_encoding_message_size(usize::MAX);
    let mailboxes = MailboxServiceServer::new(api())
        .max_decoding_message_size(max)
        .max_encoding_message_size(usize::MAX);
    let peers = PeerServiceServer::new(api())
        .max_decoding_message_size(max)
        .max_encoding_message_size(usize::MAX);
    let routes = Routes::new(instrument(store, sessions))
        .add_service(instrument(store, mailboxes))
        .add_service(instrument(store, GatewayServiceServer::new(api())))
        .add_service(instrument(store, ClusterServiceServer::new(api())))
        .add_service(instrument(store, UserServiceServer::new(api())))
        .add_service(instrument(store, ApiKeyServiceServer::new(api())))
        .add_service(instrument(store, KeyServiceServer::new(api())))
        .add_service(instrument(store, AccessServiceServer::new(api())))
        .add_service(instrument(store, ReportServiceServer::new(api())))
        .add_service(instrument(store, ValueServiceServer::new(api())))
        .add_service(instrument(store, GatewayEventServiceServer::new(api())))
        .add_service(instrument(store, SplitServiceServer::new(api())))
        .add_service(instrument(store, CellServiceServer::new(api())))
        .add_service(CellPeerServiceServer::new(api()))
        .add_service(peers);
    GrpcServer::new(routes, OPTIONS, readiness, accepted)
}

fn instrument<S>(store: &StoreNode, inner: S) -> InstrumentedService<S> {
    InstrumentedService { inner, shutdown: store.shutdown.clone() }
}
