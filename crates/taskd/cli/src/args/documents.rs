//! Grammar of `taskd completions` and `taskd man`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::values::path;

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for
    #[arg(value_enum, ignore_case = true)]
    pub(crate) shell: Shell,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

impl From<Shell> for clap_complete::Shell {
    fn from(shell: Shell) -> Self {
        match shell {
            Shell::Bash => Self::Bash,
            Shell::Zsh => Self::Zsh,
            Shell::Fish => Self::Fish,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Directory to write the pages to; created if it does not exist
    #[arg(value_name = "DIR", value_parser = path())]
    pub(crate) dir: PathBuf,
}
