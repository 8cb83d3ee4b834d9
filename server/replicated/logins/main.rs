//! A web application whose users stay logged in when it grows to three copies, and when one dies.
//!
//! Alone:        cargo run
//! Three times:  NODE=1 PEERS=127.0.0.1:7400,127.0.0.1:7500,127.0.0.1:7600 cargo run
//!               and the same with NODE=2 and NODE=3. With GROW_FROM=data, the earlier logins stay.
//!
//! Copy N serves http://127.0.0.1:300N, or the address in HTTP. Log in with any name and "secret".

use std::{env, error::Error};

use axum::{
    Form, Router,
    http::StatusCode,
    response::{Html, IntoResponse, Redirect, Response},
    routing::{get, post},
};
use serde::Deserialize;
use switchboard_engine::{AsyncValues, Options, Store};
use switchboard_replicated::{ClusterOptions, ReplicatedStore};
use switchboard_tower_sessions::EmbeddedSessions;
use tokio::signal::unix::{SignalKind, signal};
use tower_sessions::{Session, SessionManagerLayer};

const LOGIN_PAGE: &str = r#"<form method="post" action="/login">
  <label>Name <input name="name" required></label>
  <label>Password <input name="password" type="password" required></label>
  <button>Log in</button>
</form>"#;

/// The directory of the `Store` that the application begins with.
const STORE_DIR: &str = "data";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let node: u64 = env::var("NODE").map_or(Ok(1), |id| id.parse())?;
    let Ok(peers) = env::var("PEERS") else {
        let store =
            Store::open(STORE_DIR, Options::default()).map_err(|error| error.to_string())?;
        return serve(node, store.into(), std::future::pending::<()>()).await;
    };

    println!("copy {node} waits for {peers}");
    let peers = (1..).zip(peers.split(','));
    let mut options = ClusterOptions::new(node, format!("data-{node}"), peers);
    if let Ok(dir) = env::var("GROW_FROM") {
        options = options.grow_from(dir);
    }
    let store = ReplicatedStore::start(options).await.map_err(|error| error.to_string())?;
    let watched = store.clone();
    serve(node, store.clone().into(), async move { watched.stopped().await }).await?;
    Ok(store.close().await.map_err(|error| error.to_string())?)
}

/// Serves until a signal arrives, or the store has `stopped`.
async fn serve(
    node: u64,
    values: AsyncValues,
    stopped: impl Future<Output: Send> + Send + 'static,
) -> Result<(), Box<dyn Error>> {
    // Behind HTTPS, leave out `with_secure(false)`.
    let sessions =
        SessionManagerLayer::new(EmbeddedSessions::from_values(values)).with_secure(false);
    let app = Router::new()
        .route("/", get(greet))
        .route("/login", post(log_in))
        .route("/logout", post(log_out))
        .layer(sessions);

    let http = env::var("HTTP").unwrap_or(format!("127.0.0.1:{}", 3000 + node));
    let listener = tokio::net::TcpListener::bind(&http).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => {}
            _ = terminate.recv() => {}
            _ = stopped => {}
        }
    };
    println!("copy {node} serves http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, app).with_graceful_shutdown(stop).await?)
}

async fn greet(session: Session) -> Result<Response, StatusCode> {
    Ok(match session.get::<String>("user").await.map_err(unavailable)? {
        Some(user) => format!("Hello, {user}\n").into_response(),
        None => (StatusCode::UNAUTHORIZED, Html(LOGIN_PAGE)).into_response(),
    })
}

#[derive(Deserialize)]
struct Login {
    name: String,
    password: String,
}

async fn log_in(session: Session, Form(login): Form<Login>) -> Result<Redirect, StatusCode> {
    // A real application checks a hash of the user's password here.
    if login.password != "secret" {
        return Err(StatusCode::UNAUTHORIZED);
    }
    // An id from before the login may be known to others.
    session.cycle_id().await.map_err(unavailable)?;
    session.insert("user", login.name).await.map_err(unavailable)?;
    Ok(Redirect::to("/"))
}

async fn log_out(session: Session) -> Result<Redirect, StatusCode> {
    session.flush().await.map_err(unavailable)?;
    Ok(Redirect::to("/"))
}

fn unavailable(error: impl Error) -> StatusCode {
    eprintln!("{error}");
    StatusCode::SERVICE_UNAVAILABLE
}
