//! Applies the same load to several servers in alternating rounds, so that background noise affects them equally.
//!
//! Figures are medians over the rounds, and ratios are computed round by round.

use std::collections::BTreeMap;
use std::time::Duration;

use super::load::{Load, Measurement, Span};
use super::machine::Cores;
use super::results::{Case, Figures, Ratios, Spread};
use super::servers::Peer;
use super::stage::Stage;

/// A server and the load to apply to it.
pub(super) struct Entry<'a> {
    pub(super) name: &'a str,
    pub(super) peer: &'a Peer,
    pub(super) load: Load,
}

impl<'a> Entry<'a> {
    /// An entry under the peer's own name.
    pub(super) fn of(peer: &'a Peer, load: Load) -> Self {
        Self { name: &peer.name, peer, load }
    }
}

/// Runs the timed rounds of a case, and fills in its figures.
pub(super) fn contest(stage: &Stage, entries: &[Entry<'_>], case: Case, cores: &Cores) -> Result<Case, String> {
    let span = Span { warm_up: stage.warm_up(), measured: stage.measured };
    let names: Vec<&str> = entries.iter().map(|entry| entry.name).collect();
    contest_by(stage, &names, stage.rounds, case, |index, _| {
        let Entry { peer, load, .. } = &entries[index];
        stage.counted(&peer.cpu, || load.run(span, &peer.cpu, cores))
    })
}

/// Fills in a case from `measure`, which takes an index into `names` and the round. Ratios are those of the first name to the others.
pub(super) fn contest_by(
    stage: &Stage,
    names: &[&str],
    rounds: usize,
    mut case: Case,
    measure: impl Fn(usize, usize) -> Result<Measurement, String>,
) -> Result<Case, String> {
    let title = format!("{}: {}", case.part, case.title());
    let mut seen: Vec<Vec<Measurement>> = vec![Vec::new(); names.len()];
    for round in 0..rounds {
        for (index, name) in names.iter().enumerate() {
            stage.progress(format_args!("{title}, round {} of {rounds}, {name}", round + 1))?;
            let one = measure(index, round).map_err(|why| format!("{title}, {name}: {why}"))?;
            if one.commands == 0 {
                return Err(format!(
                    "{title}, {name}: no command was completed in {:?}, and {} failed",
                    one.elapsed, one.errors
                ));
            }
            seen[index].push(one);
        }
    }
    for (index, name) in names.iter().enumerate() {
        case.peers.insert((*name).to_owned(), figures(&seen[index]));
        if index > 0 && !case.refused.contains_key("keyval") {
            case.ratios.insert((*name).to_owned(), ratios(&seen[0], &seen[index]));
        }
    }
    stage.say(line(&case));
    Ok(case)
}

impl Measurement {
    pub(super) fn rate(&self) -> f64 {
        self.commands as f64 / self.elapsed.as_secs_f64()
    }

    pub(super) fn cpu_ns(&self) -> f64 {
        self.server_cpu.as_nanos() as f64 / self.commands as f64
    }

    pub(super) fn percentile_us(&self, percentile: f64) -> f64 {
        if self.latency.is_empty() { 0.0 } else { self.latency.value_at_percentile(percentile) as f64 / 1e3 }
    }
}

/// The median and range of one figure across the rounds.
fn over(rounds: &[Measurement], figure: impl Fn(&Measurement) -> f64) -> Spread {
    Spread::of(rounds.iter().map(figure).collect())
}

fn figures(rounds: &[Measurement]) -> Figures {
    let part = |part: Duration, whole: Duration| part.as_secs_f64() / whole.as_secs_f64();
    Figures {
        cpu_ns: over(rounds, Measurement::cpu_ns),
        rate: over(rounds, Measurement::rate),
        p50_us: over(rounds, |seen| seen.percentile_us(50.0)),
        p99_us: over(rounds, |seen| seen.percentile_us(99.0)),
        p999_us: over(rounds, |seen| seen.percentile_us(99.9)),
        busy: over(rounds, |seen| part(seen.server_cpu, seen.elapsed)),
        client_ns: over(rounds, |seen| seen.client_cpu.as_nanos() as f64 / seen.commands as f64),
        errors: rounds.iter().map(|seen| seen.errors).sum(),
        instructions: rounds.iter().map(|seen| seen.instructions).collect::<Option<Vec<f64>>>().map(Spread::of),
    }
}

fn ratios(ours: &[Measurement], theirs: &[Measurement]) -> Ratios {
    let ratio = |figure: &dyn Fn(&Measurement) -> f64| {
        // A case without latencies has zeros for them, and JSON cannot hold their quotient.
        let quotients = ours.iter().zip(theirs).map(|(our, their)| figure(our) / figure(their));
        Spread::of(quotients.map(|quotient| if quotient.is_finite() { quotient } else { 0.0 }).collect())
    };
    let instructions = ours.iter().zip(theirs).map(|(our, their)| Some(our.instructions? / their.instructions?));
    Ratios {
        cpu: ratio(&Measurement::cpu_ns),
        rate: ratio(&Measurement::rate),
        p50: ratio(&|seen| seen.percentile_us(50.0)),
        p99: ratio(&|seen| seen.percentile_us(99.0)),
        instructions: instructions.collect::<Option<Vec<f64>>>().map(Spread::of),
    }
}

/// The line that is printed when a case finishes.
fn line(case: &Case) -> String {
    let mut text = case.title();
    for (name, Figures { cpu_ns, rate, p50_us, p99_us, busy, errors, instructions, .. }) in &case.peers {
        text += &format!(
            "\n    {name:<16} {:>7.0} ns CPU/command  {:>9.0}/s  p50 {:>7.0} us  p99 {:>7.0} us  busy {:>3.0} %",
            cpu_ns.median,
            rate.median,
            p50_us.median,
            p99_us.median,
            busy.median * 100.0
        );
        if let Some(instructions) = instructions {
            text += &format!("  {:.0} instructions/command", instructions.median);
        }
        if *errors > 0 {
            text += &format!("  {errors} errors");
        }
    }
    for (name, error) in &case.refused {
        text += &format!("\n    {name:<16} refused: {}", error.replace(char::is_control, " "));
    }
    let spread = |spread: &Spread| format!("{:.2} ({:.2} to {:.2})", spread.median, spread.least, spread.most);
    for (name, ratios) in &case.ratios {
        text += &format!("\n    relative to {name}: CPU {}, rate {}", spread(&ratios.cpu), spread(&ratios.rate));
        if let Some(Spread { median, least, most }) = ratios.instructions {
            text += &format!(", instructions {median:.3} ({least:.3} to {most:.3})");
        }
    }
    text
}

/// A case without results.
pub(super) fn case(part: &str, what: &str, (pipeline, connections, value): (usize, usize, usize)) -> Case {
    Case {
        part: part.to_owned(),
        what: what.to_owned(),
        pipeline,
        connections,
        value,
        workers: 1,
        peers: BTreeMap::new(),
        ratios: BTreeMap::new(),
        commands: None,
        refused: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_without_latencies_can_be_read_back_from_json() {
        let second = Duration::from_secs(1);
        let round = |commands| [Measurement { commands, ..Measurement::new(second, second) }];
        let text = serde_json::to_string(&ratios(&round(100), &round(200))).unwrap();
        let read: Ratios = serde_json::from_str(&text).unwrap();
        assert_eq!((read.cpu.median, read.rate.median, read.p50.median), (2.0, 0.5, 0.0));
    }
}
