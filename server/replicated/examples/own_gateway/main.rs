//! Runs `gateway.rs` on one of the three stores. See docs/directory.md.
//!
//! ```text
//! own_gateway NAME SECRET_FILE LISTEN                      on a `Store` in ./data
//! NODE=1 PEERS=HOST:PORT,… [GROW_FROM=data] own_gateway …  as one copy of a `ReplicatedStore`
//! STORE=HOST:PORT,… own_gateway …                          on a cluster of servers
//! ```

mod gateway;

use std::{env, error::Error, process::ExitCode};

use axum::{Router, extract::WebSocketUpgrade, routing::get, serve::ListenerExt as _};
use jsonwebtoken::DecodingKey;
use switchboard_engine::{Directory, Options, Store};
use switchboard_replicated::{ClusterOptions, ReplicatedStore};
use switchboard_sdk::{Client, ClientOptions};
use tokio::signal::unix::{SignalKind, signal};

/// The largest body fits, however JSON escapes it.
const FRAME_BYTES_MAX: usize = 512 * 1024;

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [name, secret_file, listen] = &arguments[..] else {
        return Err("usage: own_gateway NAME SECRET_FILE LISTEN".into());
    };
    let secret = std::fs::read(secret_file).map_err(|error| format!("{secret_file}: {error}"))?;
    let login_key = DecodingKey::from_secret(secret.trim_ascii())?;
    let serve = async |directory| serve(directory, name, &login_key, listen).await;

    if let Ok(addresses) = env::var("STORE") {
        let addresses: Vec<String> = addresses.split(',').map(String::from).collect();
        return serve(Client::connect(&addresses, ClientOptions::default())?.into()).await;
    }
    let Ok(peers) = env::var("PEERS") else {
        return serve(Store::open("data", Options::default())?.into()).await;
    };
    let node: u64 = env::var("NODE").map_err(|_| "PEERS needs NODE")?.parse()?;
    let mut options =
        ClusterOptions::new(node, format!("data-{node}"), (1..).zip(peers.split(',')));
    if let Ok(dir) = env::var("GROW_FROM") {
        options = options.grow_from(dir);
    }
    let store = ReplicatedStore::start(options).await?;
    tokio::select! {
        served = serve(store.directory()) => served?,
        stopped = store.stopped() => stopped?,
    }
    Ok(store.close().await?)
}

/// Serves until a signal arrives.
async fn serve(
    directory: Directory,
    name: &str,
    login_key: &DecodingKey,
    listen: &str,
) -> Result<(), Box<dyn Error>> {
    let listener = tokio::net::TcpListener::bind(listen).await?;
    let gateway = directory.gateway(name).await?;
    let shared = gateway.clone();
    let login_key = login_key.clone();
    let accept = async move |request: WebSocketUpgrade| {
        let request = request.max_message_size(FRAME_BYTES_MAX);
        request.on_upgrade(|socket| gateway::serve(socket, shared, login_key))
    };
    let mut terminate = signal(SignalKind::terminate())?;
    println!("listening on ws://{}", listener.local_addr()?);
    let listener = listener.tap_io(|socket| drop(socket.set_nodelay(true)));
    tokio::select! {
        served = axum::serve(listener, Router::new().route("/", get(accept))) => served?,
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    Ok(gateway.close().await?)
}
