//! Tests the shell functions that the fault-injection scripts share. They need a newer
//! bash than macOS has.

#![cfg(target_os = "linux")]

use std::process::Command;

use crate::support::{binary, text};

#[test]
fn a_failed_script_prints_the_errors_of_its_servers() {
    let script = r#"set -euo pipefail
        . scripts/cluster.sh
        start store "$binary" store --no-such-flag
        wait_for store '^ready'"#;
    let output = Command::new("bash")
        .args(["-c", script])
        .env("BINARY", binary().path())
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .output()
        .expect("bash is installed");
    let errors = text(&output.stderr);
    assert!(!output.status.success(), "{errors}");
    assert!(errors.contains("unexpected argument '--no-such-flag'"), "{errors}");
}
