//! What `alerts.webhook` tells an operator who is not watching.

use std::fs;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{PATIENCE, small, start, tool};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{Mesh, binary, until};
use crate::support::webhook::{serve_webhook, start_webhook};

/// The events that were posted about the incidents that `is_meant` selects, in order.
fn events(posted: &Mutex<Vec<Value>>, is_meant: impl Fn(&Value) -> bool) -> Vec<String> {
    let posted = posted.lock().unwrap();
    let meant = posted.iter().filter(|body| is_meant(&body["incident"]));
    meant.map(|body| body["event"].as_str().expect("an event").to_owned()).collect()
}

/// The keys that a flush of database 0 and its repeats have deleted, by the incident's text.
fn counted_keys(incident: &Value) -> u64 {
    incident["impact"].as_str().unwrap().split(' ').filter_map(|word| word.parse::<u64>().ok()).sum()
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
    until("all keys are counted", PATIENCE, || counted_keys(&flush()) == 6);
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

/// A receiver whose reply a test can change.
struct Receiver {
    reply: Mutex<&'static str>,
    /// The time, the reply and the text of each post.
    posts: Mutex<Vec<(Instant, &'static str, String)>>,
}

impl Receiver {
    fn start(reply: &'static str) -> (String, Arc<Self>) {
        let receiver = Arc::new(Self { reply: Mutex::new(reply), posts: Mutex::default() });
        let shared = receiver.clone();
        let url = serve_webhook(move |body| {
            let reply = *shared.reply.lock().unwrap();
            shared.posts.lock().unwrap().push((Instant::now(), reply, body["text"].to_string()));
            reply
        });
        (url, receiver)
    }

    fn reply_with(&self, reply: &'static str) {
        *self.reply.lock().unwrap() = reply;
    }

    /// When posts that contain `text` got a reply with this status.
    fn times(&self, status: &str, text: &str) -> Vec<Instant> {
        let posts = self.posts.lock().unwrap();
        posts
            .iter()
            .filter(|(_, reply, posted)| reply.starts_with(status) && posted.contains(text))
            .map(|it| it.0)
            .collect()
    }

    fn until_posted(&self, count: usize, status: &str, text: &str) -> Vec<Instant> {
        until(&format!("{count} posts of {text:?} get {status}"), PATIENCE, || self.times(status, text).len() >= count);
        self.times(status, text)
    }
}

fn until_status_shows(mesh: &Mesh, node: usize, text: &str) {
    until(&format!("status shows {text}"), PATIENCE, || {
        let output = Command::new(binary()).args(["ctl", "status", "--at", &mesh.nodes[node].client]).output();
        String::from_utf8_lossy(&output.expect("it starts").stdout).contains(text)
    });
}

#[test]
fn a_large_flush_is_told_from_a_small_one_in_posts_status_and_metrics() {
    let (url, receiver) = Receiver::start("200 OK");
    let mesh = start(small(3).spread().with("KEYVAL__ALERTS__WEBHOOK", &url));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let flush_pages = format!("MSET {}\nFLUSHALL", repeat("page:# 1", 20));
    run(client, &format!("CLIENT SETNAME <cron>\n{flush_pages}"));
    receiver.until_posted(1, "200", "Keys were flushed");
    run(client, &flush_pages);
    until_status_shows(&mesh, 1, "20 keys left database 0. Repeats of this flush deleted 20 more.");
    run(client, &format!("MSET {}\nFLUSHALL", repeat("order:# 1", 5_000)));
    receiver.until_posted(1, "200", "5000 keys left database 0. FLUSHALL was sent. Client: 127.");
    assert_eq!(receiver.times("200", "named <cron>, as user default").len(), receiver.times("200", "flushed").len());

    until_status_shows(&mesh, 2, "5000 keys left database 0.  [keys-flushed]");
    let metrics = mesh.metrics(2);
    let flushed = metrics.lines().filter_map(|line| line.strip_prefix("keyval_flushed_keys{")?.rsplit(' ').next());
    assert_eq!(flushed.map(|keys| keys.parse().unwrap()).collect::<Vec<f64>>(), [20.0, 5_000.0]);
    // A released tool would hold a rolling restart for a problem that it does not know.
    assert!(!mesh.ctl(2, &["status"]).unwrap()["problems"].to_string().contains("flush"));
    assert!(client.text(&["MESH", "INCIDENTS"]).unwrap().contains("<cron>"));
    run(client, "ACL SETUSER viewer on nopass +mesh|incidents\nAUTH viewer any");
    assert!(!client.text(&["MESH", "INCIDENTS"]).unwrap().contains("<cron>"));
}

/// Returns once a flush has been refused for so long that only a record can tell another process of it.
fn mesh_with_a_refused_post() -> (Mesh, Arc<Receiver>) {
    let (url, receiver) = Receiver::start("200 OK");
    let mesh = start(small(3).with("KEYVAL__ALERTS__WEBHOOK", &url));
    receiver.until_posted(1, "200", "ended");
    receiver.reply_with("503 Service Unavailable");
    run(&mut connect(&mesh.nodes[0].client), "SET order 1\nFLUSHALL");
    receiver.until_posted(4, "503", "");
    (mesh, receiver)
}

#[test]
fn the_next_commander_sends_a_refused_post_and_none_that_was_accepted() {
    let (mesh, receiver) = mesh_with_a_refused_post();
    let accepted = receiver.posts.lock().unwrap()[0].2.clone();
    let (commander, _) = mesh.commander(&[0, 1, 2]);
    mesh.kill(commander);
    until("the commander has exited", PATIENCE, || mesh.is_gone(commander));
    receiver.reply_with("200 OK");
    receiver.until_posted(1, "200", "started: Keys were flushed");
    assert_eq!(receiver.times("200", &accepted).len(), 1);
}

#[test]
fn a_refused_post_outlasts_a_restart_of_the_whole_mesh_whose_loss_is_posted_too() {
    let (mut mesh, receiver) = mesh_with_a_refused_post();
    mesh.kill_all();
    receiver.reply_with("200 OK");
    mesh.start_again();
    receiver.until_posted(1, "200", "started: Keys were flushed");
    receiver.until_posted(1, "200", "Every key is lost");
    until_status_shows(&mesh, 1, "[data-lost]");
    assert!(mesh.metrics(1).contains("keyval_lost_ranges{"));
}

#[test]
fn retry_after_is_honoured() {
    let (url, receiver) = Receiver::start("429 Too Many Requests\r\nretry-after: 8");
    let mesh = start(small(1).with("KEYVAL__ALERTS__WEBHOOK", &url));
    run(&mut connect(&mesh.nodes[0].client), "SET order 1\nFLUSHALL");
    let refused = receiver.until_posted(1, "429", "")[0];
    receiver.reply_with("200 OK");
    let pause = receiver.until_posted(1, "200", "")[0] - refused;
    assert!(pause > Duration::from_millis(7_900), "{pause:?}");
}

#[test]
fn a_permanent_refusal_is_not_retried_and_shows_until_a_test_post_succeeds() {
    let (url, receiver) = Receiver::start("404 Not Found");
    let mesh = start(small(1).with("KEYVAL__ALERTS__WEBHOOK", &url));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, "SET order 1\nFLUSHALL");
    receiver.until_posted(1, "404", "Keys were flushed");
    run(client, "MESH MIRROR REPORT east 300000");
    receiver.until_posted(1, "404", "mirror-behind");
    assert_eq!(receiver.times("404", "Keys were flushed").len(), 1);
    until_status_shows(&mesh, 0, "it replied 404 Not Found  [webhook-failing]");
    assert!(mesh.metrics(0).contains("keyval_webhook_failing 1"));

    let refusal = tool(at, &["ctl", "test-webhook"]).unwrap_err();
    assert!(refusal.contains("it replied 404") && !refusal.contains("/hook"), "{refusal}");
    assert!(client.call(&["MESH", "WEBHOOK", "OTHER"]).is_err());
    receiver.reply_with("200 OK");
    tool(at, &["ctl", "test-webhook"]).unwrap();
    assert_eq!(receiver.times("200", "keyval test").len(), 1);
    until("the failure is gone", PATIENCE, || mesh.metrics(0).contains("keyval_webhook_failing 0"));
}

#[test]
fn a_test_post_needs_a_webhook() {
    let mesh = start(small(1));
    let refusal = tool(&mesh.nodes[0].client, &["ctl", "test-webhook"]).unwrap_err();
    assert!(refusal.contains("alerts.webhook is not set"), "{refusal}");
}
