//! A receiver for `alerts.webhook`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

/// Returns its URL, and the bodies that it has accepted. It refuses the first.
pub fn start_webhook() -> (String, Arc<Mutex<Vec<Value>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let accepted = bodies.clone();
    thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            let mut reader = BufReader::new(&stream);
            let head: Vec<String> =
                reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let body = serde_json::from_reader(reader.take(length.unwrap_or(0))).expect("JSON");
            accepted.lock().unwrap().extend((number > 0).then_some(body));
            let _ = write!(stream, "HTTP/1.1 {} \r\ncontent-length: 0\r\n\r\n", if number > 0 { 200 } else { 503 });
        }
    });
    (url, bodies)
}
