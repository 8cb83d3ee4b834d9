//! Runs the examples whose output the manual shows.

#[allow(dead_code, reason = "the test calls `run` in place of `main`")]
#[path = "../../examples/expiries.rs"]
mod expiries;

#[test]
fn the_shop_releases_a_cart_and_sends_an_email_once_as_the_manual_shows() {
    let mut printed = Vec::new();
    expiries::run(&mut printed).unwrap();
    let printed = String::from_utf8(printed).unwrap();
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/expiries.md");
    let page = std::fs::read_to_string(page).unwrap();
    assert!(page.contains(&format!("```text\n{printed}```")), "{printed}");
}
