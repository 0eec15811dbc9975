//! Redis's own tools on the client port of a mesh.

use std::io::{self, Write};
use std::process::Command;

use super::sample::{TYPES, write_both_forms};
use super::{plan, start};
use crate::mesh::Mesh;

/// The output of a tool that must succeed. Without the tool the test is skipped (`None`), except under CI, where it fails.
fn run(mesh: &Mesh, tool: &str, arguments: &[&str]) -> Option<String> {
    let (host, port) = mesh.nodes[0].client.rsplit_once(':').expect("a port");
    let Ok(output) = Command::new(tool).args(["-h", host, "-p", port]).args(arguments).output() else {
        assert!(!std::env::var("CI").is_ok_and(|value| value == "true"), "cannot start {tool}, which CI requires");
        // Unlike `eprintln!`, this is not captured by the test harness.
        let _ = writeln!(io::stderr(), "skipped: needs {tool} (apt-get install redis-tools)");
        return None;
    };
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && !text.to_lowercase().contains("error"), "{tool} {arguments:?}: {text}");
    Some(text)
}

fn two_nodes() -> Mesh {
    start(plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s"), 2)
}

#[test]
fn redis_benchmark_runs_its_default_tests() {
    let Some(output) = run(&two_nodes(), "redis-benchmark", &["-n", "700", "-c", "4", "--csv"]) else { return };
    for test in "PING_INLINE SET GET INCR LPUSH RPOP SADD HSET SPOP ZADD ZPOPMIN LRANGE_600 MSET".split(' ') {
        assert!(output.contains(&format!("\n\"{test}")), "no {test} in {output}");
    }
}

#[test]
fn redis_cli_finds_the_biggest_key_of_each_type() {
    let mesh = two_nodes();
    write_both_forms(&mesh);
    for option in ["--bigkeys", "--memkeys"] {
        let Some(output) = run(&mesh, "redis-cli", &[option]) else { return };
        assert!(output.contains("Sampled 12 keys"), "{output}");
        for type_name in TYPES {
            let (start, key) = (format!("Biggest {type_name:>6} found"), format!("{{large}}{type_name}"));
            let line = output.lines().find(|line| line.starts_with(&start)).unwrap_or_default();
            let is_counted = option == "--memkeys" || line.contains(" has 1200");
            assert!(line.contains(&key) && is_counted, "{option}, {type_name}: {output}");
        }
    }
}
