//! Runs a scenario interactively, one line at a time, so that the next line can depend on the last result.

use goldenscript::{Command, Context, Runner};

use super::{CommandResult, Scenario, with_separator};
use crate::trace::{TraceEntry, TraceLevel};

/// A scenario that is run interactively.
#[derive(Debug, Default)]
pub struct InteractiveScenario {
    scenario: Scenario,
}

/// The result of running one line of a scenario.
#[derive(Debug)]
pub struct LineResult {
    /// The trace events that occurred while the line ran.
    pub happenings: Vec<TraceEntry>,
    /// The line's output, or the reason why it failed.
    pub output: Result<String, String>,
}

impl InteractiveScenario {
    /// Starts an empty scenario whose trace has the given level of detail.
    pub fn new(keep: TraceLevel) -> Self {
        Self { scenario: Scenario { keep, ..Scenario::default() } }
    }

    /// Runs one line, or several that belong together.
    pub fn run_line(&mut self, line: &str) -> LineResult {
        let output = goldenscript::generate(&mut OpenEnded(&mut self.scenario), &with_separator(line));
        let output = match output {
            Ok(text) => Ok(text.split_once("---\n").map_or(text.as_str(), |(_, output)| output).trim_end().to_owned()),
            // Strip the line number, which is meaningless for interactive input.
            Err(error) => Err(error.to_string().split_once("failed at line ").map_or_else(
                || error.to_string(),
                |(_, rest)| rest.split_once(": ").map_or(rest, |(_, why)| why).to_owned(),
            )),
        };
        LineResult { happenings: self.happenings(), output }
    }

    /// Runs a whole scenario and ignores its recorded output.
    ///
    /// # Errors
    /// Fails if a line is invalid, an expectation fails, or an invariant is violated.
    pub fn run_script(&mut self, text: &str) -> Result<Vec<TraceEntry>, String> {
        goldenscript::generate(&mut self.scenario, &with_separator(text)).map_err(|error| error.to_string())?;
        Ok(self.happenings())
    }

    fn happenings(&mut self) -> Vec<TraceEntry> {
        self.scenario.world.as_mut().map(|world| world.trace.take()).unwrap_or_default()
    }
}

/// Runs commands on a scenario without triggering its end-of-run checks, so that more lines can follow.
struct OpenEnded<'a>(&'a mut Scenario);

