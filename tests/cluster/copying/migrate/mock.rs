//! A proxy that changes commands and replies, to stand in for servers and modules that are not installed.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use bytes::{Bytes, BytesMut};
use keyval_client::command;
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};

/// Sends a command to the server behind the proxy, and returns the reply.
pub type Forward<'a> = &'a mut dyn FnMut(&[Bytes]) -> Reply;

/// Starts a proxy in front of `server`, and returns its address. `reply` answers each command. From
/// `PSYNC` on, a connection's bytes pass unchanged.
pub fn start(server: &str, reply: impl Fn(&[Bytes], Forward<'_>) -> Reply + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let server = server.to_owned();
    let reply = Arc::new(reply);
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            let Ok(server) = TcpStream::connect(&server) else { return };
            let reply = Arc::clone(&reply);
            thread::spawn(move || serve(Peer::new(client)?, Peer::new(server)?, &*reply));
        }
    });
    address
}

fn serve(mut client: Peer, mut server: Peer, reply: &dyn Fn(&[Bytes], Forward<'_>) -> Reply) -> io::Result<()> {
    while let Reply::Array(arguments) = client.receive()? {
        let bulk = |argument| if let Reply::Bulk(bytes) = argument { bytes } else { panic!("{argument:?}") };
        let arguments: Vec<Bytes> = arguments.into_iter().map(bulk).collect();
        if arguments[0] == "PSYNC" && arguments.len() > 1 {
            server.stream.write_all(&command(&arguments))?;
            let mut from = client.stream.try_clone()?;
            let mut to = server.stream.try_clone()?;
            thread::spawn(move || io::copy(&mut from, &mut to));
            return io::copy(&mut server.stream, &mut client.stream).map(drop);
        }
        let mut forward = |arguments: &[Bytes]| {
            let sent = server.stream.write_all(&command(arguments));
            sent.and_then(|()| server.receive()).unwrap_or_else(|error| Reply::error(format!("ERR {error}")))
        };
        client.stream.write_all(&encode(&reply(&arguments, &mut forward)))?;
    }
    Ok(())
}

pub fn encode(reply: &Reply) -> BytesMut {
    let mut bytes = BytesMut::new();
    resp::encode(reply, Protocol::Resp2, &mut bytes);
    bytes
}

/// Forwards a command with a prefix before its key.
pub fn with_prefix(prefix: &str, arguments: &[Bytes], forward: Forward<'_>) -> Reply {
    let mut changed = arguments.to_vec();
    changed[1] = [prefix.as_bytes(), &arguments[1][..]].concat().into();
    forward(&changed)
}

/// Replaces a text in a reply that is one string.
pub fn replace(reply: Reply, old: &str, new: &str) -> Reply {
    let Reply::Bulk(text) = reply else { panic!("{reply:?}") };
    Reply::text(String::from_utf8_lossy(&text).replace(old, new))
}

struct Peer {
    stream: TcpStream,
    input: BytesMut,
}

impl Peer {
    fn new(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true).map(|()| Self { stream, input: BytesMut::new() })
    }

    fn receive(&mut self) -> io::Result<Reply> {
        let mut piece = [0; 64 << 10];
        loop {
            if let Some(reply) = resp::decode(&mut self.input).expect("RESP") {
                return Ok(reply);
            }
            match self.stream.read(&mut piece)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                length => self.input.extend_from_slice(&piece[..length]),
            }
        }
    }
}
