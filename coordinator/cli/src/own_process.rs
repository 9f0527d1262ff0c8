//! Child processes of this command, mostly itself.

use std::io;
use std::path::Path;
use std::process::Command;

/// This program, with none of the configuration that the caller's environment holds; what it logs stays as it is asked for.
pub(crate) fn command() -> io::Result<Command> {
    Ok(command_of(&std::env::current_exe()?))
}

/// The same for another program.
pub(crate) fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("COVENANT_") && name != crate::logging::FILTER_VARIABLE {
            command.env_remove(&variable);
        }
    }
    command
}
