//! A story of an application that replaces its whole catalogue in one transaction of several MiB.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::seq::IndexedRandom as _;
use switchboard_campaign::checks::{Guarantee, RECOVERY_TIMEOUT};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::scene::{Scene, up_to_ms};
use crate::cluster::FOUNDERS;
use crate::host::Port;

const PAGES: usize = 7;
/// Every catalogue needs a long entry. The largest is also longer than a segment of the log.
const PAGE_BYTES: [usize; 4] = [300_000, 300_000, 300_000, 1_000_000];
/// Each page begins with the number of its edition.
const EDITION_DIGITS: usize = 8;
const EDITION_PAUSE_MS_MAX: u64 = 12_000;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

/// No reader may find pages of two editions, or an edition that an acknowledged one has replaced.
pub(super) async fn replace_catalogue(scene: Scene) -> Result<()> {
    let mut acknowledged = 0;
    // These may take effect at any later time.
    let mut unanswered = BTreeSet::new();
    let mut edition = 0;
    while !scene.have_faults_ended() {
        edition += 1;
        let (written, found_meanwhile) =
            tokio::join!(write_edition(scene, edition), read_edition_soon(scene));
        check_edition(scene, found_meanwhile.ok(), |found| {
            found == edition || found == acknowledged || unanswered.contains(&found)
        });
        match written {
            Ok(()) => acknowledged = edition,
            Err(error) => {
                tracing::info!("{} gives up edition {edition}: {error:#}", scene.user);
                unanswered.insert(edition);
            }
        }
        sleep(up_to_ms(EDITION_PAUSE_MS_MAX)).await;
        let found = read_edition(scene).await.ok();
        check_edition(scene, found, |found| found == acknowledged || unanswered.contains(&found));
    }
    let write_last = || async move {
        let written = write_edition(scene, edition + 1).await;
        written.map_err(|error| format!("a large transaction fails: {error:#}"))
    };
    scene.check_eventually(Guarantee::Recovery, RECOVERY_TIMEOUT, write_last).await;
    Ok(())
}

fn check_edition(scene: Scene, found: Option<u64>, is_possible: impl Fn(u64) -> bool) {
    if let Some(found) = found {
        scene.check(Guarantee::Values, is_possible(found), format!("edition {found} is outdated"));
    }
}

async fn write_edition(scene: Scene, edition: u64) -> Result<()> {
    let page_bytes = *PAGE_BYTES.choose(&mut rand::rng()).expect("there are sizes");
    let text = format!("{edition:0EDITION_DIGITS$}{}", "p".repeat(page_bytes - EDITION_DIGITS));
    let set = |key: &str| {
        format!("*3\r\n$3\r\nSET\r\n${}\r\n{key}\r\n${page_bytes}\r\n{text}\r\n", key.len())
    };
    let replies = run_on_pages(scene, set).await?;
    let is_whole = replies.iter().all(|reply| reply == "+OK");
    scene.check(
        Guarantee::Values,
        is_whole,
        format!("a transaction has run in parts: {replies:?}"),
    );
    Ok(())
}

/// Aims at the time in which a write is on its way.
async fn read_edition_soon(scene: Scene) -> Result<u64> {
    sleep(up_to_ms(100)).await;
    read_edition(scene).await
}

/// Returns 0 before the first edition.
async fn read_edition(scene: Scene) -> Result<u64> {
    let read_start = |key: &str| format!("GETRANGE {key} 0 {}\r\n", EDITION_DIGITS - 1);
    let replies = run_on_pages(scene, read_start).await?;
    ensure!(!replies.iter().any(|reply| reply.starts_with('-')), "a page is unreadable");
    let is_whole = replies.iter().all(|reply| *reply == replies[0]);
    scene.check(Guarantee::Values, is_whole, format!("a transaction is half done: {replies:?}"));
    Ok(if replies[0].is_empty() { 0 } else { replies[0].parse()? })
}

/// Sends a transaction with a command for each page to any node. Returns the replies to these commands.
async fn run_on_pages(scene: Scene, build_command: impl Fn(&str) -> String) -> Result<Vec<String>> {
    let mut request = "MULTI\r\n".to_owned();
    for page in 0..PAGES {
        request += &build_command(&format!("{{{}}}:{page}", scene.user));
    }
    request += "EXEC\r\n";
    timeout(TRANSACTION_TIMEOUT, exchange(&request)).await?
}

async fn exchange(request: &str) -> Result<Vec<String>> {
    let node = *FOUNDERS.choose(&mut rand::rng()).expect("there are founders");
    let mut stream = TcpStream::connect(node.address(Port::Redis)).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let mut replies = Vec::new();
    // `MULTI` and each queued command are confirmed. Then the array begins.
    let head_lines = 1 + PAGES + 1;
    while replies.len() < head_lines + PAGES {
        let line = lines.next_line().await?.context("the connection is closed")?;
        ensure!(replies.len() >= head_lines || !line.starts_with('-'), "{line}");
        if !line.starts_with('$') {
            replies.push(line);
        }
    }
    Ok(replies.split_off(head_lines))
}
