//! The node's access to the outside world: time, randomness, connections, threads, signals and process exit.
//!
//! Actors use this instead of the operating system. Production has only the real environment. Tests can substitute a
//! simulated one, in which several nodes share one thread and a seed decides everything.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
#[cfg(test)]
use std::pin::Pin;
#[cfg(test)]
use std::sync::Arc;
#[cfg(test)]
use std::time::Duration;

use actix::{Actor, Addr, Context, System};
use actix_rt::{Arbiter, ArbiterHandle};
use keyval_messages::peer::PROTOCOL;
use keyval_os::clock;
use keyval_types::{FeatureLevel, Instant, Now};
use rand::RngCore;
use rand::rngs::OsRng;
use tokio::net::TcpStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(test)]
use tokio::sync::Notify;

use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::mailbox::MAILBOX_CAPACITY;
use crate::actors::runtime::read_batching;
use crate::io::streams::Stream;

/// The real or simulated environment of a node.
#[derive(Clone)]
pub enum Environment {
    Real,
    #[cfg(test)]
    Simulated(Arc<dyn Simulated>),
}

/// The environment of a node that shares one thread with other nodes in a test.
#[cfg(test)]
pub trait Simulated: Send + Sync {
    fn now(&self) -> Now;
    /// Fills `bytes` from the seeded generator.
    fn fill(&self, bytes: &mut [u8]);
    fn connect(&self, to: SocketAddr) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send>>;
    /// How long the next journal write takes.
    fn sync_latency(&self) -> Duration;
    fn mailbox_capacity(&self) -> usize;
    /// The oldest and newest peer protocol versions that the node supports.
    fn versions(&self) -> (u16, u16);
    /// The simulated SIGTERM: a test notifies it to stop the node.
    fn stop_signal(&self) -> Arc<Notify>;
    /// Called in place of exiting the process.
    fn exit(&self, reason: &str, exit: Exit);
}

/// A thread that runs actors.
#[derive(Clone, Debug)]
pub enum Thread {
    Arbiter(ArbiterHandle),
    #[cfg(test)]
    Current,
}

/// The signals that request a graceful shutdown.
pub enum Signals {
    Real {
        term: Signal,
        int: Signal,
    },
    #[cfg(test)]
    Simulated(Arc<Notify>),
}

impl Environment {
    /// Whether the node can open further ports while it runs.
    pub fn has_sockets(&self) -> bool {
        matches!(self, Self::Real)
    }

    pub fn now(&self) -> Now {
        match self {
            Self::Real => clock::now(),
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.now(),
        }
    }

    /// The monotonic part of [`Environment::now`], at half its cost.
    #[inline]
    pub fn instant(&self) -> Instant {
        match self {
            Self::Real => clock::instant(),
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.now().instant,
        }
    }

    /// The wall clock, in Unix microseconds.
    pub fn wall_us(&self) -> u64 {
        match self {
            Self::Real => clock::wall_us(),
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.now().wall_ms * 1000,
        }
    }

    /// The CPU time that the calling thread has used, in microseconds. Simulated threads use none.
    pub fn thread_cpu_us(&self) -> u64 {
        match self {
            Self::Real => clock::thread_cpu_us(),
            #[cfg(test)]
            Self::Simulated(_) => 0,
        }
    }

    /// Cryptographically secure random bytes.
    pub fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        match self {
            Self::Real => OsRng.fill_bytes(&mut bytes),
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.fill(&mut bytes),
        }
        bytes
    }

    /// A seed for a state machine.
    pub fn seed(&self) -> u64 {
        u64::from_le_bytes(self.random())
    }

    pub async fn connect(&self, to: SocketAddr) -> io::Result<Stream> {
        match self {
            Self::Real => TcpStream::connect(to).await.map(Stream::Socket),
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.connect(to).await,
        }
    }

    pub fn new_thread(&self) -> Thread {
        match self {
            Self::Real => Thread::Arbiter(Arbiter::with_tokio_rt(read_batching::runtime).handle()),
            #[cfg(test)]
            Self::Simulated(_) => Thread::Current,
        }
    }

    /// Whether `node.data_dir` is a real directory of this node.
    pub fn has_files(&self) -> bool {
        match self {
            Self::Real => true,
            #[cfg(test)]
            Self::Simulated(_) => false,
        }
    }

    pub fn mailbox_capacity(&self) -> usize {
        match self {
            Self::Real => MAILBOX_CAPACITY,
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.mailbox_capacity(),
        }
    }

    /// The oldest and newest peer protocol versions that this build supports.
    pub fn versions(&self) -> (u16, u16) {
        match self {
            Self::Real => PROTOCOL,
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.versions(),
        }
    }

    /// The highest feature level that this build supports.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::of_protocol_version(self.versions().1).min(FeatureLevel::HIGHEST)
    }

    pub fn signals(&self) -> io::Result<Signals> {
        match self {
            Self::Real => {
                let (term, int) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
                Ok(Signals::Real { term, int })
            }
            #[cfg(test)]
            Self::Simulated(simulated) => Ok(Signals::Simulated(simulated.stop_signal())),
        }
    }

    /// Logs the reason and stops the actor system.
    pub fn exit(&self, reason: &str, exit: Exit) {
        match self {
            Self::Real => {
                match exit {
                    Exit::Clean => tracing::info!("exiting: {reason}"),
                    Exit::Left | Exit::Dropped => tracing::info!("left the mesh: {reason}"),
                    Exit::Removed => tracing::warn!("exiting: {reason}"),
                    Exit::Error => tracing::error!("exiting: {reason}"),
                    Exit::Rejoin => tracing::warn!("restarting as a new node: {reason}"),
                    Exit::Restart => tracing::warn!("restarting: {reason}"),
                }
                System::current().stop_with_code(exit.code());
            }
            #[cfg(test)]
            Self::Simulated(simulated) => simulated.exit(reason, exit),
        }
    }
}

impl Thread {
    pub fn start<A: Actor<Context = Context<A>>>(
        &self,
        make: impl FnOnce(&mut Context<A>) -> A + Send + 'static,
    ) -> Addr<A> {
        match self {
            Self::Arbiter(arbiter) => A::start_in_arbiter(arbiter, make),
            #[cfg(test)]
            Self::Current => A::create(make),
        }
    }

    /// Runs a future on this thread, outside any actor.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        match self {
            Self::Arbiter(arbiter) => drop(arbiter.spawn(work)),
            #[cfg(test)]
            Self::Current => drop(actix_rt::spawn(work)),
        }
    }
}

impl Signals {
    /// Waits for the next signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        match self {
            Self::Real { term, int } => tokio::select! {
                biased;
                _ = term.recv() => "SIGTERM",
                _ = int.recv() => "SIGINT",
            },
            #[cfg(test)]
            Self::Simulated(signal) => {
                signal.notified().await;
                "SIGTERM"
            }
        }
    }
}
