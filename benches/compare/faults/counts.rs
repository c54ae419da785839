//! What a fault cost an application, and what it may cost.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::application::{Application, Library, Settings};
use super::fault::Fault;

pub const HEADER: &str = "   jobs   lost  repeated  most runs  failed  exits  pause, s  worst";

/// The totals of all rounds of one fault.
pub struct Counts {
    /// Jobs that the producer added without an error.
    added: usize,
    /// Those of them that never ran.
    lost: usize,
    /// Jobs that ran more than once.
    repeated: usize,
    most_runs: usize,
    /// Additions that ended in an error.
    failed: usize,
    exits: usize,
    /// For each round, the longest time in which no job was done.
    pauses: Vec<Duration>,
}

impl Counts {
    /// A job belongs to the round in which it was ordered.
    pub fn of(application: &Application, rounds: &[Range<Instant>]) -> Counts {
        let is_within = |time: &Instant| rounds.iter().any(|round| round.contains(time));
        let jobs = || application.jobs.iter().filter(|job| is_within(&job.ordered));
        let added = || jobs().filter(|job| job.added == Some(true));
        let pause = |round: &Range<Instant>| {
            let done = application.jobs.iter().filter_map(|job| job.done);
            let mut times = Vec::from_iter(
                done.filter(|time| round.contains(time))
                    .chain([round.start, round.end]),
            );
            times.sort();
            times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
        };
        Counts {
            added: added().count(),
            lost: added().filter(|job| job.runs == 0).count(),
            repeated: jobs().filter(|job| job.runs > 1).count(),
            most_runs: jobs().map(|job| job.runs).max().unwrap_or(0),
            failed: jobs().filter(|job| job.added == Some(false)).count(),
            exits: application.exits.iter().filter(|time| is_within(time)).count(),
            pauses: rounds.iter().map(pause).collect(),
        }
    }

    /// The promises of the proxy that these counts break. Where all nodes fail, libraries reach their own timeouts.
    pub fn violations_of_proxy(&self, fault: Fault) -> Vec<&'static str> {
        let is_hidden = !matches!(fault, Fault::DisksPaused | Fault::AllPaused);
        let checks = [
            (self.added == 0, "no job was added"),
            (self.lost > 0, "jobs were lost"),
            (self.repeated > 0, "jobs were repeated"),
            (self.failed > 0, "additions failed"),
            (self.exits > 0, "a worker exited"),
        ];
        checks
            .into_iter()
            .filter_map(|(is_broken, text)| (is_hidden && is_broken).then_some(text))
            .collect()
    }

    /// The promises for direct clients that these counts break.
    pub fn violations(&self, application: &Application, fault: Fault) -> Vec<&'static str> {
        let (library, has_recipe) = (application.library, application.settings == Settings::Recipe);
        let is_counter = library == Library::Counter;
        let checks = [
            (self.added == 0, "no job was added"),
            (self.lost > 0 && must_lose_nothing(application), "jobs were lost"),
            (self.exits > 0 && has_recipe, "a worker exited"),
            (
                self.repeated > 0 && is_counter && has_recipe,
                "an increment that was sent once was repeated",
            ),
            (
                self.most_runs > 2 && is_counter && fault == Fault::DisksPaused,
                "an increment counted over twice",
            ),
        ];
        checks
            .into_iter()
            .filter_map(|(is_broken, text)| is_broken.then_some(text))
            .collect()
    }
}

/// With their defaults, the other libraries give up a job after a lost reply, or postpone it for an hour.
pub fn must_lose_nothing(application: &Application) -> bool {
    application.settings == Settings::Recipe
        || matches!(
            application.library,
            Library::Bullmq | Library::Sidekiq | Library::Counter
        )
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pauses = || self.pauses.iter().map(Duration::as_secs_f64);
        write!(
            f,
            "{:>7}{:>7}{:>10}{:>11}{:>8}{:>7}{:>10.1}{:>7.1}",
            self.added,
            self.lost,
            self.repeated,
            self.most_runs,
            self.failed,
            self.exits,
            crate::median(pauses()),
            pauses().fold(0.0, f64::max),
        )
    }
}
