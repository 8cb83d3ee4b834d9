//! The application of `../visitors.py`, with tower-sessions and its store for Redis.

use axum::{Router, extract::Path, routing::get};
use tower_sessions::{Session, SessionManagerLayer, session};
use tower_sessions_redis_store::{RedisStore, fred::prelude::*};

async fn handle(session: Session, action: &str) -> Result<String, session::Error> {
    if let Some(user) = action.strip_prefix("login/") {
        session.cycle_id().await?;
        session.insert("user", user).await?;
    } else if action == "logout" {
        session.flush().await?;
    }
    let Some(user) = session.get::<String>("user").await? else { return Ok("anonymous".into()) };
    let mut count: u64 = session.get("count").await?.unwrap_or(0);
    if action == "add" {
        count += 1;
        session.insert("count", count).await?;
    }
    Ok(format!("{user} {count}"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let pool = Pool::new(Config::from_url(&std::env::var("REDIS_URL")?)?, None, None, None, 2)?;
    pool.init().await?;
    let route = get(|session: Session, Path(action): Path<String>| async move {
        handle(session, &action).await.unwrap_or_else(|error| error.to_string())
    });
    let sessions = SessionManagerLayer::new(RedisStore::new(pool));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    println!("http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, Router::new().route("/{*action}", route).layer(sessions)).await?)
}
