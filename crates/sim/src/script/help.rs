//! The language of stories, for whoever types it: what `help` says.

use std::fmt::Write as _;

/// What happens to a mesh, and what of it is told. `show ...` and `head` are in [`SHOWS`], what can be waited for in
/// [`CONDITIONS`].
pub const COMMANDS: &[(&str, &str)] = &[
    (
        "mesh nodes=3 [copies=1] [min_copies=1] [mode=command] [reads=anywhere] [parts=small] [archive=through] [shared=yes] [ranges=16] [voters=5] [witness=1] [level=1] [timeout=500ms] [workers=1] [expiry=15min] [give_up=never] [memory=100000] [policy=allkeys-lru] [seed=1] [start=founder] [wait=no] [commander=bare]",
        "a mesh, and waits until it is settled; `start=together` starts all at once, `start=none` none; `wait=no` goes on at once; with `parts=small` keys are streamed byte by byte, and one recent write is kept; `memory=` is how many bytes of keys and values each worker may hold; with `commander=bare` the last node, which has to be one that votes, commands and weighs so little that it holds no range",
    ),
    (
        "new n4 [join=n2] [role=witness] [level=1] [weight=100] [zone=a] [workers=1] [memory=100000] [policy=allkeys-lru]",
        "a place more, and a process there",
    ),
    (
        "start, kill, pause, resume, restart n1... or all",
        "`kill ... power=off`: its machine goes down, nobody is told; `restart ... disk=lost`; `restart ... level=1`: as a build with that highest feature level",
    ),
    (
        "cut n1 n2 [way=there], isolate n1, partition n1 n2, heal [n1 n2]",
        "a partition parts those named from the others",
    ),
    (
        "hold n1 n2 [lane=data], release n1 n2, reset n1 n2; all for any of them",
        "what n1 says to n2 (data: clients' commands, writes, acknowledgements; bulk; control) waits and nothing breaks; goes on (`heal` too); all their connections break now",
    ),
    (
        "weather [delay=1ms] [late=100] [late_by=50ms] [breaks=10]",
        "delays at most so long, so many of 10,000 late, so many of a million break",
    ),
    ("disk n1 ok, full, fails or slow=2s", "how a disk behaves"),
    ("clock n1 [drift=\"-4%\"] [wall=\"-1h\"]", "another rate, a jump of the wall clock"),
    ("timeout n1", "its election timeout is over now"),
    ("stall n1 store 2s", "an actor's thread is busy"),
    (
        "stepdown [n2], drop n3, drain n3 [only=preview], abort n3, promote n4, demote n1, weight n2 [to=300], zone n2 [to=east], rebalance; all with [at=n1]",
        "an operator's orders, at the commander or at another node",
    ),
    ("config node_expiry 1h [at=n1]", "an operator changes a setting of the mesh"),
    ("takeover n4", "an operator vouches that most voters are lost for good: n4 goes on alone"),
    (
        "pausewrites [for=MS] [at=n1], resumewrites [at=n1]",
        "clients' writes wait in the whole mesh, for so long at most, or go on",
    ),
    (
        "verify [KEY] [at=n1]",
        "whether all holders hold the same, of all ranges or of a key's: who differs, who is silent",
    ),
    ("tamper n2 KEY [VALUE]", "a copy of a key is not what was written; without a value it is gone"),
    ("advance 5s, until CONDITION [within=10s], expect CONDITION", "see `conditions`"),
    ("remember", "what later conditions compare with"),
    (
        "n1: set color blue",
        "a client's command at a node; with the tag `[later]` it is not waited for, and `answers` tells",
    ),
    (
        "clients 4 [keys=24] [others=25], rest",
        "clients that work by themselves, under the checkers, so many of 100 operations not on registers; `rest` waits until they have ended",
    ),
    ("fill n1 [keys=100] [from=0]", "writes so many keys of 100 bytes, one after the other, and counts the answers"),
    ("hello n1 n2", "what HELLO says there"),
    ("rumour n3 n2 [times=1]", "n3 tells the commander that it does not hear n2"),
    ("lines", "everything that happened since the last `lines`; for the one who writes a story, too long to keep"),
    (
        "cast KEY",
        "names nodes by the part they play: A is the head of the key's chain, B the next holder, and so on; the letters behind them are the others that run, in the order of their numbers. From then on they stand wherever a node is named, as in `kill A`, `until chain KEY \"B - C\"`, `B: get KEY` (but not in clients' commands themselves), until the next `cast`; `Ab` is to A as n2b to n2",
    ),
    ("head KEY, show ...", "see `shows`"),
    ("help [WORD]", "all of this, or what there is about a word"),
];

