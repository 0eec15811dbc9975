//! What `alerts.webhook` tells an operator who is not watching.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use serde_json::Value;

use super::{PATIENCE, small, start, tool};
use crate::mesh::{Mesh, until};
use crate::rdb::connect;
use crate::rdb::data::run;
use crate::webhook::start_webhook;

/// The events that were posted about the incidents that `is_meant` selects, in order.
fn events(posted: &Mutex<Vec<Value>>, is_meant: impl Fn(&Value) -> bool) -> Vec<String> {
    let posted = posted.lock().unwrap();
    let meant = posted.iter().filter(|body| is_meant(&body["incident"]));
    meant.map(|body| body["event"].as_str().expect("an event").to_owned()).collect()
}

#[test]
fn flushes_a_failing_backup_and_a_lagging_mirror_are_posted() {
    let (url, posted) = start_webhook();
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().join("backups");
    fs::write(&target, "a file, where a directory must be").expect("a file");
    let plan = small(3).with("KEYVAL__ALERTS__WEBHOOK", &url).with("KEYVAL__BACKUP__TARGET", target.to_str().unwrap());
    let mesh = start(plan);
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "FLUSHALL");
    for _ in 0..3 {
        run(client, "MSET a 1 b 2\nFLUSHALL");
    }
    tool(at, &["ctl", "config", "set", "backup.schedule", "1s"]).unwrap();
    let is_about = |code: &'static str| move |incident: &Value| incident["problem"] == code;
    run(client, "MESH MIRROR REPORT east 300000");
    until("the lag is posted", PATIENCE, || events(&posted, is_about("mirror-behind")) == ["started"]);
    run(client, "MESH MIRROR FORGET east");
    until("its end is posted", PATIENCE, || events(&posted, is_about("mirror-behind")) == ["started", "ended"]);
    until("the backup is posted", PATIENCE, || events(&posted, is_about("backup-failed")) == ["started"]);

    assert_eq!(events(&posted, |incident| incident["flush"].is_object()), ["started"]);
    let list = || serde_json::from_str::<Value>(&connect(at).text(&["MESH", "INCIDENTS"]).unwrap()).unwrap();
    let flush = || list()["incidents"].as_array().unwrap().iter().find(|it| it["flush"].is_object()).unwrap().clone();
    until("all keys are counted", PATIENCE, || flush()["impact"].as_str().unwrap().starts_with("6 keys"));
    assert!(flush()["repair"].as_str().unwrap().contains("keyval restore --flushed"), "{}", flush());
    let deadline = || flush()["flush"]["undoable_until_ms"].as_u64().expect("the keys are kept");
    let before = deadline();
    tool(at, &["ctl", "config", "set", "recovery.keep_flushed", "2h"]).unwrap();
    until("the time left follows the setting", PATIENCE, || deadline() > before + 3_600_000);
}

#[test]
fn a_gap_in_the_continuous_backup_is_posted() {
    let (url, posted) = start_webhook();
    let folder = tempfile::tempdir().expect("a folder");
    let target = folder.path().to_str().unwrap();
    let plan = small(1).with("KEYVAL__ALERTS__WEBHOOK", &url).with("KEYVAL__BACKUP__TARGET", target);
    let mesh = start(plan.with("KEYVAL__BACKUP__SCHEDULE", "1h").with("KEYVAL__BACKUP__CONTINUOUS", "true"));
    until("the log has a cut", PATIENCE, || {
        let listing = tool(&mesh.nodes[0].client, &["ctl", "backup", "list", target]).unwrap_or_default();
        listing["logs"][0]["spans"][0].is_object()
    });
    mesh.pause(0);
    thread::sleep(Duration::from_secs(7)); // deliberate delay: longer than the log allows between two cuts
    mesh.resume(0);
    until("the gap is posted", PATIENCE, || !events(&posted, |it| it["problem"] == "backup-log-gap").is_empty());
}

#[test]
fn memory_that_fills_again_is_posted_again() {
    let (url, posted) = start_webhook();
    let mesh = start(small(1).with("KEYVAL__ALERTS__WEBHOOK", &url).with("KEYVAL__MEMORY__MAX", "8MiB"));
    let client = &mut connect(&mesh.nodes[0].client);
    let value = "x".repeat(500_000);
    for rounds in 1..=2 {
        assert!((0..1_000).any(|_| client.call(&["RPUSH", "backlog", &value]).is_err()));
        run(client, "DEL backlog");
        until("the start and the end are posted", PATIENCE, || {
            events(&posted, |incident| incident["symptom"] == "memory") == ["started", "ended"].repeat(rounds)
        });
    }
}

struct Alertmanager(Child);

impl Drop for Alertmanager {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_real_alertmanager_fires_and_resolves_an_incident() {
    let mut mesh = Mesh::without_nodes(small(1));
    let address = format!("127.0.0.1:{}", mesh.first_port() + 1);
    let config = mesh.folder().join("alertmanager.yml");
    fs::write(&config, "route: {receiver: nobody}\nreceivers: [{name: nobody}]\n").expect("a file");
    let started = Command::new("prometheus-alertmanager")
        .arg(format!("--config.file={}", config.display()))
        .arg(format!("--storage.path={}", mesh.folder().join("alertmanager").display()))
        .args([&format!("--web.listen-address={address}"), "--cluster.listen-address="])
        .stderr(Stdio::null())
        .spawn();
    let Ok(_alertmanager) = started.map(Alertmanager) else {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "prometheus-alertmanager is missing, which CI requires");
        return eprintln!("skipped: prometheus-alertmanager is not installed");
    };
    let url = format!("http://{address}/api/v2/alerts");
    mesh.add_with(0, &[("KEYVAL__ALERTS__WEBHOOK", &url), ("KEYVAL__ALERTS__FORMAT", "alertmanager")]);
    mesh.until_well(0, 1, PATIENCE);
    let is_firing = || {
        let mut stream = TcpStream::connect(&address).ok()?;
        stream.write_all(b"GET /api/v2/alerts HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let alerts: Vec<Value> = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
        Some(alerts.iter().any(|alert| alert["annotations"]["summary"] == "Status shows mirror-behind"))
    };
    let client = &mut connect(&mesh.nodes[0].client);
    // The second round starts the same incident again.
    for _ in 0..2 {
        run(client, "MESH MIRROR REPORT east 300000");
        until("the alert fires", PATIENCE, || is_firing() == Some(true));
        run(client, "MESH MIRROR FORGET east");
        until("the alert is resolved", PATIENCE, || is_firing() == Some(false));
    }
}
