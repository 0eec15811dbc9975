//! A minimal blocking RESP2 client that shares no code with keyval.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

/// A RESP2 reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+...`
    Simple(String),
    /// `-...`
    Error(String),
    /// `:...`
    Integer(i64),
    /// `$...`, as text.
    Bulk(String),
    /// A null bulk string or null array.
    Null,
    /// `*...`
    Array(Vec<Reply>),
}

impl Reply {
    /// The text of a simple string, bulk string or integer.
    pub fn text(&self) -> Option<String> {
        match self {
            Self::Simple(text) | Self::Bulk(text) => Some(text.clone()),
            Self::Integer(number) => Some(number.to_string()),
            _ => None,
        }
    }

    /// Looks up a name in a flat list of names and values.
    pub fn field(&self, name: &str) -> Option<Reply> {
        let Self::Array(items) = self else { return None };
        items.chunks(2).find(|pair| pair[0].text().as_deref() == Some(name)).map(|pair| pair[1].clone())
    }
}

/// A connection to one port of a node.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    /// Connects. `patience` is the timeout for connecting and for each read and write.
    pub fn connect(address: &str, patience: Duration) -> io::Result<Self> {
        let address = address.parse().map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_write_timeout(Some(patience))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    /// A second handle to the same connection, so that one thread can send while another receives.
    pub fn twin(&self) -> io::Result<Self> {
        Ok(Self { stream: BufReader::new(self.stream.get_ref().try_clone()?) })
    }

    /// Shuts down the sending half of the connection.
    pub fn end(&self) -> io::Result<()> {
        self.stream.get_ref().shutdown(Shutdown::Write)
    }

    /// Sends a command and reads its reply.
    pub fn ask(&mut self, arguments: &[&str]) -> io::Result<Reply> {
        self.send(arguments)?;
        self.reply()
    }

    /// Sends a command without waiting.
    pub fn send(&mut self, arguments: &[&str]) -> io::Result<()> {
        let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
        for argument in arguments {
            bytes.extend(format!("${}\r\n{argument}\r\n", argument.len()).into_bytes());
        }
        self.raw(&bytes)
    }

    /// Sends commands, whose arguments spaces separate, in one write.
    pub fn send_lines(&mut self, lines: &[String]) -> io::Result<()> {
        let encode = |line: &String| {
            let arguments: Vec<String> = line.split(' ').map(|it| format!("${}\r\n{it}\r\n", it.len())).collect();
            format!("*{}\r\n{}", arguments.len(), arguments.concat())
        };
        self.raw(lines.iter().map(encode).collect::<String>().as_bytes())
    }

    /// Sends bytes as they are.
    pub fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads one reply.
    pub fn reply(&mut self) -> io::Result<Reply> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection"));
        }
        let line = line.trim_end();
        let (kind, rest) = line.split_at_checked(1).ok_or_else(|| io::Error::other("an empty line"))?;
        Ok(match kind {
            "+" => Reply::Simple(rest.to_owned()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Integer(rest.parse().map_err(io::Error::other)?),
            "$" if rest == "-1" => Reply::Null,
            "*" if rest == "-1" => Reply::Null,
            "$" => {
                let length: usize = rest.parse().map_err(io::Error::other)?;
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes)?;
                bytes.truncate(length);
                Reply::Bulk(String::from_utf8_lossy(&bytes).into_owned())
            }
            "*" => {
                let length: usize = rest.parse().map_err(io::Error::other)?;
                Reply::Array((0..length).map(|_| self.reply()).collect::<io::Result<_>>()?)
            }
            _ => return Err(io::Error::other(format!("not a RESP2 reply: {line}"))),
        })
    }
}
