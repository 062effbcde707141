//! The variables of the daemon's environment that the configuration withholds from commands.

use crate::config::Config;

const ACCESS_KEY: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The variables with which a container platform or a web identity supplies credentials.
const INSTANCE: [&str; 7] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// Returns the variables that commands must not inherit. Credentials that the archive does not use are meant for commands.
pub fn withheld_variables(Config { archive, exec, .. }: &Config) -> Vec<String> {
    let is_s3 = archive.url.as_deref().is_some_and(|url| url.starts_with("s3://"));
    if !exec.withhold_archive_credentials || !is_s3 || archive.credentials_file.is_some() {
        return Vec::new();
    }
    let instance = INSTANCE.into_iter().filter(|_| archive.instance_credentials);
    ACCESS_KEY.into_iter().chain(instance).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_variables_that_the_archive_uses_are_withheld() {
        let mut config = Config::embedded("n1".parse().unwrap());
        config.exec.withhold_archive_credentials = true;
        assert!(withheld_variables(&config).is_empty());
        config.archive.url = Some("s3://bucket".to_owned());
        assert_eq!(withheld_variables(&config), ACCESS_KEY);
        config.archive.instance_credentials = true;
        assert_eq!(withheld_variables(&config)[ACCESS_KEY.len()..], INSTANCE);
        config.archive.credentials_file = Some("/etc/key".into());
        assert!(withheld_variables(&config).is_empty());
    }
}
