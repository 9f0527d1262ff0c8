//! `covenant completion`: prints a completion script for a shell.

use clap_complete::Shell;

use crate::exit::{Exit, Failure};
use crate::output;

#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  source <(covenant completion bash)                       this shell only
  covenant completion bash > /etc/bash_completion.d/covenant
  covenant completion zsh > ~/.zfunc/_covenant")]
pub(crate) struct Args {
    /// The shell.
    #[arg(value_name = "SHELL", value_enum)]
    shell: Shell,
}

pub(crate) fn run(args: Args, mut command: clap::Command) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "covenant", &mut script);
    output::write(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}
