//! Tests of the network between two hosts.

use bytes::BytesMut;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::queue::Queue;

/// Two hosts with one node each, and the notifications that they have received.
struct Pair {
    network: Network,
    queue: Queue<Event>,
    random: ChaCha8Rng,
    runs: [bool; 2],
    news: Vec<Notification>,
}

const A: Host = Host(0);
const B: Host = Host(1);

fn side(host: Host) -> Side {
    Side { host, node: NodeId(host.0 as u64 + 1), life: Incarnation(1) }
}

fn parcel(byte: u8) -> FramePayload {
    FramePayload { bytes: BytesMut::from(&[byte][..]), said: None }
}

impl Pair {
    fn new(seed: u64) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed);
        let (network, queue) = (Network::default(), Queue::default());
        Self { network, queue, random, runs: [true; 2], news: vec![] }
    }

    fn act(&mut self, act: impl FnOnce(&mut Network, &mut Context<'_>)) {
        let (mut later, mut news) = (vec![], vec![]);
        let now = self.queue.now();
        let context = &mut Context { now, later: &mut later, news: &mut news, random: &mut self.random };
        act(&mut self.network, context);
        self.news.extend(news);
        for (at, event) in later {
            self.queue.push(at, &mut self.random, event);
        }
    }

    fn send(&mut self, byte: u8) {
        let frame = (parcel(byte), Kind::Carry(u64::from(byte)));
        self.act(|network, context| network.send(A, (B, NodeId(2)), Lane::Data, frame, context));
    }

    /// Runs for `span`, and returns the notifications since the last call.
    fn run(&mut self, span: Duration) -> Vec<Notification> {
        let until = self.queue.now() + span;
        while self.queue.next_at().is_some_and(|at| at <= until) {
            let event = self.queue.pop().unwrap();
            let runs = self.runs;
            self.act(|network, context| {
                let greet = |from, to: (Host, NodeId), _| match runs[to.0.0] {
                    true => DialResult::Welcome(side(from), side(to.0)),
                    false => DialResult::Refused(None),
                };
                network.on_event(event, greet, context);
            });
        }
        self.queue.advance_to(until);
        std::mem::take(&mut self.news)
    }
}

fn frames(news: &[Notification]) -> Vec<u8> {
    news.iter()
        .filter_map(|it| if let Notification::Frame { parcel, .. } = it { Some(parcel.bytes[0]) } else { None })
        .collect()
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn frames_arrive_in_order() {
    for seed in 0..20 {
        let mut pair = Pair::new(seed);
        pair.network.weather.late = 3_000;
        (0..100).for_each(|byte| pair.send(byte));
        assert_eq!(frames(&pair.run(SECOND)), (0..100).collect::<Vec<_>>());
    }
}

#[test]
fn a_short_cut_delays_and_a_long_one_breaks() {
    for (length, arrive) in [(Duration::from_millis(300), true), (SECOND * 20, false)] {
        let mut pair = Pair::new(1);
        pair.send(1);
        pair.run(SECOND);
        pair.act(|network, context| network.cut(A, B, context));
        pair.send(2);
        pair.send(3);
        let meanwhile = pair.run(length);
        assert_eq!(frames(&meanwhile), [0; 0]);
        pair.act(|network, context| network.heal(A, B, context));
        let after = pair.run(SECOND);
        let all = [meanwhile, after].concat();
        assert_eq!(frames(&all), if arrive { vec![2, 3] } else { vec![] });
        let (host, peer, lane) = (A, NodeId(2), Lane::Data);
        assert_eq!(all.contains(&Notification::Down { host, peer, lane }), !arrive);
        assert_eq!(all.contains(&Notification::Up { host, peer, lane }), !arrive);
        assert_eq!(all.contains(&Notification::HungUp { host: B, caller: side(A), lane }), !arrive);
    }
}

#[test]
fn held_frames_arrive_on_release_even_after_a_reset() {
    for reset in [false, true] {
        let mut pair = Pair::new(1);
        pair.send(1);
        pair.run(SECOND);
        pair.act(|network, _| network.hold(A, B, Lane::Data));
        pair.send(2);
        assert_eq!(frames(&pair.run(SECOND * 20)), [0; 0]);
        if reset {
            pair.act(|network, context| network.reset(A, B, context));
            assert_eq!(frames(&pair.run(SECOND)), [0; 0]);
        }
        pair.send(3);
        assert_eq!(frames(&pair.run(SECOND)), [0; 0], "a new connection is held, too");
        pair.act(|network, context| network.release_all(context));
        assert_eq!(frames(&pair.run(SECOND)), [2, 3]);
    }
}

#[test]
fn an_exited_process_breaks_its_links_and_is_unreachable() {
    let mut pair = Pair::new(1);
    pair.send(1);
    pair.run(SECOND);
    pair.runs[1] = false;
    pair.act(|network, context| network.on_process_exit(B, false, context));
    let news = pair.run(Duration::from_millis(20));
    let (host, peer, lane) = (A, NodeId(2), Lane::Data);
    assert_eq!(news[0], Notification::Down { host, peer, lane });
    assert_eq!(
        news[1],
        Notification::Unreached { host, peer, lane, after_break: true, port_closed: true, refusal: None }
    );
    pair.send(2);
    assert_eq!(pair.run(Duration::ZERO), [Notification::NotSent { host, peer, carries: vec![2] }]);
    pair.runs[1] = true;
    assert!(pair.run(SECOND).contains(&Notification::Up { host, peer, lane }));
    pair.send(3);
    assert_eq!(frames(&pair.run(SECOND)), [3]);
}

#[test]
fn replies_use_the_connection_of_the_request_and_are_lost_with_it() {
    let mut pair = Pair::new(1);
    pair.send(1);
    let news = pair.run(SECOND);
    let connection = news
        .iter()
        .find_map(|it| if let Notification::Frame { connection, .. } = it { Some(*connection) } else { None });
    let connection = connection.unwrap();
    pair.act(|network, context| network.send_back(connection, parcel(7), context));
    assert_eq!(frames(&pair.run(SECOND)), [7]);
    pair.act(|network, context| network.retain_links(A, |_| false, context));
    pair.act(|network, context| network.send_back(connection, parcel(8), context));
    assert_eq!(frames(&pair.run(SECOND)), [0; 0]);
    pair.send(2);
    assert_eq!(frames(&pair.run(SECOND)), [2]);
    pair.act(|network, context| network.send_back(connection, parcel(9), context));
    assert_eq!(frames(&pair.run(SECOND)), [0; 0]);
}

#[test]
fn frames_queued_for_a_failed_dial_are_reported_as_not_sent() {
    let mut pair = Pair::new(1);
    pair.act(|network, context| network.cut(B, A, context));
    pair.send(1);
    let news = pair.run(SECOND);
    assert!(news.contains(&Notification::NotSent { host: A, peer: NodeId(2), carries: vec![1] }));
    assert_eq!(frames(&news), [0; 0]);
}
