//! What the servers of a seed write to standard error.

use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::limits::{LOG_LINES_PRINTED, LOG_LINES_QUOTED};

/// A directory with one file for each host. All processes of a host append to it.
pub(crate) struct ServerLogs(PathBuf);

impl ServerLogs {
    /// Without `kept_in`, the logs vanish with the seed.
    pub(super) fn create(kept_in: Option<&Path>) -> Result<Self> {
        let dir = kept_in.unwrap_or(Path::new("logs"));
        std::fs::create_dir_all(dir)?;
        Ok(Self(dir.to_owned()))
    }

    pub(crate) fn path(&self, host: impl Display) -> PathBuf {
        self.0.join(format!("{host}.log"))
    }

    pub(crate) fn open(&self, host: impl Display) -> Result<File> {
        Ok(File::options().create(true).append(true).open(self.path(host))?)
    }

    /// The few lines that an error quotes.
    pub(crate) fn last_lines(&self, host: impl Display) -> String {
        let lines = read_lines(&self.path(host));
        lines[lines.len().saturating_sub(LOG_LINES_QUOTED)..].join("\n")
    }

    /// The first panic and the end of each log.
    pub(crate) fn excerpts(&self) -> String {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        let mut text = String::new();
        for path in paths {
            let lines = read_lines(&path);
            let (earlier, end) = lines.split_at(lines.len().saturating_sub(LOG_LINES_PRINTED));
            let panic = earlier.iter().skip_while(|line| !line.contains("panicked at"));
            text += &format!("--- {}\n", path.display());
            text.extend(panic.take(LOG_LINES_PRINTED).chain(end).map(|line| format!("{line}\n")));
        }
        text
    }
}

fn read_lines(path: &Path) -> Vec<String> {
    let log = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&log).lines().filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn an_excerpt_has_the_end_of_a_log_and_a_panic_long_before() {
        let dir = tempfile::tempdir().unwrap();
        let logs = ServerLogs::create(Some(dir.path())).unwrap();
        let filler = "info\n".repeat(5 * LOG_LINES_PRINTED);
        write!(logs.open("store-1").unwrap(), "first\npanicked at x\n{filler}last\n").unwrap();
        let excerpt = logs.excerpts();
        assert!(excerpt.contains("store-1.log\npanicked at x\n"), "{excerpt}");
        assert!(excerpt.ends_with("info\nlast\n"), "{excerpt}");
        assert_eq!(excerpt.lines().count(), 1 + 2 * LOG_LINES_PRINTED);
    }
}
