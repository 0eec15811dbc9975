//! `keyval-lab sim shell`: runs scenario commands interactively. For each line it prints the timestamped events, then the output.

use std::io::{BufRead, IsTerminal, Write};
use std::process::ExitCode;

use keyval_os::output;
use keyval_sim::script::InteractiveScenario;
use keyval_sim::trace::TraceLevel;

const GREETING: &str =
    "A simulated mesh. Start with `mesh nodes=3 copies=2`; `help` lists the commands, and `quit` exits.";

pub(super) fn run() -> ExitCode {
    let is_interactive = std::io::stdin().is_terminal();
    if is_interactive {
        output::say(GREETING);
    }
    match run_lines(&mut std::io::stdin().lock(), &mut std::io::stdout().lock(), is_interactive) {
        Ok(all_succeeded) if all_succeeded || is_interactive => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

/// Runs lines until the end of the input or `quit`. Returns whether all of them succeeded.
fn run_lines(input: &mut impl BufRead, output: &mut impl Write, is_interactive: bool) -> std::io::Result<bool> {
    let mut scenario = InteractiveScenario::new(TraceLevel::Told);
    let mut all_succeeded = true;
    loop {
        if is_interactive {
            write!(output, "> ")?;
            output.flush()?;
        }
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 || line.trim() == "quit" {
            return Ok(all_succeeded);
        }
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Echo piped input, so that the output shows which command it belongs to.
        if !is_interactive {
            writeln!(output, "> {line}")?;
        }
        let result = scenario.run_line(line);
        for happening in &result.happenings {
            writeln!(output, "  {happening}")?;
        }
        all_succeeded &= result.output.is_ok();
        match result.output {
            Ok(text) => writeln!(output, "{text}")?,
            Err(why) => writeln!(output, "error: {why}")?,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn piped_commands_are_echoed_and_run_until_quit() {
        let mut output = Vec::new();
        let all_succeeded =
            run_lines(&mut "mesh nodes=2\n\n# so far\nn1: set a b\nquit\nn1: get a\n".as_bytes(), &mut output, false);
        let output = String::from_utf8(output).expect("text");
        assert!(all_succeeded.expect("writing to memory cannot fail"), "{output}");
        assert!(output.contains("> n1: set a b\nn1: OK\n"), "{output}");
        assert!(!output.contains("get a"), "{output}");
    }
}
