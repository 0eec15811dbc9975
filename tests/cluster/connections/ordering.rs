//! `client.ordering`: which commands of a pipeline wait for earlier ones, and are refused when those find no head.

use std::thread;
use std::time::Duration;

use crate::client::Client;
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{ask, connect, expect, plan, show};

const PATIENCE: Duration = Duration::from_secs(60);

/// The nodes, by their `client.ordering`. The last one is killed.
const CAUSAL: usize = 0;
const SLOT: usize = 1;
const STRICT: usize = 2;
const DOOMED: usize = 3;

/// More commands than a session takes into one batch, in few enough bytes to arrive together.
const LONG: usize = 300;

/// Each range has one replica, and stays without a head when that is lost.
fn start() -> Mesh {
    let plan = plan(4, 1).with("KEYVAL__NODE__WORKERS", "2").with("KEYVAL__CLIENT__PARK", "3s");
    let plan = plan.with("KEYVAL__REPLICATION__GIVE_UP", "never").with("KEYVAL__REPLICATION__ON_TOTAL_LOSS", "wait");
    let mut mesh = Mesh::without_nodes(plan);
    mesh.add(0);
    until("the mesh is founded", PATIENCE, || mesh.roster_size(0) == Some(1));
    for ordering in ["slot", "strict", "causal"] {
        mesh.add_with(0, &[("KEYVAL__CLIENT__ORDERING", ordering)]);
    }
    (0..4).for_each(|node| mesh.until_well(node, 4, PATIENCE));
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// A hash tag whose range the node heads and serves.
fn tag_at(mesh: &Mesh, node: usize) -> String {
    let tag = (0..).map(|number| format!("{{{number}}}")).find(|tag| mesh.holders(0, tag) == [node]).expect("endless");
    let client = &mut connect(&mesh.nodes[node].client, 0);
    until("the range is served", PATIENCE, || ask(client, &format!("SET {tag} 1")) == "OK");
    tag
}

/// A pipeline whose first command writes to a range without a head.
struct Pipeline {
    client: Client,
    lines: Vec<String>,
}

impl Pipeline {
    /// Sends the write and `rest`, whose commands `;` separates, at once.
    fn send(mesh: &Mesh, node: usize, lost: &str, rest: &str) -> Self {
        let mut client = connect(&mesh.nodes[node].client, 0);
        let lines: Vec<String> = format!("SET {lost}job 1;{rest}").split(';').map(str::to_owned).collect();
        client.send_lines(&lines).expect("the node reads");
        Self { client, lines }
    }

    /// Asserts that the write fails, and that the rest has these replies, with each error as its code. Returns the connection.
    #[track_caller]
    fn expect(mut self, expected: &str) -> Client {
        let code = |reply: String| reply.split(' ').next().unwrap_or_default().to_owned();
        let replies: Vec<String> =
            self.lines.iter().map(|_| code(show(self.client.reply().expect("a reply")))).collect();
        assert!(["-TRYAGAIN", "-CLUSTERDOWN", "-UNCERTAIN"].contains(&replies[0].as_str()), "{replies:?}");
        assert_eq!(replies[1..].join(" "), expected, "{:.200}", self.lines.join(";"));
        self.client
    }
}

/// The commands behind the failing write, their replies, and a later command of the same connection with its reply. `#` stands for a
/// prefix in a range that is served.
fn cases() -> Vec<(usize, String, String, (&'static str, &'static str))> {
    let case = |node: usize, rest: &str, replies: &str, later: (&'static str, &'static str)| {
        (node, rest.to_owned(), replies.to_owned(), later)
    };
    let first_push = ("LPUSH #q x", "1");
    vec![
        case(CAUSAL, "LPUSH #q x", "-TRYAGAIN", first_push),
        case(CAUSAL, &["LPUSH #q x"; LONG].join(";"), &["-TRYAGAIN"; LONG].join(" "), first_push),
        case(CAUSAL, &("SET #v 1;".repeat(LONG) + "LPUSH #q x"), &("OK ".repeat(LONG) + "-TRYAGAIN"), first_push),
        case(CAUSAL, "DEL #kept", "-TRYAGAIN", ("DEL #kept", "1")),
        case(CAUSAL, "MULTI;INCR #n;EXEC", "OK QUEUED -TRYAGAIN", ("INCR #n", "1")),
        case(CAUSAL, "EVAL return(redis.call('INCR',KEYS[1])) 1 #n", "-TRYAGAIN", ("INCR #n", "1")),
        case(CAUSAL, "SET #v 1;GET #v", "OK 1", ("GET #v", "1")),
        case(SLOT, "LPUSH #q x;DEL #kept", "1 1", ("LPUSH #q x", "2")),
        case(STRICT, "SET #v 1;GET #kept", "-TRYAGAIN -TRYAGAIN", ("GET #v", "nil")),
    ]
}

#[test]
fn a_write_without_a_head_refuses_the_commands_that_wait_for_it_and_no_others() {
    let mesh = start();
    let (lost, served) = (tag_at(&mesh, DOOMED), [CAUSAL, SLOT, STRICT].map(|node| tag_at(&mesh, node)));
    // Each case runs with keys of each surviving node, so that its commands are both local and forwarded.
    let cases = cases();
    let with_prefix = |(number, case)| served.iter().map(move |tag| (format!("{tag}{number}"), case));
    let runs: Vec<_> = cases.iter().enumerate().flat_map(with_prefix).collect();
    let mut subscriber = connect(&mesh.nodes[CAUSAL].client, 0);
    for (prefix, _) in &runs {
        expect(&mut subscriber, &[(&format!("SET {prefix}kept 1"), "OK")]);
    }
    expect(&mut subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    mesh.kill(DOOMED);

    // All pipelines wait for the head at the same time.
    let publisher = Pipeline::send(&mesh, CAUSAL, &lost, "PUBLISH news early");
    let mut pipelines = Vec::new();
    for (prefix, (node, rest, ..)) in &runs {
        pipelines.push(Pipeline::send(&mesh, *node, &lost, &rest.replace('#', prefix)));
    }
    for (pipeline, (prefix, (_, _, replies, (later, reply)))) in pipelines.into_iter().zip(&runs) {
        expect(&mut pipeline.expect(replies), &[(&later.replace('#', prefix), reply)]);
    }
    expect(&mut publisher.expect("-TRYAGAIN"), &[("PUBLISH news late", "1")]);
    assert_eq!(show(subscriber.reply().expect("a message")), "[message news late]");
}

/// One client pipelines the same number into `first` and then `second`. Another pipelines reads in the opposite order.
fn assert_never_overtaken(mesh: &Mesh, first: &str, second: &str) {
    const ROUNDS: usize = 200;
    let [mut writer, mut reader] = [(); 2].map(|()| connect(&mesh.nodes[STRICT].client, 0));
    let mut write = move |number: usize| {
        writer.send_lines(&[first, second].map(|key| format!("SET {key} {number}"))).expect("the node reads");
        assert_eq!([(); 2].map(|()| show(writer.reply().expect("a reply"))), ["OK", "OK"]);
    };
    write(0);
    thread::scope(|scope| {
        let writing = scope.spawn(move || (1..=ROUNDS).for_each(write));
        while !writing.is_finished() {
            reader.send_lines(&[second, first].map(|key| format!("GET {key}"))).expect("the node reads");
            let [of_second, of_first] =
                [(); 2].map(|()| show(reader.reply().expect("a reply")).parse::<usize>().expect("a number"));
            assert!(of_first >= of_second, "{second} was {of_second}, and then {first} was {of_first}");
        }
    });
}

#[test]
fn strict_order_holds_between_plain_writes_and_between_reads() {
    let mesh = start();
    let (local, remote) = (tag_at(&mesh, STRICT), tag_at(&mesh, SLOT));
    // The command for the local key is the one that could overtake: first among the writes, then among the reads.
    assert_never_overtaken(&mesh, &remote, &local);
    assert_never_overtaken(&mesh, &local, &remote);
}
