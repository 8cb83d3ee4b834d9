//! An empty file in the data directory that records a fact, such as unfinished work, across a crash.

use std::io;

use switchboard_engine::internal::fs::write_atomic;
use switchboard_raft::Node;

/// The field is the name of the file.
#[derive(Clone, Copy, Debug)]
pub struct MarkerFile(pub &'static str);

impl MarkerFile {
    pub fn create(self, node: &Node) -> io::Result<()> {
        let options = node.options();
        write_atomic(&*options.files, &options.data_dir, self.0, &[])
    }

    pub fn exists(self, node: &Node) -> io::Result<bool> {
        let options = node.options();
        Ok(options.files.list(&options.data_dir)?.iter().any(|name| name == self.0))
    }

    pub fn remove(self, node: &Node) -> io::Result<()> {
        let options = node.options();
        options.files.remove(&options.data_dir.join(self.0))?;
        options.files.sync_dir(&options.data_dir)
    }

    #[must_use]
    pub fn explain_error(self, error: &io::Error) -> String {
        format!("cannot use the file `{}`: {error}", self.0)
    }
}
