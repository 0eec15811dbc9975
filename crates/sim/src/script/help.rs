//! The reference of the scenario language, which `help` prints.

use std::fmt::Write as _;

/// The syntax and description of each scenario command. See also [`SHOWS`] and [`CONDITIONS`].
pub const COMMANDS: &[(&str, &str)] = &[
    (
        "mesh nodes=3 [copies=1] [min_copies=1] [mode=command] [reads=anywhere] [parts=small] [packed=960] [sweep=256] [archive=through] [shared=yes] [ranges=16] [spread=always] [shards=no] [db=1] [voters=5] [witness=1] [level=13] [timeout=500ms] [workers=1] [expiry=15min] [give_up=never] [memory=100000] [policy=allkeys-lru] [seed=1] [start=founder] [wait=no] [observations=yes] [loads=yes] [commander=bare]",
        "creates a mesh and waits until it is settled; `start=together` starts all nodes at once, `start=none` none; `wait=no` does not wait; `spread=` is `placement.spread`, by default `auto`: one shard, until there are more drones than copies and a spare; with `shards=no` every range keeps a log of its own; without `observations=yes` the history gets only the events of Raft commands; with `loads=yes` the commander learns the nodes' memory and commands; with `parts=small` keys are streamed byte by byte, and one recent write is kept; `packed=` is the size up to which a collection is packed; `sweep=` is how many orphans or expired keys a range deletes per step; `memory=` limits the bytes of keys and values per worker; with `commander=bare` the last node, which must be a voter, is the commander and has so little weight that it holds no range",
    ),
    (
        "new n4 [join=n2] [role=witness] [level=13] [weight=100] [zone=a] [workers=1] [memory=100000] [policy=allkeys-lru]",
        "adds a host and starts a node on it",
    ),
    (
        "start, kill, pause, resume, restart n1... or all",
        "`kill ... power=off`: the host goes down without closing its connections; `restart ... disk=lost`; `restart ... level=13`: as a build with that highest feature level",
    ),
    (
        "cut n1 n2 [way=there], isolate n1, partition n1 n2, heal [n1 n2]",
        "a partition separates the named nodes from the others",
    ),
    (
        "hold n1 n2 [lane=data], release n1 n2, reset n1 n2; all for any of them",
        "delays messages from n1 to n2 without breaking the link (data: client commands, writes, acknowledgements; bulk; control); delivers them (as does `heal`); breaks all their connections now",
    ),
    (
        "slow n1 n2 by=250ms, mtu n1 n2, forget n1 n2 [lane=data]; all for any of them",
        "until `heal`, delays everything from n1 to n2, or drops the large packets; drops everything on one connection that n1 has dialled, until that times out",
    ),
    (
        "weather [delay=1ms] [late=100] [late_by=50ms] [breaks=10]",
        "the maximum delay, late messages per 10,000, and broken connections per million",
    ),
    ("disk n1 ok, full, fails or slow=2s", "sets the behaviour of a disk"),
    ("clock n1 [drift=\"-4%\"] [wall=\"-1h\"]", "changes the clock rate, or makes the wall clock jump"),
    ("timeout n1", "fires the node's election timeout now"),
    ("stall n1 store 2s", "blocks an actor's thread"),
    (
        "stepdown [n2], drop n3, drain n3 [only=preview], abort n3, promote n4, demote n1, weight n2 [to=300], zone n2 [to=east], rebalance; all with [at=n1]",
        "operator commands, sent to the commander or to another node",
    ),
    ("config node_expiry 1h [at=n1]", "changes a mesh-wide setting"),
    (
        "group add|learn NAME PREFIX..., group remove NAME, pin, unpin; all with [at=n1]",
        "moves keys into a key group or out of it, or database 0 into one range or out of it; it does not wait for the move",
    ),
    ("takeover n4", "declares most voters permanently lost: n4 becomes the only voter"),
    (
        "pausewrites [for=MS] [at=n1], resumewrites [at=n1]",
        "pauses client writes in the whole mesh, optionally with a timeout, or resumes them",
    ),
    (
        "verify [KEY] [at=n1]",
        "compares the replicas of all ranges, or of a key's range, and lists those that differ or are silent",
    ),
    ("tamper n2 KEY [VALUE]", "corrupts one replica of a key; without a value, deletes it"),
    ("advance 5s, until CONDITION [within=10s], expect CONDITION", "see `conditions`"),
    ("remember", "records the state that later conditions compare with"),
    (
        "n1: set color blue",
        "sends a client command to a node; with the tag `[later]` it does not wait, and `answers` shows the reply",
    ),
    (
        "n1: pipeline \"set job 7\" \"lpush queue job\"",
        "sends several commands on one connection; it does not wait, and `answers` shows the replies",
    ),
    (
        "clients 4 [keys=24] [others=25] [collections=50], rest",
        "starts background clients whose histories are checked; `others=` is the percentage of operations not on registers, and `collections=` of those on hashes, lists and the other types; `rest` waits until they have finished",
    ),
    ("fill n1 [keys=100] [from=0]", "writes keys of 100 bytes sequentially and counts the replies"),
    ("hello n1 n2", "shows the node's reply to HELLO"),
    ("rumour n3 n2 [times=1]", "n3 reports to the commander that it receives nothing from n2"),
    ("lines", "shows everything since the last `lines`; for debugging a scenario, too long to record"),
    (
        "cast KEY",
        "names nodes by their role: A is the head of the key's chain, B the next replica, and so on; the remaining letters are the other running nodes, in numerical order. Until the next `cast`, a letter can be used wherever a node is named, as in `kill A`, `until chain KEY \"B - C\"`, `B: get KEY` (but not inside client commands); `Ab` is to A as n2b is to n2",
    ),
    ("head KEY, show ...", "see `shows`"),
    ("help [WORD]", "shows all help, or the entries for one word"),
];

