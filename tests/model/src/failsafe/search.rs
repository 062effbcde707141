//! The breadth-first search and its report.

use std::collections::VecDeque;
use std::fmt::{self, Write};
use std::time::{Duration, Instant};

use super::event::Event;
use super::hash::{Map, fingerprint};
use super::recovery::Recovering;
use super::rules::Rules;
use super::scenario::{Goal, Scenario, Subject};
use super::world::{Stepper, World};

/// The result of a search.
#[derive(Debug)]
pub struct Report {
    /// The name of the scenario.
    pub scenario: String,
    /// The number of different states.
    pub states: usize,
    /// The duration of the search.
    pub time: Duration,
    /// A shortest trace that violates an invariant or ends in a state that does not recover. The search is exhaustive if there is none.
    pub violation: Option<String>,
    /// The scenario's goals that no step has reached.
    pub unreached: Vec<Goal>,
}

impl Report {
    /// Returns true if the invariants hold and all goals were reached.
    pub fn passes(&self) -> bool {
        self.violation.is_none() && self.unreached.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scenario, states, time, violation, unreached } = self;
        write!(f, "failsafe {scenario:<20} {states:>9} states {:>5.1} s  ", time.as_secs_f64())?;
        match violation {
            Some(trace) => write!(f, "VIOLATED\n{trace}"),
            None if unreached.is_empty() => f.write_str("holds"),
            None => write!(f, "NEVER REACHED: {unreached:?}"),
        }
    }
}

/// Visits every state of a scenario, or stops at the first violation.
pub fn explore(scenario: &Scenario) -> Report {
    let begun = Instant::now();
    let rules = Rules::new(scenario.tick, scenario.subject == Subject::Service);
    let first = World::new(scenario, &rules);
    let mut stepper = Stepper { scenario, rules, world: first, reached: Vec::new() };
    let events: Vec<Event> = scenario.events.iter().chain(&scenario.faults).copied().collect();

    // For each state, the most faults that remained at a visit. A visit with no more than that finds nothing new.
    let mut seen = Map::from_iter([(fingerprint(&first), scenario.faults_max)]);
    // For each visit, the index of its predecessor and of the event between them.
    let mut origins = vec![(0_u32, 0_u8)];
    let mut queue = VecDeque::from([(0, first, scenario.faults_max)]);
    let (mut violation, mut recovering) = (None, Recovering::default());
    'search: while let Some((parent, world, faults)) = queue.pop_front() {
        let possible = if faults > 0 { events.len() } else { scenario.events.len() };
        for (index, event) in events[..possible].iter().enumerate() {
            stepper.world = world;
            if stepper.step(*event).is_none() {
                continue;
            }
            let (key, faults) =
                (fingerprint(&stepper.world), faults - u8::from(index >= scenario.events.len()));
            if seen.get(&key).is_some_and(|most| faults <= *most) {
                continue;
            }
            seen.insert(key, faults);
            origins.push((parent, index as u8));
            let next = stepper.world;
            let problem = next.violation().map(str::to_owned).or_else(|| {
                let reason = stepper.recover(&mut recovering).err()?;
                Some(format!("      {:<46}{}\n{reason}", "the faults end", describe(&stepper.world)))
            });
            if let Some(problem) = problem {
                violation = Some(trace(&mut stepper, first, &path(&origins, &events)) + &problem);
                break 'search;
            }
            // Nothing restarts an attempt that has ended, so the rest is safe.
            if !next.is_replaced {
                queue.push_back((origins.len() as u32 - 1, next, faults));
            }
        }
    }
    let unreached = scenario.goals.iter().filter(|goal| !stepper.reached.contains(goal)).copied().collect();
    Report {
        scenario: scenario.name.clone(),
        states: seen.len(),
        time: begun.elapsed(),
        violation,
        unreached,
    }
}

/// Returns the events that lead to the last state.
fn path(origins: &[(u32, u8)], events: &[Event]) -> Vec<Event> {
    let (mut path, mut state) = (Vec::new(), origins.len() - 1);
    while state != 0 {
        let (parent, event) = origins[state];
        path.push(events[usize::from(event)]);
        state = parent as usize;
    }
    path.reverse();
    path
}

/// Replays a path, with one line for each event and the state after it.
fn trace(stepper: &mut Stepper<'_>, first: World, path: &[Event]) -> String {
    let (mut text, mut time) = (String::new(), Duration::ZERO);
    // Writing to a string cannot fail.
    let _ = writeln!(text, " 0 s  {:<46}{}", "initially", describe(&first));
    stepper.world = first;
    for event in path {
        stepper.step(*event);
        time += stepper.scenario.tick * u32::from(*event == Event::Tick);
        let _ =
            writeln!(text, "{:>2} s  {:<46}{}", time.as_secs(), event.to_string(), describe(&stepper.world));
    }
    text
}

/// Describes a state. The number after a name is the node's identity.
fn describe(world: &World) -> String {
    let mut text = "roster".to_owned();
    for row in world.roster.iter().flatten() {
        let _ = write!(text, " n{}#{}", row.name + 1, row.identity);
        text += if row.is_admitted { "" } else { " (pending)" };
        text += if row.abstains { " (abstains)" } else { "" };
        text.extend(row.departure.map(|departure| format!(" ({departure:?})").to_lowercase()));
    }
    for (index, _) in world.nodes.iter().enumerate().filter(|(_, node)| node.address > 0) {
        let _ = write!(text, "; address on m{}", index + 1);
    }
    text + if world.attempt > 0 { "; attempt on m1" } else { "" }
}
