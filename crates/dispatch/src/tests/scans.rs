//! `SCAN`: every key once, in steps that stay short.

use proptest::collection::btree_set;

use super::*;
use crate::key_walk::Step;

/// A call of `SCAN` in a mesh of `count` ranges, as a session makes it. Returns the reply, and the requests of each round.
fn call(
    count: usize,
    text: &str,
    reach: Reach<'_>,
    answer: impl Fn(&RangeRequest) -> Reply,
) -> (Reply, Vec<Vec<RangeRequest>>) {
    let words = words(text);
    let spec = resolve(&words).expect("a command");
    let Ok(Plan::Walk(mut walk)) = plan(spec, words.into(), count, reach) else { panic!("{text} is a walk") };
    let (mut step, mut rounds) = (walk.begin(0), Vec::new());
    loop {
        match step {
            Step::Send(requests) => {
                step = walk.advance(requests.iter().map(&answer).collect());
                rounds.push(requests);
            }
            Step::Reply(reply) => return (reply, rounds),
        }
    }
}

fn answer(ranges: &[Keyspace], request: &RangeRequest) -> Reply {
    execute(&ranges[usize::from(request.range().0)], Now::default(), &request.words).reply
}

/// The next cursor and the keys.
fn scan_step(ranges: &[Keyspace], text: &str, reach: Reach<'_>) -> (String, Vec<Reply>) {
    let (reply, _) = call(ranges.len(), text, reach, |request| answer(ranges, request));
    let Reply::Array(reply) = reply else { panic!("cursor and keys") };
    let [Reply::Bulk(cursor), Reply::Array(keys)] = &reply[..] else { panic!("{reply:?}") };
    (String::from_utf8_lossy(cursor).into_owned(), keys.clone())
}

fn filled(keys: &BTreeSet<u16>) -> Vec<Keyspace> {
    spread(RANGES, keys.iter().map(u16::to_string))
}

fn spread(count: usize, keys: impl IntoIterator<Item = String>) -> Vec<Keyspace> {
    let mut ranges = vec![Keyspace::new(); count];
    for key in keys {
        let range = RangeId::of_key(key.as_bytes(), count);
        ranges[usize::from(range.0)].apply(&Change::Put(key.into(), Value { data: Bytes::new(), expires_ms: None }));
    }
    ranges
}

#[test]
fn a_database_with_fewer_keys_than_the_count_is_returned_in_one_call() {
    let cases = [(0, 1, "SCAN 0"), (3, 3, "SCAN 0"), (3, 3, "SCAN 0 COUNT 1000"), (900, 900, "SCAN 0 COUNT 1000")];
    let crowded = (1..6).map(|tags| (900, tags, "SCAN 0 COUNT 1000"));
    for (keys, tags, text) in cases.into_iter().chain(crowded) {
        let ranges = spread(1_024, (0..keys).map(|number: usize| format!("{{{}}}{number}", number % tags)));
        let (cursor, found) = scan_step(&ranges, text, Reach::Mesh);
        assert_eq!((cursor.as_str(), found.len()), ("0", keys), "{text} with {tags} hash tags");
    }
}

#[test]
fn a_scan_of_an_empty_database_takes_few_rounds() {
    let ranges = spread(1_024, []);
    let (_, rounds) = call(ranges.len(), "SCAN 0", Reach::Mesh, |request| answer(&ranges, request));
    assert_eq!(rounds.iter().map(Vec::len).collect::<Vec<_>>(), [64, 960]);
}

#[test]
fn a_pattern_that_matches_nothing_does_not_make_one_call_scan_a_large_database() {
    let ranges = filled(&(0..20_000).collect());
    let (reply, rounds) = call(RANGES, "SCAN 0 MATCH none COUNT 100", Reach::Mesh, |request| answer(&ranges, request));
    assert!(matches!(&reply, Reply::Array(reply) if reply[0] != Reply::text("0")));
    assert_eq!(rounds.len(), 1);
}

proptest! {
    #[test]
    fn a_scan_gives_every_key_once(
        keys in btree_set(0u16..2000, 0..300),
        count in 1usize..200,
        own in btree_set(0u16..RANGES as u16, 0..RANGES),
        is_cluster in any::<bool>(),
    ) {
        let ranges = filled(&keys);
        let own: Vec<RangeId> = own.into_iter().map(RangeId).collect();
        let reach = if is_cluster { Reach::of(&own) } else { Reach::Mesh };
        let (mut cursor, mut found, mut steps) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let step;
            (cursor, step) = scan_step(&ranges, &format!("SCAN {cursor} COUNT {count}"), reach);
            prop_assert!(step.len() < 2 * count, "a step gives about as many as are wanted");
            prop_assert!(cursor.parse::<u64>().expect("a number") < 1 << 53, "a number of JavaScript");
            found.extend(step);
            steps += 1;
            prop_assert!(steps <= keys.len() * 2 + RANGES);
            if cursor == "0" {
                break;
            }
        }
        let is_ours = |key: &&u16| !is_cluster || own.contains(&range_of(&key.to_string()));
        let mut wanted: Vec<String> = keys.iter().filter(is_ours).map(|key| format!("{:?}", Reply::text(key.to_string()))).collect();
        let mut found: Vec<String> = found.iter().map(|key| format!("{key:?}")).collect();
        wanted.sort();
        found.sort();
        prop_assert_eq!(found, wanted);
    }
}