/// The syntax and meaning of each condition for `until` and `expect`.
pub const CONDITIONS: &[(&str, &str)] = &[
    (
        "commander, commander n2, commander not n1, commander none",
        "the commander is any node, this node, another node, or none",
    ),
    ("term same, term higher, version same, version higher", "compared with what was remembered"),
    (
        "served, agreed, balanced, whole",
        "every range can be served; all running nodes of the roster have the same version and term; shares are even; no range is loading",
    ),
    ("equal", "all serving replicas of a range have the same data, and none of it is dirty"),
    ("swept", "no serving replica has elements of deleted collections"),
    ("unlocked", "no key is held by a lock or an intent of a cross-range transaction"),
    ("moving, settled", "the keys of some group are moving; none are, and all running nodes know that"),
    (
        "reconfiguring, configured",
        "a change of the failure timeout, or to or from one replica, is in progress; none is",
    ),
    ("level 14", "the mesh has committed this feature level"),
    ("changing", "a change of voters is in progress"),
    (
        "settled 3",
        "this many nodes are on the roster and up, the set of voters is complete, no shard is about to split or merge, and the mesh is served, agreed, balanced and whole",
    ),
    ("roster 3, voters 3, voters n1 n2, learners 2", "this many, or exactly these"),
    ("n4 up, suspect, joining, draining, listed, gone", "the node's state on the roster"),
    ("n4 voter, learner, heads, empty", "in the newest committed state"),
    ("n4 answers, n4 silent", "whether it can answer for any range at this instant"),
    ("n4 follows n2, n4 ended, n4 runs", "which commander it follows; whether its process is running"),
    (
        "n1 says WORD [to n2] [of KEY], n1 hears WORD [from n2] [of KEY], n1 proposes WORD [of KEY]",
        "only for `until`: the simulation stops at that event. `of KEY` means the key's shard, or its range for the parts of a copy and the requests of a transaction. WORD is the name of a message (append, requestvote, timeoutnow, beacon, probe, vouch, caughtup, park, parked, released, hello, forward, ack, piece, chunk, streamed, history, divergence, patch, carry, commands, replies), of a request in a cross-range transaction (run, renew, validate, prepare, commit, status, apply, abort, forget) or of a change (admit, stand, bury, remove; of chains placement, lost, restarted, dropped, caughtup, handedover, calledoff, left, begunanew)",
    ),
    (
        "chain KEY \"n1 - n2 loading\", n3 knows KEY \"n1 - n2\"",
        "a key's replicas, in the newest dictionary of any node, or in that of n3; `until` stops at that event",
    ),
    ("moved n1", "since what was remembered, only ranges whose head was n1 have another"),
];

