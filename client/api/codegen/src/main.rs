//! Writes `client/api/src/generated` from the `.proto` files: `just proto`. With `--check` it
//! writes nothing and fails if the files are outdated.
//!
//! It compiles the files with protox, so `protoc` need not be installed.

mod rpcs;

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::ExitCode,
};

use prost::Message as _;
use protox::prost_reflect::DescriptorPool;

const PROTO_FILES: [&str; 22] = [
    "switchboard/v1/session.proto",
    "switchboard/v1/gateway.proto",
    "switchboard/v1/mailbox.proto",
    "switchboard/v1/cluster.proto",
    "switchboard/v1/peer.proto",
    "switchboard/v1/chat.proto",
    "switchboard/v1/delivery.proto",
    "switchboard/v1/drain.proto",
    "switchboard/v1/user.proto",
    "switchboard/v1/api_key.proto",
    "switchboard/v1/key.proto",
    "switchboard/v1/access.proto",
    "switchboard/v1/report.proto",
    "switchboard/v1/value.proto",
    "switchboard/v1/expiry.proto",
    "switchboard/v1/gateway_event.proto",
    "switchboard/v1/presence.proto",
    "switchboard/v1/split.proto",
    "switchboard/v1/cell.proto",
    "switchboard/v1/history.proto",
    "switchboard/v1/load.proto",
    "switchboard/device/v1/device.proto",
];

/// Devices use the messages of the protocol, but no gRPC.
const GRPC_ONLY: &str = "#[cfg(feature = \"grpc\")]";

/// `ClientFrame` was released with `Eq` and `Hash`, which prost does not derive for a message that
/// contains a list of messages.
const HASHABLE: [&str; 4] = [
    ".switchboard.device.v1.ClientFrame",
    ".switchboard.device.v1.KeyRequest",
    ".switchboard.v1.ChangeAccessRequest.Item",
    ".switchboard.v1.Report",
];

/// The message whose Rust type is not generated.
const HANDWRITTEN: &str = "LocateStreamResponse";

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let api = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let committed = api.join("src/generated");
    if env::args().nth(1).as_deref() != Some("--check") {
        generate(&api.join("proto"), &committed)?;
        return Ok(ExitCode::SUCCESS);
    }
    let fresh = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("target/generated");
    fs::create_dir_all(&fresh)?;
    generate(&api.join("proto"), &fresh)?;
    for entry in fs::read_dir(&fresh)? {
        let name = entry?.file_name();
        if fs::read(fresh.join(&name))? != fs::read(committed.join(&name)).unwrap_or_default() {
            eprintln!("{} is outdated: run `just proto`", committed.join(&name).display());
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn generate(proto: &Path, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let descriptors = protox::compile(PROTO_FILES, [proto])?;
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let pool = DescriptorPool::from_file_descriptor_set(descriptors.clone())?;
    let mut builder = tonic_prost_build::configure();
    for message in HASHABLE {
        builder = builder.type_attribute(message, "#[derive(Eq, Hash)]");
    }
    builder
        .bytes(".")
        .client_mod_attribute(".", GRPC_ONLY)
        .server_mod_attribute(".", GRPC_ONLY)
        .extern_path(format!(".switchboard.v1.{HANDWRITTEN}"), format!("crate::{HANDWRITTEN}"))
        .out_dir(out)
        .compile_fds(descriptors)?;
    let file = out.join("switchboard.v1.rs");
    let code = rpcs::share_client_calls(&fs::read_to_string(&file)?, &pool)?;
    fs::write(file, code + &rpcs::declare_methods(&pool)?)?;
    Ok(())
}
