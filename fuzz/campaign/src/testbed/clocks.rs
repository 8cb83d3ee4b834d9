//! The wall clocks of hosts. libfaketime adds an offset to the time that a process reads. The clock
//! of the machine and all monotonic clocks stay as they are.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use switchboard_harness::TestBinary;

const DAY_SECONDS: i64 = 86_400;

/// The clocks that can be wrong.
#[derive(Clone, Debug)]
pub(crate) struct HostClocks {
    library: PathBuf,
}

/// Returns the path of the library, in the version for programs with threads.
pub(crate) fn find_libfaketime() -> Result<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let dirs = [debian.as_str(), "/usr/lib64", "/usr/lib", "/usr/local/lib"];
    let paths = dirs.map(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1"));
    paths.into_iter().find(|path| path.is_file()).context("libfaketime is not installed")
}

impl HostClocks {
    pub(crate) fn create() -> Result<Self> {
        Ok(Self { library: find_libfaketime()? })
    }

    /// Sets how many seconds the clock of a host is ahead. Its process notices within two seconds.
    pub(crate) fn set_offset(&self, host: impl Display, seconds: i64) -> Result<()> {
        std::fs::write("clock.new", format!("{seconds:+}\n"))?;
        Ok(std::fs::rename("clock.new", format!("{host}.clock"))?)
    }

    /// The environment variables that give a process the clock of a host, as `NAME=VALUE`.
    pub(crate) fn variables_of(&self, host: impl Display) -> Vec<String> {
        vec![
            format!("LD_PRELOAD={}", self.library.display()),
            format!("FAKETIME_TIMESTAMP_FILE={host}.clock"),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ]
    }

    /// Fails if an offset has no effect on the binary, as with a statically linked one. The report
    /// would otherwise show clock steps that never happened. A login token shows the binary's time.
    pub(super) fn ensure_offsets_work(&self, binary: TestBinary, login_key: &str) -> Result<()> {
        let host = "probe";
        self.set_offset(host, 2 * DAY_SECONDS)?;
        let binary = binary.with_wrapper(["env"]).with_wrapper(self.variables_of(host));
        let token = binary.run(["token", "mint", "--user", "a", "--key", login_key])?;
        let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default())?;
        let expires = serde_json::from_slice::<serde_json::Value>(&claims)?["exp"].as_i64();
        let tomorrow = i64::try_from(SystemTime::UNIX_EPOCH.elapsed()?.as_secs())? + DAY_SECONDS;
        ensure!(
            expires > Some(tomorrow),
            "libfaketime has no effect on {}",
            binary.path().display()
        );
        Ok(())
    }
}
