//! Misbehaving clients: ones that never read, connect without limit or send huge commands. Each gets an error or is
//! disconnected, memory stays bounded, and other clients are not delayed.

mod hang_up;
mod socket_only;

use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until, until_every};
use crate::number_from_environment;
use crate::support::background_threads::BackgroundThreads;

const CLIENTS: usize = 40;
const PATIENCE: Duration = Duration::from_secs(10);

fn mesh() -> Mesh {
    let plan =
        Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off").with("KEYVAL__CLIENT__MAX_CLIENTS", &CLIENTS.to_string());
    let plan = plan.with("KEYVAL__CLIENT__OUTPUT_LIMIT", "1MiB").with("KEYVAL__CLIENT__QUERY_LIMIT", "16MiB");
    Mesh::of(plan.with("KEYVAL__CLIENT__IDLE_TIMEOUT", "3s"))
}

/// Resident memory of the only node, in MiB.
fn resident(mesh: &Mesh) -> u64 {
    mesh.info(0, "memory", "used_memory_rss") >> 20
}

/// A node's peak resident memory, in MiB.
fn peak_resident(mesh: &Mesh, node: usize) -> u64 {
    mesh.peak_resident_bytes(node) >> 20
}

/// Runs `harm` while a well-behaved client writes and reads continuously. Returns that client's longest latency.
fn beside_another(mesh: &Mesh, harm: impl FnOnce()) -> Duration {
    *waits(mesh, harm).last().expect("it asked")
}

/// The sorted latencies of a well-behaved client's write and read pairs while `harm` runs.
fn waits(mesh: &Mesh, harm: impl FnOnce()) -> Vec<Duration> {
    let (mut client, (background, stop_signal)) = (mesh.client(0), BackgroundThreads::start());
    let mut work = || {
        let begun = Instant::now();
        assert_eq!(client.ask(&["SET", "other", "well"]).expect("a reply"), Reply::Simple("OK".into()));
        assert_eq!(client.ask(&["GET", "other"]).expect("a reply"), Reply::Bulk("well".into()));
        begun.elapsed()
    };
    work();
    thread::scope(|scope| {
        let other = scope.spawn(|| {
            let mut all = Vec::new();
            while !stop_signal.is_set() {
                all.push(work());
                thread::sleep(Duration::from_millis(1)); // deliberate delay: leaves CPU time to the other threads
            }
            all.sort();
            all
        });
        harm();
        drop(background);
        other.join().expect("the well-behaved client gets no error")
    })
}

