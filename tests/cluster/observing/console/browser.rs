//! The web console in Chromium. The scenario and its checks are in `tests/programs/browser/console.js`.

use super::{PATIENCE, plan, run, start};
use crate::client::Reply;
use crate::clients::programs::process::Program;
use crate::mesh::until;

const MARKUP: &str = "<img src=x onerror=alert(1)>";

#[test]
fn a_browser_shows_a_failure_and_its_history_drains_and_drops_nodes_and_keeps_markup_as_text() {
    let Some(program) = Program::find("browser/console.js") else { return };
    let mesh = start(plan(4));
    assert_eq!(mesh.ask(0, &["HSET", MARKUP, MARKUP, MARKUP]).expect("a reply"), Reply::Integer(1));
    mesh.ask(0, &["FT.CREATE", MARKUP, "PREFIX", "1", "<", "SCHEMA", MARKUP, "TEXT"]).expect("a reply");
    run(&mesh, &[&format!("SET large {}end", "x".repeat(20_000)), "SELECT 1", "RPUSH queue job"]);

    let url = format!("http://{}/", mesh.nodes[0].console);
    let mut browser = program.start(&[&url], &[], mesh.folder());
    let mut await_line = |line: &str| {
        until(line, PATIENCE * 3, || {
            let has_exited = browser.exit_status().is_some();
            let is_printed = browser.output().iter().any(|printed| printed == line);
            assert!(is_printed || !has_exited, "the browser script failed before: {line}");
            is_printed
        });
    };
    await_line("kill node-4");
    mesh.kill(3);
    await_line("kill node-1");
    until("the drained node has exited", PATIENCE, || mesh.is_gone(2));
    assert_eq!(mesh.ask(0, &["EXISTS", MARKUP]).expect("a reply"), Reply::Integer(0));
    mesh.kill(0);
    browser.finish();
}
