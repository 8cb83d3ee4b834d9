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
mod connection;
mod friends;
mod population;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum as _};
use switchboard_sdk::Client;
use tokio::time::sleep_until;

use self::activity::AbuseActivity;
use self::friends::Friends;
use self::population::Population;
pub use self::report::AbuseReport;
use self::report::StoreContents;
use crate::limits::{ABUSE_DRAIN_TIMEOUT, ABUSE_USERS_MAX};
use crate::load::users::random_id_prefix;
use crate::options::{GatewayOptions, number, seconds};
use crate::{LoadError, LoginTokens};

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
    /// Length of the calm phase, in seconds
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds)]
    calm: Duration,
    /// Length of the loud phase, in seconds
    #[arg(long = "seconds", value_name = "S", default_value = "30", value_parser = seconds)]
    loud: Duration,
    /// What the accounts do [default: everything]
    #[arg(long, value_name = "A[,A]", value_delimiter = ',')]
    only: Vec<AbuseActivity>,
}

/// Runs both phases. `budgets` has the hourly amounts of the gateways, by the names of the settings.
pub async fn run_abuse(
    options: &AbuseOptions,
    tokens: LoginTokens,
    store: &Client,
    budgets: &BTreeMap<String, u64>,
) -> Result<AbuseReport, LoadError> {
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
        Ok::<_, LoadError>((totals, StoreContents::read(store).await?.growth_since(before)))
    };
    let (loud_result, ()) = tokio::join!(loud_phase, friends.converse(options.rate, end));
    let (totals, growth) = loud_result?;
    let friends = friends.finish(loud_at).await?;
    Ok(AbuseReport::new(options.accounts, options.loud, budgets, friends, totals, growth))
}
