//! The alert rules and the Grafana dashboard in config/monitoring.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{PATIENCE, Scrape, is_installed, plan, promtool, send_traffic, start};
use crate::mesh::until;

const ALERTS: &str = include_str!("../../../../config/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../../config/monitoring/dashboard.json");
const MANUAL: &str = include_str!("../../../../docs/monitoring.md");

fn metric_names(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_lowercase() && c != '_').filter(|word| word.starts_with("keyval_")).collect()
}

#[test]
fn the_alert_rules_pass_their_unit_tests() {
    if is_installed("promtool", "prometheus") {
        promtool(&["check", "rules", "config/monitoring/alerts.yml"], "");
        promtool(&["test", "rules", "tests/cluster/observing/monitoring/alerts_test.yml"], "");
    }
}

#[test]
fn every_query_of_the_dashboard_is_valid() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let queries = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let as_rule = |(number, target): (usize, &Value)| {
        let query = target["expr"].as_str().expect("a query").replace("$__rate_interval", "1m");
        let query = query.replace("${mesh:raw}", r#"job="keyval", namespace="a""#);
        json!({ "record": format!("query{number}"), "expr": query })
    };
    let rules: Vec<Value> = queries.enumerate().map(as_rule).collect();
    assert!(rules.len() > 20);
    if is_installed("promtool", "prometheus") {
        // JSON is YAML.
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, json!({ "groups": [{ "name": "dashboard", "rules": rules }] }).to_string())
            .expect("room");
        promtool(&["check", "rules", file.path().to_str().expect("UTF-8")], "");
    }
}

#[test]
fn the_dashboard_and_the_alerts_tell_meshes_apart_by_the_same_labels() {
    const LABELS: &str = "cluster, namespace, job, service, app_kubernetes_io_instance, mesh)";
    assert!(DASHBOARD.contains(&format!("query_result(count by ({LABELS}")));
    for grouping in ALERTS.split(" by (").skip(1).chain(ALERTS.split(" on (").skip(1)) {
        assert!(grouping.starts_with(LABELS), "{grouping}");
    }
    for query in DASHBOARD.lines().filter(|line| line.contains("\"expr\"")) {
        assert_eq!(query.matches("keyval_").count(), query.matches("{${mesh:raw},").count(), "{query}");
    }
}

#[test]
fn alerts_and_dashboard_use_metrics_that_exist_and_the_manual_lists_them_all() {
    let mesh = start(plan(2));
    send_traffic(&mesh);
    until("the clocks are compared", PATIENCE, || Scrape::of_node(&mesh, 0).text.contains("keyval_clock_offset"));
    let scrape = Scrape::of_node(&mesh, 0);
    let (exported, documented) = (metric_names(&scrape.text), metric_names(MANUAL));
    // This mesh has no certificate.
    let exists = |name: &str| exported.contains(name) || name.starts_with("keyval_tls_") && documented.contains(name);
    for name in [ALERTS, DASHBOARD].into_iter().flat_map(metric_names) {
        assert!(exists(name), "{name} is not exported");
    }
    for name in scrape.text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(documented.contains(name), "{name} is not documented");
    }
}