/// The syntax and description of each command that prints the state of the mesh.
pub const SHOWS: &[(&str, &str)] = &[
    ("head KEY", "the head of a key's range"),
    ("show commander, roster, heads, seats, terms", "from the newest committed state; the term of each node"),
    ("show groups", "whether database 0 is pinned, and the state of each rule of the key groups"),
    ("show forecast", "what the commander concludes from the loads, as the last node that has any finding knows it"),
    ("show memory", "how full each node is"),
    (
        "show transfers",
        "how many keys were streamed to new replicas, and how many writes were resent to replicas that had missed them",
    ),
    ("show level", "the feature level that each node knows, or why the node has exited"),
    ("show votes", "the term and vote on each disk"),
    ("show chain KEY, show holders KEY", "a key's chain; what each node has of its range"),
    (
        "show elements KEY",
        "how many elements of large collections each node has in a key's range, and how many are orphans",
    ),
    ("show history at=n1 [about=TEXT]", "the shared event history, as one node has it"),
    ("show clocks", "the wall clocks that each node reports as far from the commander's"),
    ("show events [KIND] [at=n1] [about=TEXT]", "the events that nodes recorded since the last `remember`"),
    ("show state", "all of it, on one line"),
];

/// The help text of the scenario language: all of it, or only the entries that mention the word `about`.
pub(super) fn help(about: Option<&str>) -> String {
    let mut output = String::new();
    for (title, table) in [("Commands", COMMANDS), ("Shows", SHOWS), ("Conditions of `until` and `expect`", CONDITIONS)]
    {
        let suits = |(name, _): &&(&str, &str)| about.is_none_or(|word| names(name, word));
        let rows: Vec<&(&str, &str)> = table.iter().filter(suits).collect();
        if rows.is_empty() {
            continue;
        }
        let _ = writeln!(output, "{title}:");
        for (name, meaning) in rows {
            let _ = writeln!(output, "  {name}\n      {meaning}");
        }
    }
    if output.is_empty() { "no help for that word; `help` lists everything\n".into() } else { output }
}

