//! Parses references to secrets.

use proto::task::secret;
use sections::{Field, Problems, Section};

pub(super) const SECRET: &str = r#"{ secret = "FILE" }"#;

/// Takes a user and the name of the secret that contains the password, from the given keys.
pub(super) fn login(
    section: &mut Section<'_, '_>,
    [user, password]: [&'static str; 2],
    problems: &mut Problems<'_>,
) -> Option<(String, String)> {
    match (section.take(user), section.take(password)) {
        (Some(user), Some(password)) => {
            let user = user.text(problems, "a user name").map(str::to_owned);
            user.zip(secret(&password, problems))
        }
        (Some(field), None) | (None, Some(field)) => {
            field.reject(problems, format!("{user} and {password} must be set together"));
            None
        }
        (None, None) => None,
    }
}

/// Parses `{ secret = "FILE" }`. An error never quotes a string in its place, which would be the credential itself.
pub(super) fn secret(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<String> {
    let mut table = field.table(problems, SECRET)?;
    let name = table.take("secret");
    table.end(problems);
    let Some(name) = name else {
        field.reject(problems, format!("expected {SECRET}"));
        return None;
    };
    name.parsed(problems, "a file name", |name| {
        secret::check_file(name).map(|()| name.to_owned()).map_err(|_| {
            "invalid secret name: expected the name of a file in the notify subdirectory of exec.secrets, \
             without a slash or a leading dot"
        })
    })
}
