//! Finds the access key of a bucket. Errors never quote a value.

use std::path::Path;

use object_store::aws::AwsCredential;

use super::Error;

/// The maximum size of a credentials file, in bytes.
const FILE_BYTES_MAX: usize = 64 << 10;
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// Reads the access key from `file`, or else from the environment. Returns `None` if there is no file and no variable.
pub(super) fn load(file: Option<&Path>) -> Result<Option<AwsCredential>, Error> {
    let Some(path) = file else {
        return assemble(&|name| std::env::var(name).ok())
            .map_err(|why| Error::other(format!("invalid credentials in the environment: {why}")));
    };
    let failed =
        |why: String| Error::other(format!("cannot use the credentials file {}: {why}", path.display()));
    let text = text::read_utf8(path, FILE_BYTES_MAX).map_err(|error| failed(text::with_causes(&error)))?;
    parse(&text).map(Some).map_err(failed)
}

/// Parses an environment file or an AWS credentials file. Of several profiles, only `default` is used.
fn parse(text: &str) -> Result<AwsCredential, String> {
    let lines = || text.lines().map(str::trim);
    let has_profiles = lines().filter(|line| line.starts_with('[')).count() > 1;
    let value = |name: &str| {
        let (mut is_selected, mut found) = (!has_profiles, None);
        for line in lines() {
            if line.starts_with('[') {
                is_selected = !has_profiles || line == "[default]";
            } else if let Some((key, value)) = line.strip_prefix("export ").unwrap_or(line).split_once('=')
                && is_selected
                && key.trim().eq_ignore_ascii_case(name)
            {
                let value = value.trim();
                let unquoted =
                    ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
                found = Some(unquoted.unwrap_or(value).to_owned());
            }
        }
        found
    };
    let place = if has_profiles { " in the profile [default]" } else { "" };
    assemble(&value)?.ok_or_else(|| format!("{KEY_ID} and {SECRET} are not set{place}"))
}

fn assemble(lookup: &dyn Fn(&str) -> Option<String>) -> Result<Option<AwsCredential>, String> {
    let value = |name: &str| match lookup(name).filter(|value| !value.is_empty()) {
        // The client panics if it cannot put a value in a header.
        Some(value) if !value.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => {
            Err(format!("{name} contains a character that is not printable ASCII"))
        }
        value => Ok(value),
    };
    match (value(KEY_ID)?, value(SECRET)?) {
        (Some(key_id), Some(secret_key)) => {
            Ok(Some(AwsCredential { key_id, secret_key, token: value(TOKEN)? }))
        }
        (None, None) => Ok(None),
        (None, Some(_)) => Err(format!("{KEY_ID} is not set")),
        (Some(_), None) => Err(format!("{SECRET} is not set")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_file_formats_are_read() {
        let rows = [
            (
                "AWS_ACCESS_KEY_ID=a\nexport AWS_SECRET_ACCESS_KEY=\"b=\"\r\nAWS_SESSION_TOKEN='c'",
                Ok("a b= c"),
            ),
            (
                "[backup]\naws_access_key_id = a\n# aws_access_key_id = x\naws_secret_access_key = b",
                Ok("a b "),
            ),
            (
                "[default]\naws_access_key_id=a\naws_secret_access_key=b\n[other]\naws_access_key_id=x",
                Ok("a b "),
            ),
            ("[one]\naws_access_key_id=a\naws_secret_access_key=hunter2\n[two]", Err("[default]")),
            ("AWS_SECRET_ACCESS_KEY=hunter2", Err("AWS_ACCESS_KEY_ID is not set")),
            ("AWS_ACCESS_KEY_ID=hunter2\u{7f}\nAWS_SECRET_ACCESS_KEY=b", Err("printable")),
            ("", Err("are not set")),
        ];
        for (text, expected) in rows {
            match (parse(text), expected) {
                (Ok(key), Ok(expected)) => {
                    assert_eq!(
                        [key.key_id, key.secret_key, key.token.unwrap_or_default()].join(" "),
                        expected
                    );
                }
                (Err(error), Err(part)) => {
                    assert!(error.contains(part) && !error.contains("hunter2"), "{error}")
                }
                (result, _) => panic!("{text:?}: {result:?}"),
            }
        }
    }
}
