//! The file that carries everything a new machine needs.

use std::path::{Path, PathBuf};

use proto::NodeId;
use serde::{Deserialize, Serialize};

use super::archive::Files;
use super::servers::{Machine, Servers};
use super::settings::Settings;
use crate::Error;
use crate::files::{self, Owner};

/// The first line of every join file.
const TITLE: &str = "# taskd join file. It contains secrets: copy it securely, and delete it after use.\n";

/// The contents of a join file, in TOML. Unknown keys are ignored, so that later releases can add some.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct JoinFile {
    /// The machine that this file is for.
    pub(super) machine: Machine,
    /// The servers. `None` if `init` did not create the ensemble.
    pub(super) servers: Option<Servers>,
    /// The node on which `init` wrote this file. `None` if `invite` wrote it.
    pub(super) founder: Option<NodeId>,
    /// The time at which `init` wrote this file, if the founder had a single-node cluster to migrate.
    pub(super) migration_ms: Option<u64>,
    /// The addresses of other nodes.
    pub(super) nodes: Vec<String>,
    /// The sections of `taskd.toml` that all nodes share.
    pub(super) settings: String,
    /// The port on which the members serve HTTPS with their bundles, if they do.
    pub(super) https_port: Option<u16>,
    /// The contents of `access.toml`, if the cluster has access rules.
    pub(super) access: Option<String>,
    /// The files that the settings of the archive name.
    #[serde(flatten)]
    pub(super) archive: Files,
    /// The node's bundle. It is the last key, so that a truncated file is invalid.
    pub(super) bundle: String,
}

impl JoinFile {
    /// Returns the file that invites `machine`, without the bundle and the other files that it will contain.
    pub(super) fn draft(
        machine: &Machine,
        servers: Option<&Servers>,
        nodes: Vec<String>,
        settings: &Settings,
    ) -> Result<Self, Error> {
        Ok(Self {
            machine: machine.clone(),
            servers: servers.cloned(),
            founder: None,
            migration_ms: None,
            nodes,
            settings: settings.shared()?,
            https_port: settings.https_port(),
            access: None,
            archive: Files::default(),
            bundle: String::new(),
        })
    }

    /// Returns the server list and the machine's index in it, if the machine runs a server.
    pub(super) fn server(&self) -> Option<(&Servers, usize)> {
        let servers = self.servers.as_ref()?;
        Some((servers, servers.position(&self.machine.name)?))
    }

    pub(super) fn read(path: &Path) -> Result<Self, Error> {
        Self::parse(&files::read_existing(path)?).map_err(|reason| {
            Error::Usage(format!(
                "{} is not a complete join file ({reason}): copy the file that `taskd cluster init` or `invite` \
                 wrote",
                path.display()
            ))
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        text::check_toml_depth(text).map_err(|error| error.to_string())?;
        // The complete error would quote a line, which may be part of the private key.
        let file: Self =
            toml::from_str(&text.replace("\r\n", "\n")).map_err(|error| error.message().to_owned())?;
        certificates::Bundle::read(file.bundle.as_bytes()).map_err(|error| error.to_string())?;
        Ok(file)
    }

    /// Writes `NAME.join` to the current directory. Under sudo, the file belongs to the calling user, who can
    /// then copy it with their own SSH key.
    pub(super) fn write(&self) -> Result<PathBuf, Error> {
        let path = PathBuf::from(format!("{}.join", self.machine.name));
        let id = |name| std::env::var(name).ok()?.parse().ok();
        let owner = id("SUDO_UID").zip(id("SUDO_GID")).map(|(uid, gid)| Owner { uid, gid });
        files::write_secret(&path, &self.encode()?, owner)?;
        Ok(path)
    }

    fn encode(&self) -> Result<String, Error> {
        Ok(format!("{TITLE}{}", toml::to_string_pretty(self).map_err(Error::of)?))
    }

    /// Returns the operator's next step.
    pub(super) fn instruction(&self) -> String {
        let Machine { name, host } = &self.machine;
        format!("copy {name}.join to {host}, and run there: sudo taskd cluster join {name}.join")
    }
}

#[cfg(test)]
mod tests {
    use certificates::{Authority, Participant};

    use super::*;

    #[test]
    fn a_copy_is_read_completely_or_rejected() {
        const NOW_MS: u64 = 1_800_000_000_000;
        let node = Participant::Node("b".parse().unwrap());
        let file = JoinFile {
            machine: "b=y".parse().unwrap(),
            servers: Some("a=x b=y c=z".parse().unwrap()),
            founder: Some("a".parse().unwrap()),
            migration_ms: Some(NOW_MS),
            nodes: vec!["x:10601".to_owned()],
            settings: "[tasks]\non_failure = '''echo \"\"\" \\n'''\n".to_owned(),
            https_port: Some(10_680),
            access: Some("operator = [\"user:root\"]\n".to_owned()),
            archive: Files { credentials: Some("aws_access_key_id = a\n".to_owned()), ca: None },
            bundle: Authority::new(NOW_MS).unwrap().issue(&node, 1, NOW_MS).unwrap().bundle,
        };
        let text = file.encode().unwrap();
        for copy in [text.clone(), text.replace('\n', "\r\n"), format!("\u{feff}{text}later = 1\n")] {
            assert!(JoinFile::parse(&copy).is_ok_and(|read| read == file));
        }
        for end in 0..text.trim_end().len() {
            assert!(JoinFile::parse(&text[..end]).is_err(), "{end}");
        }
    }
}
