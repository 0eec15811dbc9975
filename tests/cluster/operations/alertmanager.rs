//! What a real Alertmanager with its default timings makes of the posts, and passes on to a pager.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::{PATIENCE, small, start, tool};
use crate::copying::rdb::connect;
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{Plan, until, until_every};
use crate::support::webhook::serve_webhook;
use crate::values::Noise;

/// Longer than the default `group_interval`, after which Alertmanager sends a group's new alerts.
const PAGING_TIME: Duration = Duration::from_secs(7 * 60);

const POLL: Duration = Duration::from_millis(200);

struct Alertmanager {
    process: Child,
    address: String,
    /// The firing alerts of its notifications.
    paged: Arc<Mutex<Vec<Value>>>,
    folder: TempDir,
}

impl Alertmanager {
    /// None if it is not installed.
    fn start() -> Option<Self> {
        let paged = Arc::new(Mutex::new(Vec::new()));
        let received = paged.clone();
        let pager = serve_webhook(move |body| {
            let alerts = body["alerts"].as_array().expect("alerts").iter();
            received.lock().unwrap().extend(alerts.filter(|alert| alert["status"] == "firing").cloned());
            "200 OK"
        });
        let folder = tempfile::tempdir().expect("a folder");
        let config = folder.path().join("alertmanager.yml");
        let receivers = format!("receivers: [{{name: pager, webhook_configs: [{{url: '{pager}'}}]}}]");
        fs::write(&config, format!("route: {{receiver: pager}}\n{receivers}\n")).expect("a file");
        let started = Command::new("prometheus-alertmanager")
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.path={}", folder.path().join("data").display()))
            .args(["--web.listen-address=127.0.0.1:0", "--cluster.listen-address="])
            .stderr(File::create(folder.path().join("log")).expect("a file"))
            .spawn();
        let Ok(process) = started else {
            assert!(
                std::env::var("CI").as_deref() != Ok("true"),
                "prometheus-alertmanager is missing, which CI requires"
            );
            eprintln!("skipped: prometheus-alertmanager is not installed");
            return None;
        };
        let mut alertmanager = Self { process, address: String::new(), paged, folder };
        until("Alertmanager listens", PATIENCE, || {
            let log = fs::read_to_string(alertmanager.folder.path().join("log")).expect("its log");
            let rest = log.split_once("\"Listening on\" address=").map_or("", |(_, rest)| rest);
            alertmanager.address = rest.split_once('\n').map_or("", |(address, _)| address).to_owned();
            !alertmanager.address.is_empty()
        });
        Some(alertmanager)
    }

    fn plan(&self, nodes: usize) -> Plan {
        let url = format!("http://{}/api/v2/alerts", self.address);
        small(nodes).with("KEYVAL__ALERTS__WEBHOOK", &url).with("KEYVAL__ALERTS__FORMAT", "alertmanager")
    }

    fn firing(&self, text: &str) -> Option<Value> {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.write_all(b"GET /api/v2/alerts HTTP/1.0\r\n\r\n").expect("a request");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        let (_, body) = response.split_once("\r\n\r\n").expect("a body");
        with_text(&serde_json::from_str::<Vec<Value>>(body).expect("alerts"), text)
    }

    fn until_firing(&self, text: &str) -> Value {
        until(&format!("an alert says {text}"), PATIENCE, || self.firing(text).is_some());
        self.firing(text).expect("it still fires")
    }

    fn until_paged(&self, text: &str) -> Value {
        let page = || with_text(&self.paged.lock().unwrap(), text);
        until_every(POLL, &format!("a page says {text}"), PAGING_TIME, || page().is_some());
        page().expect("pages stay")
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn with_text(alerts: &[Value], text: &str) -> Option<Value> {
    alerts.iter().find(|alert| alert["annotations"].to_string().contains(text)).cloned()
}

#[test]
fn a_real_alertmanager_fires_and_resolves_an_incident() {
    let Some(alertmanager) = Alertmanager::start() else { return };
    let mesh = start(alertmanager.plan(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    // The second round starts the same incident again.
    for _ in 0..2 {
        run(client, "MESH MIRROR REPORT east 300000");
        let labels = &alertmanager.until_firing("Status shows mirror-behind")["labels"];
        assert_eq!(
            [&labels["alertname"], &labels["kind"], &labels["problem"]],
            ["KeyvalProblem", "problem", "mirror-behind"]
        );
        run(client, "MESH MIRROR FORGET east");
        until("the alert is resolved", PATIENCE, || alertmanager.firing("mirror-behind").is_none());
    }
    tool(at, &["ctl", "test-webhook"]).unwrap();
    assert_eq!(alertmanager.until_firing("A test")["labels"]["kind"], "test");
}

#[test]
#[ignore = "slow: make test-long"]
fn the_loss_of_every_key_pages_although_its_group_has_just_been_sent() {
    let Some(alertmanager) = Alertmanager::start() else { return };
    let mut mesh = start(alertmanager.plan(3));
    run(&mut connect(&mesh.nodes[0].client), "SET order 1\nMESH MIRROR REPORT east 300000");
    alertmanager.until_paged("mirror-behind");
    mesh.kill_all();
    mesh.start_again();
    let page = alertmanager.until_paged("Data was lost");
    assert!(page["annotations"]["description"].to_string().contains("Every key is lost"), "{page}");
    assert_eq!([&page["labels"]["alertname"], &page["labels"]["severity"]], ["KeyvalDataLost", "critical"]);
}

#[test]
#[ignore = "slow: make test-long"]
fn a_spread_pages() {
    let Some(alertmanager) = Alertmanager::start() else { return };
    let mesh = start(alertmanager.plan(3).with_spread("auto").with("KEYVAL__MEMORY__MAX", "12MiB"));
    let client = &mut connect(&mesh.nodes[0].client);
    let value = Noise(10_000);
    let mut keys = 0..;
    until_every(POLL, "the mesh spreads", PATIENCE, || {
        for key in keys.by_ref().take(20) {
            // The mesh may be full for a moment.
            let _ = client.call(&["SET", &key.to_string(), &value.to_string()]);
        }
        client.text(&["MESH", "INCIDENTS"]).expect("a reply").contains("The mesh was spread")
    });
    let page = alertmanager.until_paged("The mesh was spread");
    assert!(page["annotations"]["description"].to_string().contains("memory limit"), "{page}");
    assert_eq!(page["labels"]["kind"], "spread");
}

#[test]
#[ignore = "slow: make test-long"]
fn a_flush_of_orders_pages_although_a_cache_was_flushed_just_before() {
    let Some(alertmanager) = Alertmanager::start() else { return };
    let mesh = start(alertmanager.plan(3));
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &format!("MSET {}\nSELECT 1\nMSET {}\nFLUSHDB", repeat("order:# 1", 5_000), repeat("page:# 1", 20)));
    let cache = alertmanager.until_firing("Keys were flushed");
    run(client, "CLIENT SETNAME shell\nFLUSHALL");
    let page = alertmanager.until_paged("5000 keys left database 0");
    assert!(page["annotations"]["description"].to_string().contains("named shell"), "{page}");
    assert_ne!(page["labels"]["incident"], cache["labels"]["incident"]);
    assert_eq!(cache["labels"]["database"], "1");
}