/// Whether the syntax of an entry contains this word.
fn names(entry: &str, word: &str) -> bool {
    entry.split([' ', ',', ';', '`']).any(|it| it == word)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::script::InteractiveScenario;

    /// One example of every command and every `show` topic, in an order in which each can run.
    const EXAMPLES: &str = "mesh\nnew n4\nkill n4\nstart n4\npause n4\nresume n4\nrestart n4\ncut n1 n2\nisolate n1\n\
        partition n1 n2\nheal\nhold n1 n2\nrelease n1 n2\nreset n1 n2\nslow n1 n2 by=1ms\nmtu n1 n2\nforget n1 n2\nheal\nweather\ndisk n1 ok\nclock n1\ntimeout n4\n\
        stall n1 store 1ms\nuntil commander\nadvance 1ms\nexpect commander\nremember\nanswers\nclients 4\nadvance 2s\n\
        rest\nfill n1\nhello n1\nrumour n3 n2\nlines\ncast color\nhelp cut\nhead color\nshow commander\nshow roster\n\
        show heads\nshow seats\nshow terms\nshow memory\nshow forecast\nshow level\nshow votes\nshow holders color\nshow elements color\nshow transfers\nshow chain color\n\
        show events\nshow history at=n1\nshow clocks\nshow state\nstepdown\ntakeover n3\nuntil commander\ndrop n4\ndrain n3\nabort n3\npromote n3\ndemote n3\n\
        weight n3\nzone n3\nrebalance\nconfig node_expiry 1h\npausewrites\nresumewrites\nverify\ntamper n2 color\n\
        group add jobs job\nshow groups\npin\nunpin";

    /// The string literals in the match patterns of a source file, between the markers `from` and `to`.
    fn arms(source: &str, from: &str, to: &str) -> BTreeSet<String> {
        let part = source
            .split_once(from)
            .and_then(|(_, rest)| rest.split_once(to))
            .expect("the source contains both markers")
            .0;
        let patterns = part.lines().filter(|line| line.trim_start().starts_with(['"', '[']));
        let words = patterns.flat_map(|line| line.split("=>").next().unwrap_or_default().split('"').skip(1).step_by(2));
        words.map(str::to_owned).collect()
    }

    /// The option names in a text, which are the words before each `=`.
    fn options(text: &str) -> BTreeSet<String> {
        let before = text.split('=').rev().skip(1);
        let is_part = |letter: char| letter.is_ascii_lowercase() || letter == '_';
        before.map(|text| text[text.trim_end_matches(is_part).len()..].to_owned()).collect()
    }

    #[test]
    fn help_lists_exactly_the_supported_commands_and_options() {
        let all: Vec<&(&str, &str)> = COMMANDS.iter().chain(SHOWS).collect();
        let mut scenario = InteractiveScenario::default();
        let mut understood: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
        let mut words = BTreeSet::new();
        for line in EXAMPLES.lines() {
            let why = scenario.run_line(&format!("{line} nonsense=1")).output.expect_err(line);
            let (_, known) = why.split_once("nonsense= is not understood here; known:").expect(&why);
            let word = line.split(' ').nth(usize::from(line.starts_with("show "))).unwrap_or_default();
            let is_of = |entry: &&(&str, &str)| names(entry.0, word);
            let index = all.iter().rposition(is_of).or_else(|| all.iter().position(|entry| entry.1.contains(word)));
            let known = known.split_whitespace().filter_map(|known| known.strip_suffix('=')).map(str::to_owned);
            understood.entry(index.unwrap_or_else(|| panic!("{word} is not listed"))).or_default().extend(known);
            words.insert(word.to_owned());
        }
        for (index, (name, meaning)) in all.iter().enumerate() {
            // Skip the help entries that have no options to compare: the one for client commands, and the one that only refers to
            // `show`.
            if name.contains(':') || name.ends_with("...") {
                continue;
            }
            let understood = understood.get(&index).unwrap_or_else(|| panic!("{name}: no example covers this entry"));
            assert_eq!(*understood, options(&format!("{name} {meaning}")), "{name}");
        }
        let mut in_source = arms(include_str!("mod.rs"), "match command.name.as_str() {", "name => match");
        in_source.extend(arms(include_str!("actions.rs"), "match name {", "is not a scenario command"));
        in_source.extend(arms(include_str!("shows.rs"), "match what {", "cannot be shown"));
        in_source.extend(["head", "events"].map(str::to_owned));
        assert_eq!(words, in_source, "each has an example");
    }

    #[test]
    fn every_condition_is_listed_and_understood() {
        let mut scenario = InteractiveScenario::default();
        scenario.run_line("mesh").output.expect("there is a mesh");
        let mut is_one = |text: &str| {
            let result = scenario.run_line(&format!("expect {text}")).output;
            result.map_or_else(|why| !why.contains("no condition"), |_| true)
        };
        for item in CONDITIONS.iter().flat_map(|(name, _)| name.split(", ")) {
            let item = item.replace(['[', ']'], "");
            // In a help entry such as `n4 up, suspect`, the second item is a condition only with the node's name in front.
            assert!(is_one(&item) || is_one(&format!("n4 {item}")), "{item}");
        }
        let listed: String = CONDITIONS.iter().map(|(name, _)| format!("{name} ")).collect();
        for word in arms(include_str!("conditions.rs"), "let known = match", "_ => false") {
            assert!(listed.split([' ', ',', '[', ']']).any(|known| known == word), "{word} is not listed");
        }
    }
}
