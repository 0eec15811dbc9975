//! Tests that leases and `replication.give_up` stay safe when the nodes' clocks drift apart.

use super::*;

#[test]
fn a_lease_expires_before_its_promise_under_any_delay_and_allowed_drift() {
    let mut rng = ChaCha8Rng::seed_from_u64(7);
    let mut counted = 0;
    for _ in 0..300 {
        let (one, two) = (Clock::random(&mut rng), Clock::random(&mut rng));
        let (mut head, mut other) = (Node::new(ONE), Node::new(TWO));
        let chains = [chain(&[ONE, TWO], 1)];
        head.now = one.at(0.0);
        other.now = two.at(0.0);
        let mut sent = lease_requests(&head.publish(published(1, &chains, None, ONE)));
        other.publish(published(1, &chains, None, TWO));
        let mut true_time = 0.0;
        let mut held: f64 = 0.0;
        for _ in 0..rng.gen_range(1..12) {
            let there = true_time + rng.gen_range(0.0..300e6);
            let back = there + rng.gen_range(0.0..300e6);
            other.now = two.at(there).max(other.now);
            let Some((_, ask)) = sent.iter().find(|(to, _)| *to == TWO) else { break };
            let granted = grants(&other.receive(ONE, heartbeat_of(INCARNATION, ask.number)));
            head.now = one.at(back).max(head.now);
            for (_, grant) in granted {
                let effects = head.receive(TWO, LivenessMessage::Grant(grant));
                for lease in leases(&effects).iter().flat_map(|leases| leases.members.get(&TWO)).flatten() {
                    held = held.max(one.true_time(lease.until));
                }
            }
            true_time = back + rng.gen_range(1e6..400e6);
            sent = lease_requests(&without_times(head.until(one.at(true_time))));
        }
        // Node 2 becomes head now, and must not serve until the lease that it granted to node 1 has expired.
        let effects = other.publish(published(2, &[chain(&[TWO], 2)], None, TWO));
        let free = adoption(&effects).promises.get(&ONE).copied().unwrap_or(other.now);
        assert!(held <= two.true_time(free), "one answers until {held}, two from {free}");
        counted += u32::from(held > 0.0);
    }
    assert!(counted > 250, "only {counted} runs held a lease");
}

/// A clock with its own rate and an arbitrary offset from true time.
#[derive(Clone, Copy)]
struct Clock {
    rate: f64,
    start: u64,
}

impl Clock {
    fn random(rng: &mut ChaCha8Rng) -> Self {
        let drift = Timing::default().drift_ppm as f64 / 1e6;
        // Favour the extremes of the allowed drift.
        let skew = if rng.gen_bool(0.3) { rng.gen_range(-0.999..0.999) } else { [-0.999, 0.999][rng.gen_range(0..2)] };
        Self { rate: 1.0 + drift * skew, start: rng.gen_range(1_000_000_000..2_000_000_000) }
    }

    fn at(self, true_time: f64) -> Instant {
        Instant(self.start + (true_time * self.rate) as u64)
    }

    fn true_time(self, at: Instant) -> f64 {
        (at.0 - self.start) as f64 / self.rate
    }
}

/// Node 1 is commander and renews node 2's lease until node 3 is elected. Node 3 never receives a message from node 2.
#[test]
fn an_incarnation_fences_itself_before_it_is_given_up_under_any_allowed_drift() {
    let mut rng = ChaCha8Rng::seed_from_u64(9);
    let span = Some(Duration::from_secs(2));
    let at = |commander, me| with_give_up(published(1, &[chain(&[TWO], 1)], commander, me), span);
    let mut alive = 0;
    for _ in 0..200 {
        let clocks = [(); 3].map(|()| Clock::random(&mut rng));
        let mut nodes = [ONE, TWO, THREE].map(Node::new);
        let elected = rng.gen_range(0.5e9..4e9);
        for ((node, clock), me) in nodes.iter_mut().zip(clocks).zip([ONE, TWO, THREE]) {
            node.now = clock.at(0.0);
            node.publish(at(Some(ONE), me));
        }
        let [old, holder, new] = &mut nodes;
        let mut ends: f64 = 0.0;
        let mut true_time = 0.0;
        while true_time < elected {
            true_time += rng.gen_range(10e6..100e6);
            let sent = lease_requests(&without_times(holder.until(clocks[1].at(true_time))));
            let Some((_, ask)) = sent.last() else { continue };
            let there = true_time + rng.gen_range(0.0..40e6);
            old.until(clocks[0].at(there));
            let mut begun = rounds(&old.receive(TWO, heartbeat_of(INCARNATION, ask.number)));
            let confirmed_at = there + rng.gen_range(25e6..100e6);
            begun.extend(rounds(&without_times(old.until(clocks[0].at(confirmed_at)))));
            true_time = confirmed_at;
            // Once another commander is elected, no quorum confirms the old one's leadership, so it grants no more leases.
            for round in begun.into_iter().filter(|_| confirmed_at < elected) {
                let given = grants(&old.step(confirmed(round, 1)));
                // The grant may arrive arbitrarily late.
                holder.until(clocks[1].at(confirmed_at + rng.gen_range(0.0..500e6)).max(holder.now));
                true_time = true_time.max(clocks[1].true_time(holder.now));
                for (_, grant) in given.into_iter().filter(|(to, _)| *to == TWO) {
                    let effects = holder.receive(ONE, LivenessMessage::Grant(grant));
                    let after = leases(&effects).and_then(|leases| leases.silent_after);
                    ends = after.map_or(ends, |after| ends.max(clocks[1].true_time(after)));
                }
            }
        }
        new.until(clocks[2].at(elected));
        new.publish(at(Some(THREE), THREE));
        let seen = new.until(clocks[2].at(elected + 5e9));
        let given_up = seen.iter().find(|(_, effect)| matches!(effect, Effect::Expired { node: TWO, .. }));
        let given_up = clocks[2].true_time(given_up.expect("it is given up").0);
        assert!(ends < given_up, "it answers until {ends}, and is given up at {given_up}");
        alive += u32::from(ends > 0.0);
    }
    assert!(alive > 150, "only {alive} were ever alive");
}
