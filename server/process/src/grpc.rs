//! The [gRPC server](switchboard_service::grpc) of a process, which also offers reflection.

pub use switchboard_service::grpc::*;
/// Why reflection cannot be offered: the descriptors of the services are not valid.
pub use tonic_reflection::server::Error as ReflectionError;

const DESCRIPTOR_SETS: [&[u8]; 5] = [
    switchboard_api::FILE_DESCRIPTOR_SET,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    tonic_types::pb::FILE_DESCRIPTOR_SET,
];

/// Lets tools such as `grpcurl` find the services of `server`, and decode the details of its errors.
///
/// # Errors
/// See [`ReflectionError`].
pub fn with_reflection(mut server: GrpcServer) -> Result<GrpcServer, ReflectionError> {
    let services = server.service_names();
    let reflection = || {
        let mut builder = tonic_reflection::server::Builder::configure();
        for descriptors in DESCRIPTOR_SETS {
            builder = builder.register_encoded_file_descriptor_set(descriptors);
        }
        for service in &services {
            builder = builder.with_service_name(*service);
        }
        builder
    };
    server.add_standard_service(reflection().build_v1()?);
    server.add_standard_service(reflection().build_v1alpha()?);
    Ok(server)
}
