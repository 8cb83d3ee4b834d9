//! `bench replay FILE`

use std::path::{Path, PathBuf};

use clap::Args;
use switchboard_loadgen::replay::{Corpus, ReplayOptions, read_corpus, run_replay, write_corpus};
use switchboard_output::{CommandError, ErrorContext, OutputFormat};

use super::args::TokenArgs;
use super::load_error;
use super::write_and_print_report;

/// Replay recorded conversations between connected devices, and check that no message is lost
///
/// Every user of the file gets a device with a connection of its own. Conversations run in
/// parallel, each with its messages in order. Users go offline and come back: half of them log out,
/// the other half lose their connection. At the end, every message must have been accepted and
/// delivered: once, unchanged and in order. Every receipt must have arrived too. Recipients mark a
/// message as read if they answer later in the same conversation.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench replay conversations.jsonl.gz
  switchboard bench replay conversations.jsonl.gz --limit 10000 \\
      --speedup 40 --output json
  switchboard bench replay conversations.jsonl \\
      --gateway 127.0.0.1:7410,ws://127.0.0.1:7412

  pip download --no-deps chitchat-dataset==0.9.0
  unzip chitchat_dataset-0.9.0-*.whl
  switchboard bench replay chitchat_dataset/dataset.json
  switchboard bench replay chitchat_dataset/dataset.json \\
      --convert chitchat.jsonl.gz")]
pub(crate) struct BenchReplayArgs {
    /// JSON lines {"conversation", "n", "at", "from", "to", "text"}, or the dataset.json of the
    /// PyPI package chitchat-dataset; gzipped or not. `conversation` is a name, `n` counts its
    /// messages from 0, and `at` is in Unix seconds
    file: PathBuf,
    #[command(flatten)]
    options: ReplayOptions,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Replay only the first conversations, up to this many messages
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write FILE as JSON lines to OUT (gzipped if it ends in .gz) instead of replaying it
    #[arg(long, value_name = "OUT")]
    pub(super) convert: Option<PathBuf>,
}

impl BenchReplayArgs {
    pub(super) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let corpus = self.read_corpus()?;
        if let Some(out) = &self.convert {
            return convert(&corpus, out);
        }
        let report =
            run_replay(corpus, &self.options, &self.tokens.load()?).await.map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "replay", &report)
    }

    fn read_corpus(&self) -> Result<Corpus, CommandError> {
        let corpus = read_corpus(&self.file).map_err(CommandError::new)?;
        let corpus = match self.limit {
            Some(messages_max) => corpus.limit(messages_max),
            None => corpus,
        };
        if corpus.messages() == 0 {
            return Err(CommandError::new(format!("{} has no messages", self.file.display())));
        }
        Ok(corpus)
    }
}

fn convert(corpus: &Corpus, out: &Path) -> Result<(), CommandError> {
    write_corpus(corpus, out).context(format_args!("cannot write {}", out.display()))?;
    eprintln!(
        "wrote {} messages of {} conversations between {} users to {}",
        corpus.messages(),
        corpus.conversations(),
        corpus.users(),
        out.display()
    );
    Ok(())
}
