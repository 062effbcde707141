//! `MAILTO` and `MAILFROM` as notification targets.

use crate::section::Section;

/// The recipients and the sender of the mail about a job.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mail {
    pub(crate) to: Vec<String>,
    pub(crate) from: String,
}

impl Mail {
    /// Returns the mail settings for the values of the two variables, or `None` if there is no recipient. Local names are
    /// completed with `domain`.
    pub(crate) fn new(to: &str, from: Option<&str>, domain: &str) -> Option<Self> {
        let complete =
            |name: &str| if name.contains('@') { name.to_owned() } else { format!("{name}@{domain}") };
        let to: Vec<_> = to.split(',').map(str::trim).filter(|name| !name.is_empty()).map(complete).collect();
        let from = complete(from.filter(|from| !from.is_empty()).unwrap_or("root"));
        (!to.is_empty()).then_some(Self { to, from })
    }

    /// Returns the target that receives the failures and the output of these schedules.
    pub(crate) fn section(&self, name: &str, schedules: &[String]) -> Section {
        let mut section = Section::new("notify", name);
        section.list("email", &self.to);
        section.text("from", &self.from);
        section.text("smtp", "smtp://localhost:25");
        section.list("schedules", schedules);
        section.list("events", &["failed", "output"]);
        section.raw("output", "true");
        section
    }

    /// Returns the reason why a cluster would reject these addresses, if any.
    pub(crate) fn check(&self, now_ms: u64) -> Result<(), String> {
        self.section("mail", &["*".to_owned()]).check(now_ms).map(drop)
    }
}
