//! Parser for specifications of failpoints.

use std::time::Duration;

use crate::{Bug, SpecError};

/// A fault at a place that is marked with [`Failpoints::pass`](crate::Failpoints::pass) or
/// [`Failpoints::hold`](crate::Failpoints::hold).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Blocks the thread forever, like a component that hangs.
    Wedge,
    /// Blocks the thread for this time.
    Block(Duration),
    /// Delays the future by this time, or forever if no time is given.
    Hold(Option<Duration>),
}

/// One item of a specification, for example `wedge:runner.run`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Item {
    Plant(Bug),
    At { point: String, nth: u64, action: Action },
    Stop { component: String, nth: u64 },
}

pub(crate) fn parse(spec: &str) -> Result<Vec<Item>, SpecError> {
    spec.split(';').map(str::trim).filter(|item| !item.is_empty()).map(item).collect()
}

fn item(text: &str) -> Result<Item, SpecError> {
    let wrong = |why: &str| SpecError::Item { item: text.to_owned(), why: why.to_owned() };
    let (verb, rest) = text.split_once(':').ok_or_else(|| wrong("missing \":\""))?;
    if verb == "plant" {
        let bug = Bug::EVERY.iter().find(|bug| bug.name() == rest);
        let names = || Bug::EVERY.iter().map(|bug| bug.name()).collect::<Vec<_>>().join(", ");
        return bug
            .map(|bug| Item::Plant(*bug))
            .ok_or_else(|| wrong(&format!("expected one of {}", names())));
    }
    let (place, time) = match rest.split_once('=') {
        Some((place, time)) => {
            (place, Some(duration(time).ok_or_else(|| wrong("expected a duration such as 200ms or 3s"))?))
        }
        None => (rest, None),
    };
    let (place, nth) = match place.split_once('@') {
        Some((place, nth)) => (place, nth.parse().map_err(|_| wrong("expected a count after @"))?),
        None => (place, 1),
    };
    if nth == 0 || place.is_empty() {
        return Err(wrong("the count must be at least 1, and the name must not be empty"));
    }
    let at = |action| Item::At { point: place.to_owned(), nth, action };
    match (verb, time) {
        ("wedge", None) => Ok(at(Action::Wedge)),
        ("block", Some(time)) => Ok(at(Action::Block(time))),
        ("hold", time) => Ok(at(Action::Hold(time))),
        ("stop", None) => Ok(Item::Stop { component: place.to_owned(), nth }),
        ("wedge" | "stop", Some(_)) => Err(wrong("this action does not accept a duration")),
        ("block", None) => Err(wrong("missing duration: use block:POINT=3s")),
        _ => Err(wrong("expected plant, wedge, block, hold or stop")),
    }
}

fn duration(text: &str) -> Option<Duration> {
    if let Some(millis) = text.strip_suffix("ms") {
        return millis.parse().ok().map(Duration::from_millis);
    }
    text.strip_suffix('s')?.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows() {
        let at = |point: &str, nth, action| Item::At { point: point.to_owned(), nth, action };
        let rows = [
            ("", vec![]),
            (" ; ", vec![]),
            ("plant:no-lease", vec![Item::Plant(Bug::NoLease)]),
            ("wedge:runner.run", vec![at("runner.run", 1, Action::Wedge)]),
            (
                "block:a=3s ; hold:b@2=40ms",
                vec![
                    at("a", 1, Action::Block(Duration::from_secs(3))),
                    at("b", 2, Action::Hold(Some(Duration::from_millis(40)))),
                ],
            ),
            ("hold:a", vec![at("a", 1, Action::Hold(None))]),
            ("stop:quorum@17", vec![Item::Stop { component: "quorum".to_owned(), nth: 17 }]),
        ];
        for (spec, items) in rows {
            assert_eq!(parse(spec), Ok(items), "{spec}");
        }
        for wrong in [
            "x",
            "plant:nothing",
            "wedge:a=1s",
            "block:a",
            "hold:a=5",
            "stop:a@0",
            "stop:a@x",
            "run:a",
            "hold:",
        ] {
            assert!(matches!(parse(wrong), Err(SpecError::Item { .. })), "{wrong}");
        }
    }

    #[test]
    fn every_bug_can_be_named() {
        for &bug in Bug::EVERY {
            assert_eq!(parse(&format!("plant:{}", bug.name())), Ok(vec![Item::Plant(bug)]));
        }
    }
}
