//! `completions SHELL`

use clap::Args;
use clap_complete::Shell;
use switchboard_output::CommandError;

/// Print a completion script for a shell
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard completions bash > /etc/bash_completion.d/switchboard
  switchboard completions zsh > \"${fpath[1]}/_switchboard\"
  switchboard completions fish > ~/.config/fish/completions/switchboard.fish")]
pub(crate) struct CompletionsCommand {
    /// Shell that will load the script
    shell: Shell,
}

impl CompletionsCommand {
    /// Prints the completion script for `cli`.
    pub(crate) fn run(self, mut cli: clap::Command) -> Result<(), CommandError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut cli, "switchboard", &mut script);
        std::io::Write::write_all(&mut std::io::stdout().lock(), &script)
            .map_err(|error| CommandError::write_output(&error))
    }
}
