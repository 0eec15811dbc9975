//! As much of the Kubernetes API as a dry run of `helm upgrade` needs: discovery, and one StatefulSet.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use serde_json::{Value, json};

use crate::helm::NAMESPACE;

/// Serves until the tests end. Returns the kubeconfig.
pub fn start(stateful_set: Value) -> Value {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let server = format!("http://{}", listener.local_addr().expect("an address"));
    let stateful_set = Arc::new(stateful_set);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let stateful_set = stateful_set.clone();
            thread::spawn(move || answer(&stream, &stateful_set));
        }
    });
    json!({
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test"}}],
        "clusters": [{"name": "test", "cluster": {"server": server}}],
    })
}

fn answer(mut stream: &TcpStream, stateful_set: &Value) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first().and_then(|line| line.split([' ', '?']).nth(1)).unwrap_or_default();
    let (status, body) = match resource(path, stateful_set) {
        Some(body) => ("200 OK", body.to_string()),
        None => ("404 Not Found", String::new()),
    };
    let headers = format!("Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close", body.len());
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}

fn resource(path: &str, stateful_set: &Value) -> Option<Value> {
    let list = |group: &str, name: &str, kind: &str| {
        let resource = json!({"name": name, "kind": kind, "namespaced": true, "verbs": ["get"]});
        json!({"kind": "APIResourceList", "groupVersion": group, "resources": [resource]})
    };
    Some(match path {
        "/version" => json!({"major": "1", "minor": "35", "gitVersion": "v1.35.0"}),
        "/api" => json!({"kind": "APIVersions", "versions": ["v1"]}),
        "/apis" => json!({"kind": "APIGroupList", "groups": []}),
        "/api/v1" => list("v1", "secrets", "Secret"),
        "/apis/apps/v1" => list("apps/v1", "statefulsets", "StatefulSet"),
        _ if path == format!("/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/keyval") => stateful_set.clone(),
        _ => return None,
    })
}
