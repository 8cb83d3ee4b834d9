//! The [gRPC server](switchboard_service::grpc) of a process, which also offers reflection.

pub use switchboard_service::grpc::*;
/// Why reflection cannot be offered: the descriptors of the services are not valid.
pub use tonic_reflection::server::Error as ReflectionError;

/// Lets tools such as `grpcurl` find the services of the protocol.
///
/// # Errors
/// See [`ReflectionError`].
pub fn with_reflection(mut server: GrpcServer) -> Result<GrpcServer, ReflectionError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(switchboard_api::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    server.add_standard_service(reflection().build_v1()?);
    server.add_standard_service(reflection().build_v1alpha()?);
    Ok(server)
}
