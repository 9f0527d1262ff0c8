//! Makes three named hosts for tests that follow a guide, and reads the guide's commands.

use std::ffi::OsString;
use std::path::Path;

use crate::faults::Who;
use crate::faults::hosts::Hosts;
use crate::prelude::*;

/// Three network namespaces on a bridge. Make it only after [`crate::faults::private::ran_in_child`].
pub struct Network {
    hosts: Hosts,
    names: [&'static str; 3],
}

const HOSTS: [Who; 3] = [Who::Coordinator, Who::Participant(0), Who::Participant(1)];

impl Network {
    /// Makes the hosts, and gives them these names in this process's private `/etc/hosts`.
    pub fn new(directory: &Path, names: [&'static str; 3]) -> Result<Self> {
        let (hosts, file) = (Hosts::join(directory, 2)?, directory.join("hosts"));
        let line = |(who, name)| format!("{} {name}\n", hosts.address(who).ip());
        std::fs::write(&file, String::from_iter(HOSTS.into_iter().zip(names).map(line)))?;
        program("mount --bind").arg(file).arg("/etc/hosts").output()?;
        Ok(Self { hosts, names })
    }

    /// The command prefix that runs a program on this host.
    pub fn inside(&self, name: &str) -> Result<Vec<OsString>> {
        let index = self.names.iter().position(|one| *one == name);
        Ok(self.hosts.inside(HOSTS[index.context("no such host")?]))
    }
}

/// The `sh` blocks under a `##` heading of a page in docs/operating.
pub fn commands(document: &str, heading: &str) -> Result<Vec<String>> {
    let text = std::fs::read_to_string(repository().join("docs/operating").join(document))?;
    Ok(markdown::blocks(
        markdown::section(&text, &format!("## {heading}"))?,
        "sh",
    ))
}