/// What a story can wait for or expect, and when it holds.
pub const CONDITIONS: &[(&str, &str)] = &[
    ("commander, commander n2, commander not n1, commander none", "somebody, this one, another, nobody commands"),
    ("term same, term higher, version same, version higher", "compared with what was remembered"),
    (
        "served, agreed, balanced, whole",
        "every range has somebody who can answer; all running nodes of the roster know one version and term; shares are even; no range is loading",
    ),
    ("equal", "all who serve a range hold the same of it, and nothing of it is dirty"),
    ("level 2", "the mesh has committed this feature level"),
    ("changing", "a change of voters is under way"),
    ("settled 3", "so many nodes are on the roster and up, the seats are filled, and all of the line above"),
    ("roster 3, voters 3, voters n1 n2, learners 2", "so many, or just these"),
    ("n4 up, suspect, joining, draining, listed, gone", "how it stands on the roster"),
    ("n4 voter, learner, heads, empty", "in the newest agreed state"),
    ("n4 answers, n4 silent", "whether it can answer for any range at this instant"),
    ("n4 follows n2, n4 ended, n4 runs", "what it believes; whether its process lives"),
    (
        "n1 says WORD [to n2] [of KEY], n1 hears WORD [from n2] [of KEY], n1 proposes WORD [of KEY]",
        "for `until` alone: all stands still at the very event. Words are the names of messages (append, requestvote, timeoutnow, beacon, probe, vouch, caughtup, park, parked, released, hello, forward, ack, piece, chunk, streamed, carry) and of changes (admit, stand, bury, remove; of chains placement, lost, restarted, dropped, caughtup, handedover, calledoff, left, begunanew)",
    ),
    (
        "chain KEY \"n1 - n2 loading\", n3 knows KEY \"n1 - n2\"",
        "these are a key's holders, in the newest that anybody knows, and in what n3 knows; `until` stands still at the very event",
    ),
    ("moved n1", "since what was remembered, only ranges whose head was n1 have another"),
];

/// What a story can show of a mesh.
pub const SHOWS: &[(&str, &str)] = &[
    ("head KEY", "who heads a key's range"),
    ("show commander, roster, heads, seats, terms", "of the newest agreed state; the terms that nodes know"),
    ("show memory", "how full each node is"),
    (
        "show transfers",
        "how many keys were streamed to new holders, and how many writes sent again to those that had missed them",
    ),
    ("show level", "the feature level that each node knows, or why the node has exited"),
    ("show votes", "the term and vote on each disk"),
    ("show chain KEY, show holders KEY", "a key's chain; what each node has of its range"),
    ("show events [KIND] [at=n1] [about=TEXT]", "what nodes noted since the last `remember`"),
    ("show state", "all of it, on one line"),
];

/// All of it, or what begins with a word.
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
    if output.is_empty() { "nothing is known by that name; `help` lists all\n".into() } else { output }
}

