//! `keyval-lab bench echo`: a minimal server on keyval's runtime, as a baseline.
//!
//! It runs one thread and one task per connection. Requests and replies have fixed lengths, and nothing is parsed.

use std::io::ErrorKind;

use bytes::BytesMut;
use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// The size of the read buffer.
pub(super) const READ: usize = 64 << 10;

/// The listening address, and the lengths of requests and replies.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct Arguments {
    #[arg(long)]
    pub(super) at: String,
    #[arg(long)]
    pub(super) request: usize,
    #[arg(long)]
    pub(super) reply: usize,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    let system = actix_rt::System::new();
    let (request, reply) = (arguments.request.max(1), arguments.reply);
    system.block_on(async {
        let listener = TcpListener::bind(&arguments.at).await.map_err(|error| format!("{}: {error}", arguments.at))?;
        loop {
            let (stream, _) = listener.accept().await.map_err(|error| format!("{}: {error}", arguments.at))?;
            // An error only means that the client has disconnected.
            actix_rt::spawn(async move { drop(serve(stream, request, reply).await) });
        }
    })
}

async fn serve(stream: TcpStream, request: usize, reply: usize) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut reader, mut writer) = stream.into_split();
    let (mut input, mut output) = (BytesMut::with_capacity(READ), Vec::new());
    let mut left = 0;
    loop {
        input.clear();
        left += match reader.read_buf(&mut input).await? {
            0 => return Ok(()),
            count => count,
        };
        output.resize(left / request * reply, b'.');
        left %= request;
        match writer.try_write(&output) {
            Ok(count) if count == output.len() => {}
            Ok(count) => writer.write_all(&output[count..]).await?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => writer.write_all(&output).await?,
            Err(error) => return Err(error),
        }
    }
}