#[test]
#[ignore = "alone: make test-long"]
fn a_client_that_never_reads_is_disconnected() {
    let mesh = mesh();
    let mut client = mesh.client(0);
    assert_eq!(client.ask(&["SET", "large", &"v".repeat(16 << 20)]).expect("a reply"), Reply::Simple("OK".into()));
    let (before, clients) = (resident(&mesh), mesh.info(0, "clients", "connected_clients"));
    let longest = beside_another(&mesh, || {
        let mut greedy: Vec<Client> = (0..4).map(|_| mesh.client(0)).collect();
        let singly = "*2\r\n$3\r\nGET\r\n$5\r\nlarge\r\n".repeat(1_000);
        let together = format!("*6\r\n$4\r\nMGET\r\n{}", "$5\r\nlarge\r\n".repeat(5)).repeat(200);
        for (client, asked) in greedy.iter_mut().zip([&singly, &singly, &singly, &together]) {
            client.raw(asked.as_bytes()).expect("the socket accepts it");
        }
        until("the clients are disconnected", PATIENCE, || mesh.info(0, "clients", "connected_clients") <= clients + 2);
    });
    // The clients requested 64 GiB, but only one reply each may be buffered.
    let after = resident(&mesh);
    assert!(after < before + 100, "{before} MiB before, {after} after");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn large_forwarded_replies_arrive_in_parts_or_are_refused() {
    let mesh = Mesh::of(Plan::of(2, 1).with_spread("always").with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_settled(0, PATIENCE);
    let head = mesh.holders(0, "other")[0];
    let (mut client, value) = (mesh.client(1 - head), "v".repeat(1 << 20));
    assert_eq!(client.ask(&["SET", "{other}long", &value]).expect("a reply"), Reply::Simple("OK".into()));
    let longest = beside_another(&mesh, || {
        client.raw(&b"*2\r\n$3\r\nGET\r\n$11\r\n{other}long\r\n".repeat(50)).expect("sent");
        (0..50).for_each(|_| assert!(matches!(client.reply(), Ok(Reply::Bulk(read)) if read == value)));
        let arguments: Vec<&str> = ["MGET"].into_iter().chain(vec!["{other}long"; 10_000]).collect();
        assert!(matches!(client.ask(&arguments), Ok(Reply::Error(why)) if why.starts_with("OOM")));
    });
    let most = peak_resident(&mesh, head);
    assert!(most < 250, "its head took {most} MiB");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn mass_expiry_delays_no_client() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off"));
    let count = number_from_environment("KEYVAL_ENDING", 200_000);
    let begun = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let end = begun + Duration::from_secs(4 + count / 100_000);
    let (mut asking, end_ms) = (mesh.client(0), end.as_millis());
    let mut reading = asking.twin().expect("a second one");
    thread::scope(|scope| {
        scope.spawn(move || {
            for first in (0..count).step_by(1_000) {
                let set = |key| {
                    format!("*5\r\n$3\r\nSET\r\n$10\r\nend{key:07}\r\n$1\r\nv\r\n$4\r\nPXAT\r\n$13\r\n{end_ms}\r\n")
                };
                let all: String = (first..count.min(first + 1_000)).map(set).collect();
                asking.raw(all.as_bytes()).expect("sent");
            }
        });
        (0..count).for_each(|_| assert_eq!(reading.reply().expect("a reply"), Reply::Simple("OK".into())));
    });
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let left = || match mesh.ask(0, &["DBSIZE"]) {
        Ok(Reply::Integer(left)) => left,
        other => panic!("{other:?}"),
    };
    assert!(left() >= count as i64 && now() + Duration::from_secs(1) < end, "all are there in time");
    let p99 = |waits: Vec<Duration>| waits[waits.len() * 99 / 100];
    let before = p99(waits(&mesh, || thread::sleep(end.saturating_sub(now())))); // deliberate delay: until the keys expire
    // `DBSIZE` itself deletes some expired keys, so poll rarely.
    let gone = || _ = until_every(Duration::from_millis(500), "all are gone", Duration::from_secs(30), || left() <= 1);
    let after = p99(waits(&mesh, gone));
    eprintln!("{count} keys expire at once: p99 {before:?} before, {after:?} then");
    // On an idle machine the p99 is 1.3 ms for a million keys. With `KEYVAL_ENDING` the test is assumed to run alone; otherwise
    // it shares the CPU with other tests.
    let more = Duration::from_millis(if std::env::var_os("KEYVAL_ENDING").is_some() { 5 } else { 50 });
    assert!(after < before + more, "{before:?} before, {after:?} then");
}

#[test]
#[ignore = "alone: make test-long"]
fn a_flood_of_commands_does_not_starve_other_clients() {
    let mesh = mesh();
    let before = resident(&mesh);
    let longest = beside_another(&mesh, || {
        let until = Instant::now() + Duration::from_secs(2);
        thread::scope(|scope| {
            for _ in 0..3 {
                let mut asking = mesh.client(0);
                let mut reading = asking.twin().expect("a second one");
                scope.spawn(move || {
                    let gets = b"*2\r\n$3\r\nGET\r\n$5\r\nother\r\n".repeat(4_000);
                    while Instant::now() < until {
                        asking.raw(&gets).expect("sent");
                    }
                    asking.end().expect("sent");
                });
                scope.spawn(move || while reading.reply().is_ok() {});
            }
        });
    });
    let after = resident(&mesh);
    assert!(after < before + 100, "{before} MiB before, {after} after");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn clients_beyond_the_limit_are_refused() {
    let mesh = mesh();
    let before = resident(&mesh);
    let longest = beside_another(&mesh, || {
        let mut crowd: Vec<Client> = (0..CLIENTS * 5).map(|_| mesh.client(0)).collect();
        let is_refused = |client: &mut Client| match client.ask(&["PING"]) {
            Ok(Reply::Error(why)) => why.contains("max number of clients"),
            Ok(_) => false,
            // Data sent before the refusal can cause a reset, which discards the error reply.
            Err(_) => true,
        };
        let refused = crowd.iter_mut().filter_map(|client| is_refused(client).then_some(())).count();
        assert!(refused >= CLIENTS * 4, "{refused} of {} were refused", crowd.len());
        drop(crowd);
        until("there is room again", PATIENCE, || matches!(mesh.ask(0, &["PING"]), Ok(Reply::Simple(_))));
    });
    let after = resident(&mesh);
    assert!(after < before + 50, "{before} MiB before, {after} after");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn oversized_commands_get_an_error_or_are_disconnected() {
    let mesh = mesh();
    let before = resident(&mesh);
    let longest = beside_another(&mesh, || {
        let known = || {
            let mut client = mesh.client(0);
            assert_eq!(client.ask(&["PING"]).expect("a reply"), Reply::Simple("PONG".into()));
            client
        };
        // Five million keys are refused although they exceed the query limit, and the connection stays open.
        let mut client = known();
        let mget = |count: usize| format!("*{}\r\n$4\r\nMGET\r\n{}", count + 1, "$1\r\na\r\n".repeat(count));
        client.raw(mget(5_000_000).as_bytes()).expect("sent");
        assert!(matches!(client.reply(), Ok(Reply::Error(why)) if why.starts_with("ERR too many arguments")));
        // A hundred thousand keys are accepted, whether they lie in one range or in all.
        client.raw(mget(100_000).as_bytes()).expect("sent");
        assert!(client.reply().expect("a reply") == Reply::Array(vec![Reply::Null; 100_000]));
        let pairs = 100_000;
        let key = |number: usize| format!("$7\r\n{number:07}\r\n");
        let keys = |between: &str| (0..pairs).map(|number| key(number) + between).collect::<String>();
        client.raw(format!("*{}\r\n$4\r\nMSET\r\n{}", 2 * pairs + 1, keys("$1\r\nv\r\n")).as_bytes()).expect("sent");
        assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into()));
        client.raw(format!("*{}\r\n$3\r\nDEL\r\n{}", pairs + 1, keys("")).as_bytes()).expect("sent");
        assert_eq!(client.reply().expect("a reply"), Reply::Integer(pairs as i64));
        // Arguments are refused if they would be stored for the life of the connection, or produce a reply of gigabytes.
        let (name, names) = ("n".repeat(1 << 20), vec!["client"; 100_000]);
        let about = |what| [&["COMMAND", what][..], &names].concat();
        for arguments in [
            vec!["CLIENT", "SETNAME", &name],
            vec!["CLIENT", "SETINFO", "LIB-VER", &name],
            about("INFO"),
            about("DOCS"),
        ] {
            assert!(
                matches!(client.ask(&arguments), Ok(Reply::Error(why)) if why.contains("1024")),
                "{}",
                arguments[1]
            );
        }
        // More than 67,108,864 arguments are a protocol error.
        client.raw(b"*67108865\r\n").expect("sent");
        assert!(matches!(client.reply(), Ok(Reply::Error(why)) if why.contains("invalid multibulk length")));
        assert!(client.reply().is_err(), "the connection is closed");
        // So is a command that exceeds the query limit.
        let mut client = known();
        client.raw(b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$400000000\r\n").expect("sent");
        client.raw(&vec![b'v'; 20 << 20]).expect("the node keeps reading, so that the error reaches the client");
        assert!(matches!(client.reply(), Ok(Reply::Error(why)) if why.contains("too big")));
        assert!(client.reply().is_err(), "the connection is closed");
    });
    let after = resident(&mesh);
    assert!(after < before + 250, "{before} MiB before, {after} after");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn the_total_client_memory_limit_evicts_the_largest_clients() {
    const LARGE: u64 = 12 << 20;
    let plan = Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off").with("KEYVAL__NODE__WORKERS", "2");
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__MEMORY_LIMIT", "40MiB"));
    let (value, keys) = ("v".repeat(LARGE as usize), ["0", "1", "2", "3", "4"]);
    keys.iter()
        .for_each(|key| assert_eq!(mesh.ask(0, &["SET", key, &value]).expect("a reply"), Reply::Simple("OK".into())));
    let (held, evicted) =
        (|| mesh.info(0, "memory", "mem_clients_normal"), || mesh.info(0, "stats", "evicted_clients"));
    let connect_and_send = |text: &str| {
        let mut client = mesh.client(0);
        // The write may fail, because this client may be the one that is evicted.
        _ = client.raw(text.as_bytes());
        client
    };
    let unfinished = |length: usize| format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${length}\r\n{}", &value[..length]);
    let before = peak_resident(&mesh, 0);
    let longest = beside_another(&mesh, || {
        let (mut modest, mut greedy) = (connect_and_send(&unfinished(100_000)), Vec::new());
        for count in 1..=20 {
            greedy.push(connect_and_send(&unfinished(value.len())));
            until("only three clients remain", PATIENCE, || {
                held() / LARGE == count.min(3) && evicted() == count - count.min(3)
            });
        }
        modest.raw(b"\r\n").expect("sent");
        assert_eq!(modest.reply().expect("a reply"), Reply::Simple("OK".into()));
        drop(greedy);
        until("what they held is free", PATIENCE, || held() == 0);
        // Replies share a large value with the keyspace, so they do not count toward the limit.
        let crowd: Vec<Client> = (0..20).map(|_| connect_and_send("GET 0\r\n")).collect();
        crowd
            .into_iter()
            .for_each(|mut client| assert!(matches!(client.reply(), Ok(Reply::Bulk(read)) if read == value)));
        until("what they held is free", PATIENCE, || held() == 0);
        // Once the key is deleted, the buffered replies do count.
        let mut non_readers = Vec::new();
        for key in keys {
            non_readers.push(connect_and_send(&format!("GET {key}\r\nSET {{{key}}}read yes\r\n")));
            let is_read = || matches!(mesh.ask(0, &["GET", &format!("{{{key}}}read")]), Ok(Reply::Bulk(_)));
            until("its value is read", PATIENCE, is_read);
        }
        assert_eq!((evicted(), mesh.ask(0, &[&["DEL"], &keys[..]].concat()).ok()), (17, Some(Reply::Integer(5))));
        until("only three clients remain", PATIENCE, || held() / LARGE == 3 && evicted() == 19);
    });
    let most = peak_resident(&mesh, 0);
    assert!(most < before + 120, "240 MiB were sent, and as much asked for: {before} MiB before, {most} at most");
    assert!(longest < Duration::from_millis(500), "another client waited for {longest:?}");
}

#[test]
#[ignore = "alone: make test-long"]
fn unread_replies_stay_within_the_client_memory_limit() {
    let plan = Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off").with("KEYVAL__CLIENT__PARK", "10s");
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__MEMORY_LIMIT", "40MiB"));
    assert_eq!(mesh.ask(0, &["SET", "large", &"v".repeat(8 << 20)]).expect("a reply"), Reply::Simple("OK".into()));
    let (before, evicted) = (peak_resident(&mesh, 0), || mesh.info(0, "stats", "evicted_clients"));
    beside_another(&mesh, || {
        // Each reply would retain its own version of the value, a gigabyte in total.
        let mut changing = mesh.client(0);
        changing.raw("GET large\r\nAPPEND large v\r\n".repeat(128).as_bytes()).expect("sent");
        until("the client is evicted", PATIENCE, || evicted() == 1);
        let (mut asking, gets) = (mesh.client(0), "GET large\r\n".repeat(100_000));
        assert!((0..1_000).any(|_| asking.raw(gets.as_bytes()).is_err()), "the node accepted a gigabyte");
        until("the client is evicted", PATIENCE, || evicted() == 2);
    });
    let most = peak_resident(&mesh, 0);
    assert!(most < before + 200, "{before} MiB before, {most} at most");
}

#[test]
#[ignore = "slow: make test-long"]
fn an_unauthenticated_client_that_does_not_read_cannot_fill_memory() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__CLIENT__PASSWORD", "open sesame"));
    let (mut stranger, pings) = (mesh.client(0), "PING\r\n".repeat((1 << 20) / 6));
    // The kernel's socket buffers accept a few megabytes.
    let accepted = (0..100).take_while(|_| stranger.raw(pings.as_bytes()).is_ok()).count();
    assert!(accepted < 100, "the node accepted 100 MiB");
}

#[test]
#[ignore = "slow: make test-long"]
fn an_idle_client_is_disconnected_after_the_timeout() {
    let mesh = mesh();
    let (mut silent, begun) = (mesh.client(0), Instant::now());
    assert_eq!(silent.ask(&["PING"]).expect("a reply"), Reply::Simple("PONG".into()));
    beside_another(&mesh, || assert!(silent.reply().is_err(), "the connection is closed"));
    let after = begun.elapsed();
    assert!((Duration::from_secs(3)..Duration::from_secs(8)).contains(&after), "after {after:?}");
}
