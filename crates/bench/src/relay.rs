//! `keyval-lab bench relay`: a minimal replicating server on keyval's runtime, as a baseline for two replicas.
//!
//! It is an [echo] that replies only after another relay has acknowledged as many bytes. Nothing is parsed or stored. Two relays
//! share one connection, and each sends one write per iteration of its event loop.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use clap::Args;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::echo::{self, READ};

/// The filler byte of a forwarded request.
const FORWARDED: u8 = b'.';

/// Acknowledges the oldest forwarded request.
const ACKNOWLEDGED: u8 = b'+';

/// The arguments of an echo server, and the addresses of the other relays.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    echo: echo::Arguments,
    /// The address that relays started later connect to.
    #[arg(long)]
    peer_at: String,
    /// The addresses of the relays started earlier.
    #[arg(long)]
    peer: Vec<String>,
}

struct Relay {
    /// The length of a request.
    request: usize,
    reply: Vec<u8>,
    peers: RefCell<Vec<Rc<Peer>>>,
    /// The number of requests forwarded so far.
    passed: Cell<usize>,
}

/// Another relay.
#[derive(Default)]
struct Peer {
    unsaid: RefCell<Vec<u8>>,
    wake: Notify,
    /// The clients whose requests await this relay's acknowledgement, oldest first.
    waiting: RefCell<VecDeque<Rc<OwnedWriteHalf>>>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    let echo::Arguments { at, request, reply } = &arguments.echo;
    let (request, reply) = ((*request).max(1), vec![b'.'; *reply]);
    let relay = Rc::new(Relay { request, reply, peers: RefCell::default(), passed: Cell::new(0) });
    let serve = async {
        let peers = TcpListener::bind(&arguments.peer_at).await?;
        for peer in &arguments.peer {
            relay.meet(TcpStream::connect(peer).await?)?;
        }
        let clients = TcpListener::bind(at).await?;
        loop {
            tokio::select! {
                biased;
                peer = peers.accept() => relay.meet(peer?.0)?,
                // An error only means that the client has disconnected.
                client = clients.accept() => drop(actix_rt::spawn(relay.clone().serve(client?.0))),
            }
        }
    };
    let ended: io::Result<()> = actix_rt::System::new().block_on(serve);
    ended.map_err(|error| format!("the relay at {at}: {error}"))
}

impl Relay {
    fn meet(self: &Rc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let ((reader, writer), peer) = (stream.into_split(), Rc::<Peer>::default());
        self.peers.borrow_mut().push(peer.clone());
        actix_rt::spawn(self.clone().receive(peer.clone(), reader));
        actix_rt::spawn(peer.write(writer));
        Ok(())
    }

    async fn serve(self: Rc<Self>, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let (mut reader, writer) = stream.into_split();
        let (writer, mut input, mut left) = (Rc::new(writer), Vec::with_capacity(READ), 0);
        while reader.read_buf(&mut input).await? > 0 {
            left += input.drain(..).len();
            for _ in 0..left / self.request {
                let peers = self.peers.borrow();
                let turn = self.passed.replace(self.passed.get() + 1);
                let peer = &peers[turn.checked_rem(peers.len()).ok_or(io::ErrorKind::NotConnected)?];
                peer.waiting.borrow_mut().push_back(writer.clone());
                peer.send(FORWARDED, self.request);
            }
            left %= self.request;
        }
        Ok(())
    }

    async fn receive(self: Rc<Self>, peer: Rc<Peer>, mut reader: OwnedReadHalf) -> io::Result<()> {
        let (mut input, mut left) = (Vec::with_capacity(READ), 0);
        while reader.read_buf(&mut input).await? > 0 {
            let heard = memchr::memchr_iter(ACKNOWLEDGED, &input).count();
            left += input.drain(..).len() - heard;
            peer.send(ACKNOWLEDGED, left / self.request);
            left %= self.request;
            for client in peer.waiting.borrow_mut().drain(..heard) {
                // The client waits for each reply, so the socket has room. A lost reply would end the run.
                drop(client.try_write(&self.reply));
            }
        }
        Ok(())
    }
}

impl Peer {
    fn send(&self, byte: u8, times: usize) {
        self.unsaid.borrow_mut().extend(std::iter::repeat_n(byte, times));
        self.wake.notify_one();
    }

    async fn write(self: Rc<Self>, mut writer: OwnedWriteHalf) -> io::Result<()> {
        let mut leaving = Vec::new();
        loop {
            self.wake.notified().await;
            std::mem::swap(&mut leaving, &mut self.unsaid.borrow_mut());
            writer.write_all(&leaving).await?;
            leaving.clear();
        }
    }
}
