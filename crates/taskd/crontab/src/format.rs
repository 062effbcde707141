//! Detection of a crontab's format and owner.

use std::path::Path;

use crate::line::{self, Line};
use crate::{Error, File, Format, Machine, Options, time};

/// The properties that determine how cron reads a file.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    /// The user of all jobs. `None` for a system crontab.
    pub(crate) owner: Option<&'a str>,
    /// The part of the schedules' names that identifies the file.
    pub(crate) stem: &'a str,
    /// Whether only the content suggests that this is a system crontab.
    pub(crate) is_guess: bool,
    /// Whether cron skips the file because of its name, as it does with backups such as `php.dpkg-old`.
    pub(crate) is_skipped: bool,
}

pub(crate) fn detect<'a>(
    file: &'a File,
    options: &'a Options,
    machine: &dyn Machine,
) -> Result<Source<'a>, Error> {
    let path = file.path.as_deref().unwrap_or(Path::new("crontab"));
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let directory = path.parent().unwrap_or(path);
    let in_cron_d = directory.ends_with("cron.d");
    let in_spool = directory.ends_with("crontabs") || directory.ends_with("spool/cron");
    let system = Source { owner: None, stem: name, is_guess: false, is_skipped: false };
    match options.format {
        Some(Format::System) => return Ok(system),
        None if in_cron_d || path.ends_with("etc/crontab") => {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
            return Ok(Source { is_skipped: !name.chars().all(is_allowed), ..system });
        }
        _ => {}
    }
    match options.user.as_deref().or(in_spool.then_some(name)) {
        Some(user) if line::is_user_name(user) => Ok(Source { owner: Some(user), stem: user, ..system }),
        Some(user) => Err(Error::User(user.to_owned())),
        None if options.format.is_none() && names_users(&file.text, machine) => {
            Ok(Source { is_guess: true, ..system })
        }
        // Assuming the current user would run another user's jobs as root under sudo.
        None => Err(Error::NoUser(file.label.clone())),
    }
}

/// Returns `true` if every job starts with an existing user and a command. `mail` and `backup` are both users and programs, so
/// an option after the first word counts against it.
fn names_users(text: &str, machine: &dyn Machine) -> bool {
    line::split(text).map(line::parse).all(|line| {
        let Line::Job(Ok(job)) = line else { return true };
        let (user, command) = time::word(job.rest);
        !command.is_empty() && !command.starts_with(['-', '>', '|', '&', ';']) && machine.home(user).is_some()
    })
}
