//! redis_exporter, pointed at a client port.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use super::{PATIENCE, Scrape, is_installed, plan, send_traffic, start};
use crate::mesh::until;

const PROGRAM: &str = "prometheus-redis-exporter";

struct Exporter {
    address: String,
    child: Child,
}

impl Exporter {
    fn start(node: &str) -> Self {
        let address = TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port").to_string();
        let arguments = ["-redis.addr", node, "-web.listen-address", &address, "-redis-only-metrics"];
        let child = Command::new(PROGRAM).args(arguments).stderr(Stdio::null()).spawn().expect("the exporter starts");
        until("the exporter listens", PATIENCE, || Scrape::of(&address).is_some());
        Self { address, child }
    }

    fn scrape(&self) -> Scrape {
        Scrape::of(&self.address).expect("the exporter answers")
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn redis_exporter_reports_the_hit_rate_and_each_command() {
    if !is_installed(PROGRAM, PROGRAM) {
        return;
    }
    let mesh = start(plan(2));
    send_traffic(&mesh);
    let exporters: Vec<Exporter> = mesh.nodes.iter().map(|node| Exporter::start(&node.client)).collect();
    let total = |series| exporters.iter().map(|exporter| exporter.scrape().get(series)).sum::<f64>();
    until("the reads are counted", PATIENCE, || {
        (total("redis_keyspace_hits_total"), total("redis_keyspace_misses_total")) == (3.0, 2.0)
    });
    assert_eq!(total(r#"redis_db_keys{db="db0"}"#), 1.0);

    let scrape = exporters[0].scrape();
    for (series, expected) in [
        ("redis_up", 1.0),
        (r#"redis_commands_total{cmd="get"}"#, 5.0),
        (r#"redis_commands_failed_calls_total{cmd="lpush"}"#, 1.0),
        (r#"redis_errors_total{err="WRONGTYPE"}"#, 1.0),
        (r#"redis_latency_percentiles_usec_count{cmd="get"}"#, 5.0),
    ] {
        assert_eq!(scrape.get(series), expected, "{series}");
    }
    assert!(scrape.get(r#"redis_latency_percentiles_usec{cmd="get",quantile="99"}"#) > 0.0);
    assert!(scrape.values.contains_key("redis_slowlog_length"), "{}", scrape.text);
    eprintln!("redis_exporter reports {} metrics", scrape.text.matches("# TYPE ").count());
}
