//! A receiver for `alerts.webhook`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::Value;

/// Returns its URL, and the bodies that it has accepted. It refuses the first.
pub fn start_webhook() -> (String, Arc<Mutex<Vec<Value>>>) {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let accepted = bodies.clone();
    let mut is_first = true;
    let url = serve_webhook(move |body| {
        if std::mem::take(&mut is_first) {
            return "503 Service Unavailable";
        }
        accepted.lock().unwrap().push(body);
        "200 OK"
    });
    (url, bodies)
}

/// Returns its URL. `reply` gives the status for a body, and may add lines with headers.
pub fn serve_webhook(mut reply: impl FnMut(Value) -> &'static str + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/hook", listener.local_addr().expect("an address"));
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut reader = BufReader::new(&stream);
            let head: Vec<String> =
                reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
            let length =
                head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            // The sender may be killed in the middle of a request.
            let Ok(body) = serde_json::from_reader(reader.take(length.unwrap_or(0))) else { continue };
            let _ = write!(stream, "HTTP/1.1 {}\r\ncontent-length: 0\r\n\r\n", reply(body));
        }
    });
    url
}
