//! One thread of the load generator: its connections and their epoll loop.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustix::time::Timespec;

use super::connection::{BatchState, Connection};
use super::{Load, MEASURED, OVER, Phase, Probe};

/// The size of a thread's read buffer, which holds a batch of the largest replies.
const READ_BUFFER_BYTES: usize = 4 << 20;

/// The run fails if no reply arrives for this long.
const IO_TIMEOUT: Duration = Duration::from_secs(20);

/// The interval between the probe's commands.
const PROBE: Duration = Duration::from_millis(1);

/// The longest wait is recorded once for every this many commands.
const STALL_WINDOW: u64 = 1_000;

/// The epoll token of the probe's connection.
const PROBE_TOKEN: u64 = u64::MAX;

/// What one thread has measured.
pub(super) struct ThreadResult {
    pub(super) commands: u64,
    pub(super) all_commands: u64,
    pub(super) errors: u64,
    pub(super) latency: Histogram<u64>,
    pub(super) probe: Histogram<u64>,
    pub(super) longest: Vec<u64>,
}

/// A histogram of nanoseconds up to a minute, with about three significant digits.
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 60_000_000_000, 3).expect("bounds in order")
}

/// A thread's part of a load.
pub(super) struct Thread<'a> {
    load: &'a Load,
    epoll: OwnedFd,
    connections: Vec<Connection>,
    /// This thread's next position in each target's sequence.
    cursors: Vec<usize>,
    stride: usize,
    /// The number of connections that await replies.
    busy: usize,
    probing: Option<Probing<'a>>,
    shared: Vec<u8>,
    part: ThreadResult,
}

struct Probing<'a> {
    probe: &'a Probe,
    connection: Connection,
    place: usize,
    asked: bool,
    next: Instant,
}

impl<'a> Thread<'a> {
    /// Opens the connections of thread number `place` out of `threads`.
    pub(super) fn new(load: &'a Load, place: usize, threads: usize) -> Result<Self, String> {
        let epoll = epoll::create(CreateFlags::CLOEXEC).map_err(|error| format!("epoll: {error}"))?;
        let mine = (0..load.connections).skip(place).step_by(threads);
        let open = |number: usize| {
            let target = number % load.targets.len();
            Connection::open(&load.targets[target].address, target)
        };
        let connections = mine.map(open).collect::<Result<Vec<_>, _>>()?;
        for (number, connection) in connections.iter().enumerate() {
            watch(&epoll, connection, number as u64)?;
        }
        let probing = load.probe.as_ref().filter(|_| place == 0).map(Probing::new).transpose()?;
        if let Some(probing) = &probing {
            watch(&epoll, &probing.connection, PROBE_TOKEN)?;
        }
        Ok(Self {
            load,
            epoll,
            connections,
            cursors: vec![place * load.pipeline; load.targets.len()],
            stride: threads * load.pipeline,
            busy: 0,
            probing,
            shared: vec![0; READ_BUFFER_BYTES],
            part: ThreadResult {
                commands: 0,
                all_commands: 0,
                errors: 0,
                latency: histogram(),
                probe: histogram(),
                longest: Vec::new(),
            },
        })
    }

    /// Applies the load until the run ends.
    pub(super) fn play(mut self, phase: &Phase) -> Result<ThreadResult, String> {
        let mut events: Vec<Event> = Vec::with_capacity(1_024);
        for number in 0..self.connections.len() {
            self.send(number)?;
        }
        let mut last = Instant::now();
        while self.busy > 0 || self.connections.is_empty() && phase.now() != OVER {
            self.ask_probe()?;
            let wait = if self.probing.is_some() { PROBE / 4 } else { Duration::from_millis(200) };
            let wait = Timespec { tv_sec: 0, tv_nsec: wait.as_nanos() as i64 };
            match epoll::wait(&self.epoll, spare_capacity(&mut events), Some(&wait)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(format!("epoll: {error}")),
            }
            if events.is_empty() {
                if last.elapsed() > IO_TIMEOUT {
                    return Err(format!("no reply for {} s", IO_TIMEOUT.as_secs()));
                }
                continue;
            }
            last = Instant::now();
            for event in events.drain(..) {
                let number = event.data.u64();
                match number == PROBE_TOKEN {
                    true => self.read_probe(phase)?,
                    false => self.on_event(number as usize, event.flags, phase)?,
                }
            }
        }
        Ok(self.part)
    }