#[test]
fn a_scan_step_examines_few_keys_beyond_those_it_returns() {
    let ranges = filled(&(0..20_000).collect());
    let step = |request: &RangeRequest| answer(&ranges, request);
    let requests = call(RANGES, "SCAN 0 COUNT 300", Reach::Mesh, step).1.remove(0);
    let keys = |step: Reply| match &step {
        Reply::Array(step) if let Reply::Array(keys) = &step[1] => keys.len(),
        other => panic!("{other:?}"),
    };
    let seen: usize = requests.iter().map(step).map(keys).sum();
    assert!((300..2_000).contains(&seen), "{seen}");
}

#[test]
fn scan_options_are_normalized_before_they_are_sent_to_ranges() {
    let text = format!("SCAN 0{} MATCH a* TYPE list", " COUNT 7".repeat(1_000));
    let requests = call(RANGES, &text, Reach::Mesh, |_| errors::try_again()).1.remove(0);
    assert!(requests.iter().all(|request| request.words[..] == words("SCAN 0 COUNT 7 MATCH a* TYPE list")));
}

/// Ranges of which the first holds all these keys, whatever their slots.
fn holding(keys: impl IntoIterator<Item = String>) -> Vec<Keyspace> {
    let mut ranges = vec![Keyspace::new(); RANGES];
    for key in keys {
        ranges[0].apply(&Change::Put(key.into(), Value { data: Bytes::new(), expires_ms: None }));
    }
    ranges
}

#[test]
fn an_expensive_pattern_shortens_steps_and_misses_no_key() {
    let key = |number| format!("{}{number}", "a".repeat(500));
    let ranges = holding((0..300).map(key));
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    while found.is_empty() || cursor != "0" {
        let asked = format!("SCAN {cursor} COUNT 1000 MATCH *{}[0-9]*", "a".repeat(100));
        let (next, keys) = scan_step(&ranges, &asked, Reach::Mesh);
        assert!(keys.len() <= 110, "each takes 40,000 steps: {}", keys.len());
        found.extend(keys);
        cursor = next;
    }
    assert_eq!(found.len(), 300);
    assert!((0..300).all(|number| found.contains(&Reply::text(key(number)))));
}

#[test]
fn patterns_that_people_write_are_not_refused() {
    let ranges = holding(["0123456789abcdef".repeat(500) + ".jpg"]);
    for pattern in [format!("*{}.jpg", "[0-9a-f]".repeat(32)), format!("*{}.jpg", "?".repeat(32))] {
        assert_eq!(scan_step(&ranges, &format!("SCAN 0 MATCH {pattern}"), Reach::Mesh).1.len(), 1, "{pattern}");
    }
}

#[test]
fn a_long_key_is_matched_unless_that_takes_many_times_its_length() {
    let ranges = holding(["a".repeat(1 << 20) + "b"]);
    let told = |pattern: &str| execute(&ranges[0], Now::default(), &words(&format!("SCAN 0 MATCH {pattern}"))).reply;
    for pattern in ["*", "a*", "*ab", "*[b-z]"] {
        assert!(told(pattern).bulk_bytes() > 1 << 20, "{pattern}");
    }
    let refused = told(&format!("*{}b", "a".repeat(1_000)));
    assert!(matches!(&refused, Reply::Error(why) if why.contains("too long for a key of 1048577 bytes")));
}

#[test]
fn a_scan_resumes_at_a_range_that_could_not_answer() {
    let ranges = filled(&(0..500).collect());
    let step =
        |request: &RangeRequest| if request.range().0 == 5 { errors::try_again() } else { answer(&ranges, request) };
    let (reply, rounds) = call(RANGES, "SCAN 0 COUNT 1000", Reach::Mesh, step);
    let Reply::Array(reply) = reply else { panic!("cursor and keys") };
    assert_eq!(rounds.len(), 1);
    assert_eq!(reply[0], Reply::text((5u64 << keyval_engine::keyspace::CURSOR_BITS).to_string()));
    assert_eq!(call(RANGES, "SCAN 0 COUNT 1000", Reach::Mesh, |_| errors::try_again()).0, errors::try_again());
    assert_eq!(scan_step(&ranges, "SCAN 9007199254740991", Reach::Mesh), ("0".into(), vec![]));
}
