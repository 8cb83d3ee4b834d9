//! A shop releases the stock of an abandoned cart, and sends an e-mail for an unread message. Its
//! worker dies once before it acknowledges, so each notice comes twice. The e-mail is only printed.
//!
//! `cargo run -p switchboard-engine --example expiries`

use std::{error::Error, io::Write, time::Duration};

use switchboard_engine::{
    Batch, ExpiredValue, Expiry, Options, Store, TakeOptions, ValueError,
    directory::{MissedDeadline, SendOptions},
};

type Fallible<T = ()> = Result<T, Box<dyn Error>>;

/// How long a cart lives, and how long a message may stay unread. A shop would take minutes.
const PATIENCE: Duration = Duration::from_millis(200);
/// Notices wait this long for a worker, so the shop remembers handled ones for longer.
const NOTICE_LIFETIME: Duration = Duration::from_hours(7 * 24);
const MARK_LIFETIME: Duration = Duration::from_hours(8 * 24);
/// A real worker needs a lease in which it can handle all that it has taken.
const LEASE: Duration = Duration::from_millis(100);

fn main() -> Fallible {
    run(&mut std::io::stdout())
}

pub(crate) fn run(out: &mut impl Write) -> Fallible {
    let dir = tempfile::tempdir()?;
    let store = Store::open(dir.path(), Options::default())?;
    let carts = store.values().in_namespace("carts");
    let directory = store.directory();
    carts.keep_expired(NOTICE_LIFETIME)?;
    store.values().in_namespace("stock").put("tea", "10", Expiry::Never)?;

    let anns_version = reserve(&store, "ann", "tea", Duration::from_hours(1))?;
    reserve(&store, "bob", "tea", PATIENCE)?;
    writeln!(out, "ann and bob have tea in their carts, and {} are left", count(&store, "tea")?)?;
    // After the expiry, this would fail with a conflict, and the cart would give a notice.
    carts.delete_if_version("ann", anns_version)?;
    writeln!(out, "ann has bought hers")?;
    let deadline = SendOptions::new().ack_within(PATIENCE).note("your cart is waiting");
    directory.send_with(("shop", 1), 1, "bob", "still want that tea?", deadline)?;

    let take = TakeOptions::new().lease(LEASE);
    for dies_before_ack in [true, false] {
        let expired = carts.take_expired(take)?;
        for cart in &expired {
            release_stock(&store, cart, out)?;
        }
        let missed = directory.take_expired(take)?;
        for message in &missed {
            send_email(&store, message, out)?;
        }
        if dies_before_ack {
            writeln!(out, "the worker dies before it acknowledges")?;
            continue;
        }
        carts.ack_expired(&expired)?;
        directory.ack_expired(&missed)?;
    }
    writeln!(out, "both notices are acknowledged, and {} are left", count(&store, "tea")?)?;
    Ok(store.close()?)
}

/// Moves one item from the stock into a new cart, in one step. Returns the cart's version.
fn reserve(store: &Store, cart: &str, item: &str, lifetime: Duration) -> Fallible<u64> {
    let mut batch = Batch::new();
    batch.in_namespace("stock").increment(item, -1, Expiry::Never);
    batch.in_namespace("carts").require_absent(cart).put(cart, item, lifetime);
    Ok(store.values().apply(&batch)?)
}

/// Records the notice's receipt and releases the stock in one step. A repeated notice has the same
/// receipt, so it releases nothing.
fn release_stock(store: &Store, cart: &ExpiredValue, out: &mut impl Write) -> Fallible {
    let name = String::from_utf8_lossy(cart.key());
    let mark = cart.receipt().to_string();
    let mut batch = Batch::new();
    batch.in_namespace("released").require_absent(&mark).put(&mark, "", MARK_LIFETIME);
    batch.in_namespace("stock").increment(&**cart.value(), 1, Expiry::Never);
    match store.values().apply(&batch) {
        Ok(_) => writeln!(out, "{name}'s cart has expired, and its stock is released")?,
        Err(ValueError::Conflict { .. }) => writeln!(out, "{name}'s cart was released before")?,
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// No step can both send an e-mail and write a mark. The mark comes last, so a crash between the
/// two repeats the e-mail and never loses it. Pass `mark` to your mail service as the key against
/// repeats, if it takes one.
fn send_email(store: &Store, message: &MissedDeadline, out: &mut impl Write) -> Fallible {
    let to = String::from_utf8_lossy(message.recipient());
    let mark = message.receipt().to_string();
    let marks = store.values().in_namespace("mailed");
    if marks.get(&mark)?.is_some() {
        return Ok(writeln!(out, "{to} has got that e-mail before")?);
    }
    writeln!(out, "e-mail to {to}: {}", String::from_utf8_lossy(message.note()))?;
    marks.put(&mark, "", MARK_LIFETIME)?;
    Ok(())
}

fn count(store: &Store, item: &str) -> Fallible<String> {
    let number = store.values().in_namespace("stock").get(item)?.ok_or("no such item")?;
    Ok(String::from_utf8(number.to_vec())?)
}
