//! Which data `--to` and `--before` choose, and when they refuse.

use std::fs;

use tempfile::TempDir;

use super::*;

/// A node with a continuous backup, into which the tests also restore.
struct Setup {
    mesh: Mesh,
    folder: TempDir,
}

impl Setup {
    fn new(skip: Option<&str>) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let plan = continuous(small(1), "1h", folder.path().to_str().expect("text"));
        let mesh = start(skip.into_iter().fold(plan, |plan, skip| plan.with("KEYVAL__BACKUP__SKIP", skip)));
        Self { mesh, folder }
    }

    fn at(&self) -> &str {
        &self.mesh.nodes[0].client
    }

    fn target(&self) -> &str {
        self.folder.path().to_str().expect("text")
    }

    /// Runs the commands, and waits until the log has them.
    fn log(&self, commands: &str) {
        run(&mut connect(self.at()), commands);
        await_log(self.at(), self.target());
    }

    fn back_up(&self, name: &str) {
        tool(self.at(), &["ctl", "backup", &format!("{}/{name}", self.target())]).unwrap();
    }

    /// Returns the time of the last cut, once that is three seconds ago.
    fn stop_log(&self) -> u64 {
        tool(self.at(), &["ctl", "config", "set", "backup.continuous", "false"]).unwrap();
        let stopped_ms = wall_ms();
        let mut end_ms = 0;
        until("the log has ended", PATIENCE, || {
            let listing = tool(self.at(), &["ctl", "backup", "list", self.target()]).unwrap();
            end_ms = spans(&listing).last().expect("a span").1;
            wall_ms() > end_ms.max(stopped_ms) + 3_000
        });
        end_ms
    }

    fn restore(&self, flags: &[&str]) -> Result<Value, String> {
        tool(self.at(), &[&["restore", self.target(), "--over"], flags].concat())
    }
}

#[test]
fn the_latest_data_is_that_of_a_backup_from_after_the_log() {
    let setup = Setup::new(None);
    setup.log("SET logged 1");
    setup.stop_log();
    run(&mut connect(setup.at()), "SET later 1");
    setup.back_up("later");
    assert_eq!(setup.restore(&["--to", "latest"]).unwrap()["keys"], 2);

    fs::write(setup.folder.path().join("later/manifest.json"), "{").expect("written");
    for flags in [["--to", "latest"], ["--before", "now"]] {
        let refusal = setup.restore(&flags).unwrap_err();
        assert!(refusal.contains("BackupDamaged") && refusal.contains("later/manifest.json"), "{refusal}");
        assert_eq!(setup.restore(&[flags[0], flags[1], "--accept-gaps"]).unwrap()["keys"], 1);
    }
}

#[test]
fn a_flipped_bit_in_the_newest_segment_is_reported() {
    let setup = Setup::new(None);
    setup.log("SET first 1");
    setup.log("SET second remarkable");
    setup.stop_log();
    let entries =
        |folder: &std::path::Path| fs::read_dir(folder).expect("a folder").map(|it| it.expect("a file").path());
    let (path, mut bytes, offset) = entries(setup.folder.path())
        .flat_map(|log| entries(&log).collect::<Vec<_>>())
        .find_map(|path| {
            let bytes = fs::read(&path).expect("a segment");
            let offset = bytes.windows(10).position(|window| window == b"remarkable")?;
            Some((path, bytes, offset))
        })
        .expect("the log has the value");
    bytes[offset] ^= 1;
    fs::write(&path, bytes).expect("written");
    let refusal = setup.restore(&["--to", "latest"]).unwrap_err();
    assert!(refusal.contains(path.to_str().expect("text")) && refusal.contains("checksum mismatch"), "{refusal}");
    assert_eq!(setup.restore(&["--to", "latest", "--accept-gaps"]).unwrap()["keys"], 1);
}

#[test]
fn before_a_flush_the_log_adds_its_later_writes_to_all_keys_of_the_backup() {
    let setup = Setup::new(Some("db:3"));
    setup.log("SET first 1\nSELECT 3\nSET cached 1");
    setup.back_up("nightly");
    setup.log("SET second 2");
    // The first cut has ended once there is another.
    await_log(setup.at(), setup.target());
    let flushed_ms = wall_ms();
    setup.log("FLUSHALL");
    let flushed = setup.restore(&["--before", "now", "--database", "0"]).unwrap();
    assert!(flushed["keys"] == 0 && flushed["warnings"].to_string().contains("after a flush"), "{flushed}");
    assert_eq!(setup.restore(&["--before", &flushed_ms.to_string()]).unwrap()["keys"], 3);
}

#[test]
fn a_time_in_a_gap_never_gets_a_later_deletion() {
    let setup = Setup::new(None);
    setup.log("SET order:1 paid");
    let end_ms = setup.stop_log();
    let wanted = (wall_ms() - 1_000).to_string();
    run(&mut connect(setup.at()), "DEL order:1");
    until("the gap is long", PATIENCE, || wall_ms() > end_ms + 5_000);
    tool(setup.at(), &["ctl", "config", "set", "backup.continuous", "true"]).unwrap();
    await_log(setup.at(), setup.target());
    let refusal = setup.restore(&["--to", &wanted]).unwrap_err();
    assert!(refusal.contains("s earlier") && refusal.contains("--accept-gaps"), "{refusal}");
    assert_eq!(setup.restore(&["--to", &wanted, "--accept-gaps"]).unwrap()["keys"], 1);
}
