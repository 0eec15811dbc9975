//! One thread of the load generator: its connections and their epoll loop.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustix::time::Timespec;

use super::connection::{Connection, Progress};
use super::{Load, MEASURED, OVER, Phase, Probe};

/// What all connections of a thread read into; a batch of the largest replies fits.
const SHARED: usize = 4 << 20;

/// How long replies may be silent.
const PATIENCE: Duration = Duration::from_secs(20);

/// Between two questions of the probe.
const PROBE: Duration = Duration::from_millis(1);

/// The longest wait is noted of each so many commands.
const STRETCH: u64 = 1_000;

/// The probe among the connections' numbers.
const IT: u64 = u64::MAX;

/// What one thread has seen.
pub(super) struct Part {
    pub(super) commands: u64,
    pub(super) latency: Histogram<u64>,
    pub(super) probe: Histogram<u64>,
    pub(super) longest: Vec<u64>,
}

/// Of nanoseconds up to a minute, to a part in a thousand or so.
pub(super) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(100, 60_000_000_000, 3).expect("bounds in order")
}

/// A thread's part of a load.
pub(super) struct Thread<'a> {
    load: &'a Load,
    epoll: OwnedFd,
    connections: Vec<Connection>,
    /// The next place in each aim's order, and how far apart this thread's batches are there.
    cursors: Vec<usize>,
    stride: usize,
    /// Connections with replies due.
    busy: usize,
    probing: Option<Probing<'a>>,
    shared: Vec<u8>,
    part: Part,
}

struct Probing<'a> {
    probe: &'a Probe,
    connection: Connection,
    place: usize,
    asked: bool,
    next: Instant,
}

impl<'a> Thread<'a> {
    /// Connects, as the `place`th of so many threads.
    pub(super) fn new(load: &'a Load, place: usize, threads: usize) -> Result<Self, String> {
        let epoll = epoll::create(CreateFlags::CLOEXEC).map_err(|error| format!("epoll: {error}"))?;
        let mine = (0..load.connections).skip(place).step_by(threads);
        let open = |number: usize| {
            let aim = number % load.aims.len();
            Connection::open(&load.aims[aim].door, aim)
        };
        let connections = mine.map(open).collect::<Result<Vec<_>, _>>()?;
        for (number, connection) in connections.iter().enumerate() {
            watch(&epoll, connection, number as u64)?;
        }
        let probing = load.probe.as_ref().filter(|_| place == 0).map(Probing::new).transpose()?;
        if let Some(probing) = &probing {
            watch(&epoll, &probing.connection, IT)?;
        }
        Ok(Self {
            load,
            epoll,
            connections,
            cursors: vec![place * load.pipeline; load.aims.len()],
            stride: threads * load.pipeline,
            busy: 0,
            probing,
            shared: vec![0; SHARED],
            part: Part { commands: 0, latency: histogram(), probe: histogram(), longest: Vec::new() },
        })
    }

    /// Plays its part to the end.
    pub(super) fn play(mut self, phase: &Phase) -> Result<Part, String> {
        let mut events: Vec<Event> = Vec::with_capacity(1_024);
        for number in 0..self.connections.len() {
            self.say(number)?;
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
                if last.elapsed() > PATIENCE {
                    return Err(format!("no reply for {} s", PATIENCE.as_secs()));
                }
                continue;
            }
            last = Instant::now();
            for event in events.drain(..) {
                let number = event.data.u64();
                match number == IT {
                    true => self.hear_probe(phase)?,
                    false => self.on_event(number as usize, event.flags, phase)?,
                }
            }
        }
        Ok(self.part)
    }

    fn on_event(&mut self, number: usize, flags: EventFlags, phase: &Phase) -> Result<(), String> {
        let connection = &mut self.connections[number];
        let order = &self.load.aims[connection.aim].order;
        if flags.contains(EventFlags::OUT) && connection.is_writing() {
            connection.write()?;
        }
        if !flags.contains(EventFlags::IN) {
            return Ok(());
        }
        let (count, done) = match connection.hear(order, &self.load.dialect, &mut self.shared)? {
            Progress::Some(count) => (count, false),
            Progress::All(count) => (count, true),
        };
        let now = phase.now();
        if now == MEASURED && count > 0 {
            self.part.commands += count as u64;
            let waited = connection.said.elapsed().as_nanos() as u64;
            self.part.latency.saturating_record_n(waited, count as u64);
            let stretch = (self.part.commands / STRETCH) as usize;
            self.part.longest.resize(stretch + 1, 0);
            self.part.longest[stretch] = self.part.longest[stretch].max(waited);
        }
        if done {
            self.busy -= 1;
            if now != OVER {
                self.say(number)?;
            }
        }
        Ok(())
    }

    /// Says the next batch, if there is one.
    fn say(&mut self, number: usize) -> Result<(), String> {
        let connection = &mut self.connections[number];
        let order = &self.load.aims[connection.aim].order;
        let cursor = &mut self.cursors[connection.aim];
        let first = *cursor;
        *cursor += self.stride;
        let count = (first..first + self.load.pipeline).take_while(|place| order.at(*place).is_some()).count();
        if count > 0 {
            self.busy += 1;
            connection.say(first..first + count, order, &self.load.dialect)?;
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
            probing.connection.say(place..place + 1, &probing.probe.order, &probing.probe.dialect)?;
        }
        Ok(())
    }

    fn hear_probe(&mut self, phase: &Phase) -> Result<(), String> {
        let Some(probing) = &mut self.probing else { return Ok(()) };
        if let Progress::All(1..) =
            probing.connection.hear(&probing.probe.order, &probing.probe.dialect, &mut self.shared)?
        {
            probing.asked = false;
            if phase.now() == MEASURED {
                self.part.probe.saturating_record(probing.connection.said.elapsed().as_nanos() as u64);
            }
        }
        Ok(())
    }
}

impl<'a> Probing<'a> {
    fn new(probe: &'a Probe) -> Result<Self, String> {
        let connection = Connection::open(&probe.door, 0)?;
        Ok(Self { probe, connection, place: 0, asked: false, next: Instant::now() })
    }
}

/// Edge-triggered: a connection reads until nothing is left, and hears of room to write only when there was none.
fn watch(epoll: &OwnedFd, connection: &Connection, number: u64) -> Result<(), String> {
    let flags = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
    epoll::add(epoll, &connection.stream, EventData::new_u64(number), flags).map_err(|error| format!("epoll: {error}"))
}
