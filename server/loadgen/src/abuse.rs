//! Tests the limits of a user: accounts use the protocol as hard as they can, while the friends of
//! their victims keep writing.
//!
//! ```text
//!  victims greet friends │ calm phase │ loud phase │ offline victims fetch
//!  friends               ├─────────────────────────┤
//!  accounts                           ├────────────┤
//! ```

mod accounts;
mod activity;
mod friends;
mod report;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use clap::{Args, ValueEnum as _};
use futures::future::LocalBoxFuture;
use switchboard_api::device::v1::{ClientFrame, Hello, client_frame, server_frame};
use switchboard_api::frame;
use switchboard_sdk::Client;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep_until;

use self::activity::AbuseActivity;
use self::friends::Friends;
use self::report::StoreContents;
use crate::limits::ABUSE_DRAIN_TIMEOUT;
use crate::load::device::{MessageId, READ_BYTES, next_frame};
use crate::load::users::random_id_prefix;
use crate::options::{GatewayOptions, number, seconds};
use crate::{LoadError, LoginTokens};

pub use self::report::AbuseReport;

/// Maximum number of loud accounts, and of victims. An account has 16 connections.
const ABUSE_USERS_MAX: usize = 1_000;

/// Options of the test of a user's limits.
#[derive(Debug, Clone, Args)]
pub struct AbuseOptions {
    #[command(flatten)]
    gateways: GatewayOptions,
    /// Number of loud accounts
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = number(1, ABUSE_USERS_MAX))]
    accounts: usize,
    /// Number of victims, each with one friend
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = number(2, ABUSE_USERS_MAX))]
    victims: usize,
    /// Messages per second between all friends and victims together
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = number(1_u32, 10_000))]
    rate: u32,
    /// Length of the calm phase, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "10", value_parser = seconds)]
    calm: Duration,
    /// Length of the loud phase, in seconds or with a unit
    #[arg(long = "seconds", value_name = "TIME", default_value = "30", value_parser = seconds)]
    loud: Duration,
    /// What the accounts do [default: everything]
    #[arg(long, value_name = "A[,A]", value_delimiter = ',')]
    only: Vec<AbuseActivity>,
}

/// Runs both phases. `budgets` has the hourly amounts of the gateways, by the names of the settings.
pub fn run_abuse<'a>(
    options: &'a AbuseOptions,
    tokens: LoginTokens,
    store: &'a Client,
    budgets: &'a BTreeMap<String, u64>,
) -> LocalBoxFuture<'a, Result<AbuseReport, LoadError>> {
    Box::pin(async move {
        let population = Arc::new(Population {
            gateways: options.gateways.tcp_addresses()?,
            tokens,
            run_id: random_id_prefix(),
            accounts: options.accounts,
            victims: options.victims,
            ttl: options.calm + options.loud + 2 * ABUSE_DRAIN_TIMEOUT,
        });
        let mut activities = AbuseActivity::value_variants().to_vec();
        activities.retain(|it| options.only.is_empty() || options.only.contains(it));
        let friends = Friends::connect(population.clone()).await?;
        let loud_at = Instant::now() + options.calm;
        let end = loud_at + options.loud;
        let loud_phase = async {
            sleep_until(loud_at.into()).await;
            let before = StoreContents::read(store).await?;
            let totals = accounts::run(population, activities, end).await?;
            let elapsed = loud_at.elapsed();
            let growth = StoreContents::read(store).await?.growth_since(before);
            Ok::<_, LoadError>((totals, growth, elapsed))
        };
        let (loud_result, ()) = tokio::join!(loud_phase, friends.converse(options.rate, end));
        let (totals, growth, elapsed) = loud_result?;
        let friends = friends.finish(loud_at).await?;
        Ok(AbuseReport::new(options, elapsed, budgets, friends, totals, growth))
    })
}

/// The users of a run. Their names are new in each run, so their budgets are full.
struct Population {
    gateways: Vec<String>,
    tokens: LoginTokens,
    run_id: u64,
    accounts: usize,
    victims: usize,
    /// Of all messages. None expires during the run.
    ttl: Duration,
}

impl Population {
    fn account(&self, number: usize) -> Bytes {
        format!("loud-{:08x}-{number}", self.run_id as u32).into()
    }

    fn victim(&self, number: usize) -> Bytes {
        format!("victim-{:08x}-{}", self.run_id as u32, number % self.victims).into()
    }

    fn friend(&self, number: usize) -> Bytes {
        format!("friend-{:08x}-{number}", self.run_id as u32).into()
    }

    fn gateway(&self, number: usize) -> &str {
        &self.gateways[number % self.gateways.len()]
    }

    fn hello(&self, user: Bytes, device: u32) -> Result<Hello, LoadError> {
        Ok(Hello { token: self.tokens.token(&user)?, user, device, ..Hello::default() })
    }

    fn login_error(&self, device: usize, source: io::Error) -> LoadError {
        LoadError::Login { device, gateway: self.gateway(device).to_owned(), source }
    }
}

/// The number stands first, because an id that ends in zeros is always traced.
fn join_id(number: u64, series: u64) -> MessageId {
    (u128::from(number) << 64 | u128::from(series)).to_be_bytes()
}

/// Returns the number and the series.
fn split_id(id: &[u8]) -> Option<(u64, u64)> {
    let id = u128::from_be_bytes(id.try_into().ok()?);
    Some(((id >> 64) as u64, id as u64))
}

/// A connection that writes any frame, and does nothing by itself.
struct FrameConnection {
    stream: TcpStream,
    input: BytesMut,
    output: BytesMut,
}

impl FrameConnection {
    async fn open(address: &str, hello: Hello) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Self { stream, input: BytesMut::new(), output: BytesMut::new() };
        connection.queue(client_frame::Frame::Hello(hello))?;
        Ok(connection)
    }

    fn queue(&mut self, frame: client_frame::Frame) -> io::Result<()> {
        frame::encode(&ClientFrame { frame: Some(frame) }, &mut self.output)
            .map_err(io::Error::other)
    }

    /// Writes the queued frames while it waits.
    async fn receive(&mut self) -> io::Result<server_frame::Frame> {
        loop {
            if let Some(frame) = next_frame(&mut self.input)? {
                return Ok(frame);
            }
            self.input.reserve(READ_BYTES);
            let (mut reader, mut writer) = self.stream.split();
            let bytes = tokio::select! {
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => written?,
                read = reader.read_buf(&mut self.input) => read?,
            };
            if bytes == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