/// Whether a word is among those that an entry explains.
fn names(entry: &str, word: &str) -> bool {
    entry.split([' ', ',', ';', '`']).any(|it| it == word)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::script::ByHand;

    /// Every command and every show once, in an order in which each can be done.
    const EXAMPLES: &str = "mesh\nnew n4\nkill n4\nstart n4\npause n4\nresume n4\nrestart n4\ncut n1 n2\nisolate n1\n\
        partition n1 n2\nheal\nhold n1 n2\nrelease n1 n2\nreset n1 n2\nweather\ndisk n1 ok\nclock n1\ntimeout n4\n\
        stall n1 store 1ms\nuntil commander\nadvance 1ms\nexpect commander\nremember\nanswers\nclients 4\nadvance 2s\n\
        rest\nfill n1\nhello n1\nrumour n3 n2\nlines\ncast color\nhelp cut\nhead color\nshow commander\nshow roster\n\
        show heads\nshow seats\nshow terms\nshow memory\nshow level\nshow votes\nshow holders color\nshow transfers\nshow chain color\n\
        show events\nshow state\nstepdown\ntakeover n3\nuntil commander\ndrop n4\ndrain n3\nabort n3\npromote n3\ndemote n3\n\
        weight n3\nzone n3\nrebalance\nconfig node_expiry 1h\npausewrites\nresumewrites\nverify\ntamper n2 color";

    /// The words in quotation marks before `=>` in a part of a source file.
    fn arms(source: &str, from: &str, to: &str) -> BTreeSet<String> {
        let part = source.split_once(from).and_then(|(_, rest)| rest.split_once(to)).expect("the source has it").0;
        let patterns = part.lines().filter(|line| line.trim_start().starts_with(['"', '[']));
        let words = patterns.flat_map(|line| line.split("=>").next().unwrap_or_default().split('"').skip(1).step_by(2));
        words.map(str::to_owned).collect()
    }

    /// What stands before each `=`.
    fn options(text: &str) -> BTreeSet<String> {
        let before = text.split('=').rev().skip(1);
        let is_part = |letter: char| letter.is_ascii_lowercase() || letter == '_';
        before.map(|text| text[text.trim_end_matches(is_part).len()..].to_owned()).collect()
    }

    #[test]
    fn what_is_understood_is_listed_and_nothing_else() {
        let all: Vec<&(&str, &str)> = COMMANDS.iter().chain(SHOWS).collect();
        let mut story = ByHand::default();
        let mut understood: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
        let mut words = BTreeSet::new();
        for line in EXAMPLES.lines() {
            let why = story.say(&format!("{line} nonsense=1")).output.expect_err(line);
            let (_, known) = why.split_once("nonsense= is not understood here; known:").expect(&why);
            let word = line.split(' ').nth(usize::from(line.starts_with("show "))).unwrap_or_default();
            let is_of = |entry: &&(&str, &str)| names(entry.0, word);
            let place = all.iter().rposition(is_of).or_else(|| all.iter().position(|entry| entry.1.contains(word)));
            let known = known.split_whitespace().filter_map(|known| known.strip_suffix('=')).map(str::to_owned);
            understood.entry(place.unwrap_or_else(|| panic!("{word} is not listed"))).or_default().extend(known);
            words.insert(word.to_owned());
        }
        for (place, (name, meaning)) in all.iter().enumerate() {
            // A client's command, and the line that points to the shows.
            if name.contains(':') || name.ends_with("...") {
                continue;
            }
            let understood = understood.get(&place).unwrap_or_else(|| panic!("{name}: nobody understands it"));
            assert_eq!(*understood, options(&format!("{name} {meaning}")), "{name}");
        }
        let mut in_source = arms(include_str!("mod.rs"), "match command.name.as_str() {", "name => match");
        in_source.extend(arms(include_str!("acts.rs"), "match name {", "is no command of stories"));
        in_source.extend(arms(include_str!("shows.rs"), "match what {", "cannot be shown"));
        in_source.extend(["head", "events"].map(str::to_owned));
        assert_eq!(words, in_source, "each has an example");
    }

    #[test]
    fn every_condition_is_listed_and_understood() {
        let mut story = ByHand::default();
        story.say("mesh").output.expect("there is a mesh");
        let mut is_one = |text: &str| {
            let said = story.say(&format!("expect {text}")).output;
            said.map_or_else(|why| !why.contains("no condition"), |_| true)
        };
        for item in CONDITIONS.iter().flat_map(|(name, _)| name.split(", ")) {
            let item = item.replace(['[', ']'], "");
            // Of `n4 up, suspect` the second is of a node, too.
            assert!(is_one(&item) || is_one(&format!("n4 {item}")), "{item}");
        }
        let listed: String = CONDITIONS.iter().map(|(name, _)| format!("{name} ")).collect();
        for word in arms(include_str!("conditions.rs"), "let known = match", "_ => false") {
            assert!(listed.split([' ', ',', '[', ']']).any(|known| known == word), "{word} is not listed");
        }
    }
}
