//! A small S3, STS and instance metadata service on loopback, with the failures and permissions that moto does not simulate.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

#[derive(Default)]
pub struct State {
    /// By URL path, still percent-encoded once.
    pub objects: BTreeMap<String, Vec<u8>>,
    /// How many of the next requests get 503.
    pub unavailable: usize,
    pub denies_list: bool,
    pub denies_get: bool,
    /// Refuses `If-None-Match`, as Backblaze does, and a write without a checksum, as a bucket with Object Lock does.
    pub is_strict: bool,
    pub refuses_checksums: Option<(Stage, u16)>,
    /// How many requests it has refused for their checksums.
    pub refused: usize,
    pub metadata_requests: usize,
    /// The paths at which STS was given a web identity's token.
    pub sts_paths: Vec<String>,
    /// The number of objects and prefixes in all its listings.
    pub listed: usize,
    /// The sum of the objects that were uploaded in one request, and how many replaced another.
    pub uploaded_bytes: usize,
    pub overwrites: usize,
    /// The Authorization header of the last S3 request.
    pub authorization: String,
    /// The only part of the current multipart upload.
    part: Vec<u8>,
    part_has_checksum: bool,
}

/// The requests whose checksums a store refuses, with some status.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    All,
    SingleUploads,
    Parts,
    /// It takes the parts, but cannot complete their upload.
    Completion,
}

pub struct Mock {
    pub url: String,
    state: Arc<Mutex<State>>,
}

struct Request {
    method: String,
    path: String,
    query: String,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Mock {
    /// The server's thread ends with the test process.
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let mock =
            Self { url: format!("http://{}", listener.local_addr().expect("an address")), state: Arc::default() };
        let state = mock.state.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serve(&stream, &state))));
        mock
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let request = read_request(stream)?;
    let (status, body) = state.lock().expect("no panic").answer(&request);
    let length = body.len();
    // Objects here are smaller than one part, so a range is always the whole object.
    let range =
        if status == 206 { format!("Content-Range: bytes 0-{}/{length}\r\n", length - 1) } else { String::new() };
    write!(stream, "HTTP/1.1 {status} \r\nConnection: close\r\nETag: \"1\"\r\n{range}Content-Length: {length}\r\n")?;
    write!(stream, "Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\r\n")?;
    stream.write_all(if request.method == "HEAD" { &[] } else { &body })
}

fn read_request(stream: &TcpStream) -> io::Result<Request> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let first: Vec<&str> = head.first().ok_or(io::ErrorKind::UnexpectedEof)?.split(' ').collect();
    let (path, query) = first[1].split_once('?').unwrap_or((first[1], ""));
    let fields = head[1..].iter().filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> = fields.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().expect("a number"))];
    reader.read_exact(&mut body)?;
    Ok(Request { method: first[0].into(), path: path.into(), query: query.into(), headers, body })
}

impl State {
    fn list(&mut self, query: &str) -> String {
        let parameter = |name| query.split('&').find_map(|pair| pair.strip_prefix(name)).unwrap_or_default();
        let [prefix, start] = ["prefix=", "start-after="].map(|name| parameter(name).replace("%2F", "/"));
        let entry = |(path, object): (&String, &Vec<u8>)| {
            let rest = path.strip_prefix("/bucket/").filter(|name| *name > start.as_str())?.strip_prefix(&prefix)?;
            Some(match rest.split_once('/') {
                Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
                None => format!(
                    "<Contents><Key>{prefix}{rest}</Key><Size>{}</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>",
                    object.len()
                ),
            })
        };
        let entries: std::collections::BTreeSet<String> = self.objects.iter().filter_map(entry).collect();
        self.listed += entries.len();
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(entries))
    }

    fn checksum_refusal(&self, request: &Request) -> Option<u16> {
        let (stage, status) = self.refuses_checksums?;
        let has_checksum = request.headers.keys().any(|name| name.starts_with("x-amz-checksum-"));
        let is_refused = match stage {
            Stage::All => has_checksum,
            Stage::SingleUploads => has_checksum && request.query.is_empty(),
            Stage::Parts => has_checksum && request.query.contains("partNumber"),
            Stage::Completion => {
                self.part_has_checksum && request.method == "POST" && request.query.contains("uploadId")
            }
        };
        is_refused.then_some(status)
    }

    fn answer(&mut self, request: &Request) -> (u16, Vec<u8>) {
        if request.path.starts_with("/latest/") {
            self.metadata_requests += 1;
            let role =
                r#"{"AccessKeyId":"instance","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#;
            return (200, if request.path.ends_with("/role") { role } else { "role" }.into());
        }
        if request.query.contains("WebIdentityToken=") {
            self.sts_paths.push(request.path.clone());
            let reply = "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>assumed</AccessKeyId>\
                <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>\
                </Credentials></AssumeRoleWithWebIdentityResult></Response>";
            return (200, reply.into());
        }
        self.authorization = request.headers.get("authorization").cloned().unwrap_or_default();
        if self.unavailable > 0 {
            self.unavailable -= 1;
            return (503, Vec::new());
        }
        if let Some(status) = self.checksum_refusal(request) {
            self.refused += 1;
            return (status, Vec::new());
        }
        let Request { method, path, query, headers, body } = request;
        match (method.as_str(), self.objects.get(path)) {
            ("PUT", _) if self.is_strict && headers.contains_key("if-none-match") => (501, Vec::new()),
            ("PUT", _) if self.is_strict && !headers.contains_key("x-amz-checksum-sha256") => (400, Vec::new()),
            ("GET", _) if query.contains("list-type") => (200, self.list(query).into()),
            ("GET", Some(object)) if object == b"archived" => (403, Vec::new()),
            ("GET" | "HEAD", Some(_)) if self.denies_get => (403, Vec::new()),
            ("GET" | "HEAD", Some(object)) => (if headers.contains_key("range") { 206 } else { 200 }, object.clone()),
            ("GET" | "HEAD", None) => (if self.denies_list { 403 } else { 404 }, Vec::new()),
            ("POST", _) if query.starts_with("uploads") => (200, "<Result><UploadId>1</UploadId></Result>".into()),
            ("POST", _) => {
                self.objects.insert(path.clone(), std::mem::take(&mut self.part));
                (200, "<Result><ETag>1</ETag></Result>".into())
            }
            ("PUT", _) if query.contains("partNumber") => {
                self.part.clone_from(body);
                self.part_has_checksum = headers.contains_key("x-amz-checksum-sha256");
                (200, Vec::new())
            }
            ("PUT", Some(_)) if headers.contains_key("if-none-match") => (412, Vec::new()),
            ("PUT", _) => {
                self.uploaded_bytes += body.len();
                self.overwrites += usize::from(self.objects.insert(path.clone(), body.clone()).is_some());
                (200, Vec::new())
            }
            ("DELETE", _) if query.is_empty() => {
                self.objects.remove(path);
                (204, Vec::new())
            }
            _ => (204, Vec::new()),
        }
    }
}