impl Runner for OpenEnded<'_> {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> CommandResult {
        self.0.run(command, context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::TraceEvent;
    use keyval_messages::node::{ControlMessage, LivenessMessage, NodeMessage};
    use keyval_types::NodeId;

    #[test]
    fn lines_run_one_at_a_time_and_an_invalid_one_changes_nothing() {
        let mut scenario = InteractiveScenario::new(TraceLevel::Told);
        assert!(scenario.run_line("advance 1s").output.is_err_and(|why| why.contains("begins with `mesh`")));
        let mesh = scenario.run_line("mesh nodes=3 copies=2");
        assert!(mesh.output.is_ok_and(|text| text.contains("served: 16 of 16 ranges")));
        assert!(mesh.happenings.iter().any(|happening| happening.to_string().contains("CommanderElected")));
        assert_eq!(scenario.run_line("n2: set color blue").output, Ok("n2: OK".into()));
        assert!(scenario.run_line("bake a cake").output.is_err());
        assert!(scenario.run_line("help cut").output.is_ok_and(|text| text.contains("cut n1 n2")));
        assert_eq!(scenario.run_line("n3: get color").output, Ok("n3: blue".into()));
        assert!(
            scenario.run_line("kill n1").happenings.iter().any(|happening| happening.to_string().ends_with("n1 exits"))
        );
    }

    #[test]
    fn a_mesh_has_the_layout_that_the_product_would_give_it() {
        let shards = |options: &str| {
            let mut scenario = InteractiveScenario::default();
            scenario.run_line(&format!("mesh {options}")).output.expect(options);
            let world = scenario.scenario.world.expect("there is a mesh");
            world.newest_dictionary().expect("the mesh has settled").shard_chains().count()
        };
        assert_eq!(shards("nodes=3 copies=2"), 1);
        assert_eq!(shards("nodes=3 copies=1 commander=bare"), 2, "a second spare spreads the mesh");
        assert_eq!(shards("nodes=2 copies=1 spread=always"), 2);
        assert_eq!(shards("nodes=3 copies=2 shards=no"), 16);
        let refusal = InteractiveScenario::default().run_line("mesh shards=no spread=auto").output;
        assert!(refusal.is_err_and(|why| why.contains("without spread=")));
    }

    #[test]
    fn until_stops_right_at_the_awaited_event() {
        let mut scenario = InteractiveScenario::default();
        let mut run = |line: &str| scenario.run_line(line).output;
        assert!(run("mesh nodes=3 copies=2").is_ok_and(|text| text.contains("served: 16 of 16 ranges")));
        assert_eq!(run("expect n3 knows paint \"n1 - n2\""), Ok("ok".into()));
        assert!(run("expect chain paint \"n2 - n1\"").is_err());
        run("hold n2 n1").unwrap();
        run("n1: set paint blue [later]").unwrap();
        assert_eq!(run("until n2 says ack to n1 of paint within=50ms"), Ok("ok".into()));
        assert!(run("until n1 hears ack from n2 within=50ms").is_err());
        assert!(run("answers").is_ok_and(|text| text.contains("no answer yet")));
        run("release n2 n1").unwrap();
        assert_eq!(run("until n1 hears ack from n2 of paint within=50ms"), Ok("ok".into()));
        run("advance 1ms").unwrap();
        assert!(run("answers").is_ok_and(|text| text.contains("-> OK")));
        assert!(run("expect n1 hears ack").is_err_and(|why| why.contains("not be seen afterwards")));
        assert_eq!(run("kill n2 power=off").map(|_| ()), Ok(()));
        assert_eq!(run("until n1 proposes lost of paint within=2s").map(|_| ()), Ok(()));
        assert_eq!(run("expect chain paint \"n1 - n2\""), Ok("ok".into()), "the proposal is not committed yet");
    }

    #[test]
    fn a_new_commander_is_announced_in_few_messages() {
        let mut scenario = InteractiveScenario::new(TraceLevel::All);
        scenario.run_line("mesh nodes=5").output.unwrap();
        scenario.run_line("cut n4 n5").output.unwrap();
        let mut happenings = scenario.run_line("stepdown n4").happenings;
        let learns = scenario.run_line("until n5 follows n4 within=1s");
        assert_eq!(learns.output.map(|_| ()), Ok(()));
        happenings.extend(learns.happenings);
        let names_commander = |happening: &TraceEntry| match &happening.what {
            TraceEvent::Heard { message, .. } => match &**message {
                NodeMessage::Control(ControlMessage::Heartbeat(LivenessMessage::Beacon(beacon))) => {
                    beacon.commander == Some(NodeId(4))
                }
                _ => false,
            },
            _ => false,
        };
        let count = happenings.iter().filter(|happening| names_commander(happening)).count();
        assert!((1..=5 * 5).contains(&count), "{count} heartbeats among five nodes");
    }

    #[test]
    fn cast_names_nodes_by_their_position_in_the_chain() {
        let mut scenario = InteractiveScenario::default();
        let mut run = |line: &str| scenario.run_line(line).output;
        assert!(run("cast paint").is_err_and(|why| why.contains("begins with `mesh`")));
        assert!(run("mesh nodes=5 copies=2 commander=bare").is_ok_and(|text| text.contains("served: 16 of 16 ranges")));
        assert!(run("kill A").is_err_and(|why| why.contains("no node has that letter")));
        let cast = run("cast paint").unwrap();
        let names: Vec<&str> = cast.split(", ").map(|part| part.split_once(": ").unwrap().1).collect();
        assert_eq!(names.len(), 5, "{cast}");
        assert!(names[2] < names[3], "nodes outside the chain are in numerical order: {cast}");
        assert_eq!(names[4], "n5", "the commander holds no range: {cast}");
        assert_eq!(run("expect E empty").and(run("expect commander E")), Ok("ok".into()));
        assert_eq!(run("expect chain paint \"A - B\"").and(run("expect C knows paint \"A - B\"")), Ok("ok".into()));
        assert_eq!(run("A: set paint A"), Ok("A: OK".into()));
        assert_eq!(run("C: get paint"), Ok("C: A".into()), "letters in client commands are not replaced");
        run("C: [later] get paint").and(run("advance 1s")).unwrap();
        assert_eq!(run("answers"), Ok(format!("{}: get paint -> A", names[2])));
        run("hold all A").unwrap();
        run("C: [later] get paint").and(run("advance 100ms")).unwrap();
        assert_eq!(run("answers"), Ok(format!("{}: get paint -> no answer yet", names[2])));
        run("release all A").and(run("advance 100ms")).unwrap();
        assert_eq!(run("answers"), Ok(format!("{}: get paint -> A", names[2])));
        run("restart A disk=lost").unwrap();
        assert!(run("until Ab up").is_ok_and(|text| text.contains(&format!("{}b: on the roster", names[0]))));
        run("until whole").and(run("kill C")).unwrap();
        assert_eq!(run("verify paint at=B").map(|text| text.contains("the same")), Ok(true));
        assert_eq!(
            run("cast paint").unwrap().split(", ").count(),
            4,
            "a stopped node outside the chain gets no letter"
        );
        assert!(run("expect E silent").is_err_and(|why| why.contains("no node has that letter")));
    }
}
