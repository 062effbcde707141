//! The time fields of a job. Schedules accept more than cron does, and read a few expressions differently.

/// The expression of a job that runs after each boot.
pub(crate) const REBOOT: &str = "@reboot";

const ALIASES: [&str; 8] =
    [REBOOT, "@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

struct Field {
    name: &'static str,
    min: usize,
    max: usize,
    /// The names of the values, starting with that of `min`.
    names: &'static [&'static str],
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", min: 0, max: 59, names: &[] },
    Field { name: "hour", min: 0, max: 23, names: &[] },
    Field { name: "day of the month", min: 1, max: 31, names: &[] },
    Field {
        name: "month",
        min: 1,
        max: 12,
        names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
    },
    Field {
        name: "day of the week",
        min: 0,
        max: 7,
        names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"],
    },
];

/// Splits a job's line into the equivalent expression for a schedule and the text after the time fields.
pub(crate) fn take(line: &str) -> Result<(String, &str), String> {
    if line.starts_with('@') {
        return match word(line) {
            ("@midnight", rest) => Ok(("@daily".to_owned(), rest)),
            (alias, rest) if ALIASES.contains(&alias) => Ok((alias.to_owned(), rest)),
            (alias, _) => Err(format!("unknown time {alias:?}: cron accepts {}", ALIASES.join(", "))),
        };
    }
    let (mut fields, mut rest) = (Vec::new(), line);
    for field in &FIELDS {
        let text;
        (text, rest) = word(rest);
        if text.is_empty() {
            return Err(format!("missing {}: a job has five time fields and a command", field.name));
        }
        fields.push(field.list(text).map_err(|why| format!("invalid {} {text:?}: {why}", field.name))?);
    }
    Ok((fields.join(" "), rest))
}

/// Splits off the first word, and the blanks after it.
pub(crate) fn word(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
    (word, rest.trim_start_matches([' ', '\t']))
}

impl Field {
    fn list(&self, text: &str) -> Result<String, String> {
        if let Some(c) = text.chars().find(|c| !c.is_ascii_graphic()) {
            return Err(format!(
                "unexpected character {c:?}; separate the fields with ordinary spaces or tabs"
            ));
        }
        let items = text.split(',').enumerate().map(|(index, item)| self.item(item, index == 0));
        let items = items.collect::<Result<Vec<_>, _>>()?;
        Ok(if text.starts_with("*,") { "*".to_owned() } else { items.join(",") })
    }

    fn item(&self, item: &str, is_first: bool) -> Result<String, String> {
        let (range, step) = item.split_once('/').map_or((item, None), |(range, step)| (range, Some(step)));
        if step.is_some_and(|step| number(step).is_none_or(|step| step == 0)) {
            return Err("a step must be a positive number".to_owned());
        }
        let Self { min, max, .. } = self;
        if range == "*" {
            // Only a leading `*` affects the rules for days and for clock changes.
            return Ok(if is_first { item.to_owned() } else { item.replace('*', &format!("{min}-{max}")) });
        }
        let Some((first, last)) = range.split_once('-') else {
            let value = self.value(range)?;
            return match step {
                Some(step) => Err(format!("a step requires a range, such as {value}-{max}/{step}")),
                None => Ok(item.to_owned()),
            };
        };
        match (self.value(first)?, self.value(last)?) {
            (start, end) if start > end => Err(format!(
                "Debian's cron ignores a descending range; write {start}-{max},{min}-{end} to include these values"
            )),
            // A schedule would read `0-sun` as the whole week.
            (start, end) if start == end => Ok(first.to_owned()),
            _ => Ok(item.to_owned()),
        }
    }

    fn value(&self, text: &str) -> Result<usize, String> {
        let Self { min, max, names, .. } = self;
        let named = names.iter().position(|name| name.eq_ignore_ascii_case(text)).map(|index| index + min);
        named.or_else(|| number(text)).filter(|value| (min..=max).contains(&value)).ok_or_else(|| {
            let or_name = names.first().map(|name| format!(" or a three-letter name such as {name}"));
            format!("expected a number from {min} to {max}{}", or_name.unwrap_or_default())
        })
    }
}

fn number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}