    fn on_event(&mut self, number: usize, flags: EventFlags, phase: &Phase) -> Result<(), String> {
        let connection = &mut self.connections[number];
        let sequence = &self.load.targets[connection.target].sequence;
        if flags.contains(EventFlags::OUT) && connection.is_writing() {
            connection.write()?;
        }
        if !flags.contains(EventFlags::IN) {
            return Ok(());
        }
        let (count, done) = match connection.receive(sequence, &self.load.codec, &mut self.shared)? {
            BatchState::Some(count) => (count, false),
            BatchState::All(count) => (count, true),
        };
        self.part.errors += std::mem::take(&mut connection.errors);
        self.part.all_commands += count as u64;
        let now = phase.now();
        if now == MEASURED && count > 0 {
            self.part.commands += count as u64;
            let waited = connection.sent_at.elapsed().as_nanos() as u64;
            self.part.latency.saturating_record_n(waited, count as u64);
            let stretch = (self.part.commands / STALL_WINDOW) as usize;
            self.part.longest.resize(stretch + 1, 0);
            self.part.longest[stretch] = self.part.longest[stretch].max(waited);
        }
        if done {
            self.busy -= 1;
            if now != OVER {
                self.send(number)?;
            }
        }
        Ok(())
    }

    /// Sends a connection's next batch, if there is one.
    fn send(&mut self, number: usize) -> Result<(), String> {
        let connection = &mut self.connections[number];
        let sequence = &self.load.targets[connection.target].sequence;
        let cursor = &mut self.cursors[connection.target];
        let first = *cursor;
        *cursor += self.stride;
        let count = (first..first + self.load.pipeline).take_while(|place| sequence.at(*place).is_some()).count();
        if count > 0 {
            self.busy += 1;
            connection.send(first..first + count, sequence, &self.load.codec)?;
        }
        Ok(())
    }

    fn ask_probe(&mut self) -> Result<(), String> {
        let Some(probing) = &mut self.probing else { return Ok(()) };
        let now = Instant::now();
        if !probing.asked && now >= probing.next {
            probing.asked = true;
            probing.next = now + PROBE;
            let place = probing.place;
            probing.place += 1;
            probing.connection.send(place..place + 1, &probing.probe.sequence, &probing.probe.codec)?;
        }
        Ok(())
    }

    fn read_probe(&mut self, phase: &Phase) -> Result<(), String> {
        let Some(probing) = &mut self.probing else { return Ok(()) };
        if let BatchState::All(1..) =
            probing.connection.receive(&probing.probe.sequence, &probing.probe.codec, &mut self.shared)?
        {
            probing.asked = false;
            if phase.now() == MEASURED {
                self.part.probe.saturating_record(probing.connection.sent_at.elapsed().as_nanos() as u64);
            }
        }
        Ok(())
    }
}

impl<'a> Probing<'a> {
    fn new(probe: &'a Probe) -> Result<Self, String> {
        let connection = Connection::open(&probe.address, 0)?;
        Ok(Self { probe, connection, place: 0, asked: false, next: Instant::now() })
    }
}

/// Registers a connection as edge-triggered, so it must be read until it is drained, and is woken to write only after a full buffer.
fn watch(epoll: &OwnedFd, connection: &Connection, number: u64) -> Result<(), String> {
    let flags = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
    epoll::add(epoll, &connection.stream, EventData::new_u64(number), flags).map_err(|error| format!("epoll: {error}"))
}
