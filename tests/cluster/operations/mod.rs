//! Running a mesh for a long time: backups, a mirror, incidents, and changes of its settings and its secret.

mod alertmanager;
mod alerts;
mod backup_health;
mod backups;
mod bad_night;
mod continuous;
mod incidents;
mod lost_keys;
mod mirror;
mod online_settings;
pub mod orders;
mod recipes;
mod scheduled_backups;
mod secret_rotation;
pub mod stored;
mod unattended_mirror;
mod undo;

use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::mesh::{Mesh, Plan, binary};

const PATIENCE: Duration = Duration::from_secs(120);

/// The failure timeout is long, so that a busy machine causes no failure of its own.
fn small(nodes: usize) -> Plan {
    let plan = Plan::of(nodes, nodes.min(2) as u8).hasty().with("KEYVAL__MESH__RANGES", "16").without_learning();
    plan.with("KEYVAL__NODE__WORKERS", "2").with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__CLIENT__PARK", "10s")
}

fn start(plan: Plan) -> Mesh {
    let mesh = Mesh::of(plan);
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn wall_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970").as_millis() as u64
}

/// Runs the binary with `--json`. The error is its standard error.
fn tool(at: &str, arguments: &[&str]) -> Result<Value, String> {
    let output = Command::new(binary()).args(arguments).args(["--json", "--at", at]).output().expect("it starts");
    match output.status.success() {
        true => Ok(serde_json::from_slice(&output.stdout).expect("JSON")),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}
