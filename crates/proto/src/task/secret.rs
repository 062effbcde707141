//! Secrets: environment variables that are set to the contents of files on the node that runs a command. A task contains only the
//! file names, so the values are never sent to the cluster.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{ExecPayload, TaskSpec};

/// The `taskd task submit` flag that requests a secret. Nodes announce it like a [`Capability`](super::Capability), and once more with
/// the name of each secret file that they have.
pub const FLAG: &str = "--secret";

/// Upper bound on the secrets of one command.
pub const COUNT_MAX: usize = 32;

/// Upper bound on the files of variables of one command.
pub const ENV_FILES_MAX: usize = 8;

/// Upper bound on the length of a file's name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;

/// Returns the capability that a node needs for a command with this secret, such as `--secret vault-db`.
pub fn ability(file: &str) -> String {
    format!("{FLAG} {file}")
}

/// Returns the file that a capability names. The inverse of [`ability`].
pub fn file_of(ability: &str) -> Option<&str> {
    ability.strip_prefix(FLAG)?.strip_prefix(' ')
}

/// Validates the name of a secret's file, which must not refer to anything outside the node's secrets directory.
///
/// # Errors
/// The name is empty or too long, begins with a dot, or contains a slash or a control character.
pub fn check_file(name: &str) -> Result<(), String> {
    let wrong = if name.is_empty() {
        "must not be empty"
    } else if name.len() > NAME_BYTES_MAX {
        "must not be longer than 128 bytes"
    } else if name.starts_with('.') {
        "must not start with a dot"
    } else if name.contains('/') {
        "must not contain a slash"
    } else if name.contains(char::is_control) {
        "must not contain control characters"
    } else {
        return Ok(());
    };
    Err(format!("secret name {name:?} {wrong}: use the name of a file in the nodes' exec.secrets directory"))
}

/// Validates the number, the variable names and the file names of a command's secrets and files of variables.
///
/// # Errors
/// Returns a message that describes the first problem.
pub fn check(payload: &ExecPayload) -> Result<(), String> {
    let secrets = &payload.secrets;
    if secrets.len() > COUNT_MAX {
        return Err(format!("too many secrets for one command ({}, maximum {COUNT_MAX})", secrets.len()));
    }
    for (variable, file) in secrets {
        if variable.is_empty() || variable.starts_with("TASKD_") || variable.contains(['=', '\0']) {
            return Err(format!(
                "invalid variable name {variable:?} for a secret: the name must not be empty, contain \
                 '=' or start with TASKD_"
            ));
        }
        if payload.env.contains_key(variable) {
            return Err(format!(
                "variable {variable} is set to both a value and a secret: remove one of them"
            ));
        }
        check_file(file)?;
    }
    let count = payload.env_files.len();
    if count > ENV_FILES_MAX {
        return Err(format!("too many files in env_file ({count}, maximum {ENV_FILES_MAX})"));
    }
    payload.env_files.iter().try_for_each(|file| check_file(file).map_err(|why| format!("env_file: {why}")))
}

/// Returns true if the task is a command with the field [`ExecPayload::env_files`].
pub(crate) fn has_env_files(spec: &TaskSpec) -> bool {
    #[derive(Deserialize)]
    struct Command {
        env_files: Option<IgnoredAny>,
    }
    let text = (spec.kind == "exec").then(|| str::from_utf8(&spec.payload).ok()).flatten();
    // The search avoids parsing most commands.
    let command = text.filter(|text| text.contains("env_files")).map(serde_json::from_str::<Command>);
    matches!(command, Some(Ok(Command { env_files: Some(_) })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_a_secret() {
        for good in ["vault-db", "a", "db.password", "with space", "ключ"] {
            assert_eq!(check_file(good), Ok(()), "{good:?}");
        }
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for (bad, says) in [
            ("", "must not be empty"),
            (".", "dot"),
            ("..", "dot"),
            (".hidden", "dot"),
            ("../shadow", "dot"),
            ("a/b", "slash"),
            ("/etc/shadow", "slash"),
            ("a\nb", "control"),
            ("a\0b", "control"),
            (long.as_str(), "longer"),
        ] {
            let error = check_file(bad).unwrap_err();
            assert!(error.contains(says), "{bad:?}: {error}");
        }
    }

    #[test]
    fn what_a_command_may_ask_for() {
        let payload = |secrets: &[(&str, &str)]| ExecPayload {
            env: [("COLOUR".to_owned(), "blue".to_owned())].into(),
            secrets: secrets.iter().map(|(name, file)| ((*name).to_owned(), (*file).to_owned())).collect(),
            ..ExecPayload::default()
        };
        assert_eq!(check(&payload(&[("DB_PASSWORD", "vault-db"), ("OTHER", "vault-db")])), Ok(()));
        for (secrets, says) in [
            (&[("TASKD_TOKEN", "f")][..], "TASKD_TOKEN"),
            (&[("", "f")], "must not be empty"),
            (&[("A=B", "f")], "contain '='"),
            (&[("COLOUR", "f")], "both a value and a secret"),
            (&[("A", "../f")], "must not start with a dot"),
        ] {
            let error = check(&payload(secrets)).unwrap_err();
            assert!(error.contains(says), "{secrets:?}: {error}");
        }
        for (files, says) in [(vec!["../f"], "env_file: secret name"), (vec!["f"; 9], "too many files")] {
            let env_files = files.into_iter().map(str::to_owned).collect();
            assert!(check(&ExecPayload { env_files, ..payload(&[]) }).unwrap_err().contains(says));
        }
        let mut many = payload(&[]);
        many.secrets = (0..=COUNT_MAX).map(|n| (format!("S{n}"), "f".to_owned())).collect();
        assert!(check(&many).unwrap_err().contains("too many secrets for one command (33, maximum 32)"));
    }
}
