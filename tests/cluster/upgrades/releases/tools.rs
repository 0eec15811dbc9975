//! The released binaries export, back up and mirror a mesh of this build, and the other way round.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::data::{PATIENCE, ROUND_KEY, add_group, connect, fill, plan, play_round, run, start};
use super::{V0_6, V0_7};
use crate::copying::backup::json;
use crate::mesh::{Mesh, binary, until};
use crate::support::background_threads::BackgroundThreads;

/// How a copy is made, and how it is loaded.
const COPIES: [(&[&str], &[&str]); 2] = [(&["ctl", "export"], &["ctl", "import"]), (&["ctl", "backup"], &["restore"])];

fn command(program: &Path, words: &[&str], path: &Path, mesh: &Mesh) -> Command {
    let mut command = Command::new(program);
    command.args(words).arg(path).args(["--json", "--at", &mesh.nodes[0].client]);
    command
}

pub fn tool(program: &Path, words: &[&str], path: &Path, mesh: &Mesh) -> Value {
    json(&mut command(program, words, path, mesh))
}

pub fn current() -> &'static Path {
    Path::new(binary())
}

/// The number of keys and the digest of their values.
pub fn contents(mesh: &Mesh) -> (u64, String) {
    let sum = tool(current(), &["ctl", "export"], Path::new("/dev/null"), mesh);
    (sum["keys"].as_u64().expect("a count"), sum["digest"].as_str().expect("a digest").to_owned())
}

fn round_in(mesh: &Mesh) -> usize {
    let text = mesh.ask(0, &["GET", ROUND_KEY]).expect("a reply").text();
    text.map_or(0, |text| text.parse().expect("a number"))
}

fn load(program: &Path, words: &[&str], path: &Path, target: &Mesh) {
    run(&mut connect(target), "FLUSHALL");
    tool(program, words, path, target);
}

pub struct Mirror(Child);

impl Mirror {
    pub fn start(program: &Path, source: &Mesh, target: &Mesh) -> Self {
        let to = format!("redis://{}", target.nodes[0].client);
        let mut command = Command::new(program);
        command.args(["mirror", "--at", &source.nodes[0].client, "--to", &to, "--cut-over-timeout", "100s"]);
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("it starts"))
    }

    pub fn cut_over(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::USR1).expect("the mirror runs");
        until("the mirror ends", PATIENCE, || self.0.try_wait().expect("it is our child").is_some());
        assert!(self.0.wait().expect("it has ended").success());
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Has a program copy a mesh, first at rest and then during writes.
fn check_copies(program: &Path, source: &Mesh) {
    let target = start(plan(1).with_spread("auto"));
    let path = |name: &str, index: usize| target.folder().join(format!("{name}-{index}"));
    fill(&mut connect(source));
    add_group(source);
    tool(current(), &["ctl", "export"], &path("base", 0), source);
    for (index, (make, _)) in COPIES.into_iter().enumerate() {
        tool(program, make, &path("resting", index), source);
    }

    let mirror = thread::scope(|scope| {
        let (_shift, stop_signal) = BackgroundThreads::start();
        scope.spawn(move || {
            let client = &mut connect(source);
            for round in (1..).take_while(|_| !stop_signal.is_set()) {
                play_round(client, round);
                thread::sleep(Duration::from_millis(50)); // deliberate delay: it bounds the rate
            }
        });
        until("the writes have begun", PATIENCE, || round_in(source) > 0);
        let mirror = Mirror::start(program, source, &target);
        for (index, (make, _)) in COPIES.into_iter().enumerate() {
            tool(program, make, &path("busy", index), source);
        }
        let round = round_in(source);
        until("the mirror follows", PATIENCE, || round_in(&target) > round + 2);
        mirror
    });
    mirror.cut_over();
    assert_eq!(contents(&target), contents(source), "the mirror");

    for name in ["resting", "busy"] {
        for (index, (_, words)) in COPIES.into_iter().enumerate() {
            let found = [program, current()].map(|loader| {
                load(loader, words, &path(name, index), &target);
                contents(&target)
            });
            let rounds = round_in(&target);
            assert_eq!(rounds > 0, name == "busy");
            load(current(), &["ctl", "import"], &path("base", 0), &target);
            let client = &mut connect(&target);
            (1..=rounds).for_each(|round| play_round(client, round));
            let expected = contents(&target);
            assert_eq!(found, [expected.clone(), expected], "{words:?} of the {name} mesh");
        }
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn the_tools_of_0_6_0_are_told_to_upgrade() {
    let source = start(plan(1));
    run(&mut connect(&source), "SET key value");
    for (index, (make, _)) in COPIES.into_iter().enumerate() {
        let path = source.folder().join(format!("refused-{index}"));
        let output = command(&V0_6.binary(), make, &path, &source).output().expect("it starts");
        assert!(!output.status.success() && format!("{output:?}").contains("upgrade this tool"), "{output:?}");
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn the_tools_of_0_7_0_copy_every_type() {
    check_copies(&V0_7.binary(), &start(plan(3).with_spread("auto")));
}

#[test]
#[ignore = "upgrade: make test-long"]
fn the_tools_of_this_build_copy_every_type_from_a_mesh_of_0_7_0() {
    let mut source = Mesh::without_nodes(plan(1));
    source.binary = V0_7.binary();
    source.add(0);
    source.until_well(0, 1, PATIENCE);
    check_copies(current(), &source);
}
