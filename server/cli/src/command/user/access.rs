//! `user access USER`, `user block|unblock|allow|forbid|clear USER OTHER…`

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::{Args, Subcommand, ValueEnum};
use switchboard_api::limits::BUDGET_REFILL_NS;
use switchboard_api::v1::change_access_request::Item;
use switchboard_api::v1::{
    AccessEntry, AccessPolicy, Budget, ChangeAccessRequest, GetAccessRequest, GetAccessResponse,
    ItemStatus,
};
use switchboard_api::validate;
use switchboard_output::format::{format_user, parse_user};
use switchboard_output::{CommandError, OutputFormat, object, row, table};
use switchboard_sdk::Client;

use crate::command::store_client::{StoreArgs, check_status};
use crate::limits::REVOCATION_TIMEOUT;

/// Show who may write to a user and what the user has used of each budget, or change the settings
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard user access alice
  switchboard user access alice --policy allowed_only
  switchboard user access support-bot --budget-factor 20")]
pub(crate) struct UserAccessArgs {
    /// User to show or change
    #[arg(value_parser = parse_user)]
    user: Bytes,
    /// Set who may write to the user
    #[arg(long)]
    policy: Option<PolicyArg>,
    /// Multiply all budgets of the user by N, and fill them; 1 is the default
    #[arg(long, value_name = "N")]
    budget_factor: Option<u32>,
    #[command(flatten)]
    store: StoreArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
#[value(rename_all = "snake_case")]
enum PolicyArg {
    ClusterDefault = AccessPolicy::ClusterDefault as isize,
    Everybody = AccessPolicy::Everybody as isize,
    AllowedOnly = AccessPolicy::AllowedOnly as isize,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessListCommand {
    /// Discard all that others send to a user, without telling them
    #[command(after_help = "Examples:\n  switchboard user block alice mallory")]
    Block(AccessListArgs),
    /// Take a block back
    #[command(after_help = "Examples:\n  switchboard user unblock alice mallory")]
    Unblock(AccessListArgs),
    /// Let others write to a user under the policy allowed_only; a block stays
    #[command(after_help = "Examples:\n  switchboard user allow alice bob carol --mutual")]
    Allow(AccessListArgs),
    /// Refuse the messages of others to a user under every policy; the user cannot change this
    #[command(after_help = "Examples:\n  switchboard user forbid alice mallory")]
    Forbid(AccessListArgs),
    /// Take `allow` and `forbid` back; a block stays
    #[command(after_help = "Examples:\n  switchboard user clear alice bob")]
    Clear(AccessListArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AccessListArgs {
    /// User whose access list changes
    #[arg(value_parser = parse_user)]
    user: Bytes,
    /// Senders
    #[arg(value_name = "OTHER", value_parser = parse_user, required = true)]
    others: Vec<Bytes>,
    /// Make the same change in the other direction
    #[arg(long)]
    mutual: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl UserAccessArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let Self { user, policy, budget_factor, store } = self;
        let client = store.connect_with_timeout(REVOCATION_TIMEOUT).await?;
        if policy.is_some() || budget_factor.is_some() {
            let user = user.clone();
            let policy = policy.map(|policy| policy as i32);
            change(&client, vec![Item { user, policy, budget_factor, ..Item::default() }]).await?;
        }
        let read =
            |after_user| client.get_access(GetAccessRequest { user: user.clone(), after_user });
        let mut access = read(Bytes::new()).await?;
        while access.more
            && let Some(last) = access.entries.last()
        {
            let page = read(last.user.clone()).await?;
            access.entries.extend(page.entries);
            access.more = page.more;
        }
        print_access(output, &access)
    }
}

fn print_access(output: OutputFormat, access: &GetAccessResponse) -> Result<(), CommandError> {
    let [policy, default_policy] =
        [access.policy(), access.default_policy()].map(|it| it.as_str_name().to_lowercase());
    let used = (0..).zip(&access.debts_ns).filter_map(|(index, debt_ns)| {
        let name = Budget::try_from(index).ok()?.as_str_name().to_lowercase();
        Some((name, debt_ns.div_ceil(BUDGET_REFILL_NS / 100)))
    });
    let entries = access.entries.iter().filter(|it| it.blocked() || it.allowed() || it.forbidden());
    let entries = entries.map(|it| {
        let blocked = it.blocked();
        let allowed = it.allowed();
        let forbidden = it.forbidden();
        object! { user: format_user(&it.user), blocked, allowed, forbidden }
    });
    let shown = object! {
        policy,
        default_policy,
        budget_factor: access.budget_factor,
        budgets_used_percent: used.collect::<BTreeMap<_, _>>(),
        entries: entries.collect::<Vec<_>>(),
    };
    output.print(&shown, |shown| {
        let mut list = table(["user", "blocked", "allowed", "forbidden"]);
        list.add_rows(
            shown.entries.iter().map(|it| row![it.user, it.blocked, it.allowed, it.forbidden]),
        );
        let mut budgets = table(["budget", "% used"]);
        budgets.add_rows(shown.budgets_used_percent.iter().map(|(name, used)| row![name, used]));
        format!(
            "policy: {} (the cluster's default is {})\n{list}\nbudget factor: {}\n{budgets}",
            shown.policy, shown.default_policy, shown.budget_factor
        )
    })
}

impl AccessListCommand {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let (args, blocked, allowed, forbidden) = match self {
            Self::Block(args) => (args, Some(true), None, None),
            Self::Unblock(args) => (args, Some(false), None, None),
            Self::Allow(args) => (args, None, Some(true), Some(false)),
            Self::Forbid(args) => (args, None, Some(false), Some(true)),
            Self::Clear(args) => (args, None, Some(false), Some(false)),
        };
        let item = |user: &Bytes, other: &Bytes| {
            let entries =
                vec![AccessEntry { user: other.clone(), blocked, allowed, forbidden, muted: None }];
            Item { user: user.clone(), entries, ..Item::default() }
        };
        let mut items = Vec::new();
        for other in &args.others {
            items.push(item(&args.user, other));
            items.extend(args.mutual.then(|| item(other, &args.user)));
        }
        let entries = items.len();
        change(&args.store.connect_with_timeout(REVOCATION_TIMEOUT).await?, items).await?;
        output.print_row(&object! { entries }, ["entries set"], row![entries])
    }
}

async fn change(client: &Client, items: Vec<Item>) -> Result<(), CommandError> {
    items.iter().try_for_each(validate::access_change).map_err(CommandError::usage)?;
    let request = ChangeAccessRequest { items, ..Default::default() };
    client.change_access(request).await?.iter().try_for_each(|result| match result.status() {
        ItemStatus::TooLarge => Err(CommandError::new("an access list is full: remove entries")),
        status => check_status(status),
    })
}
