//! Transactions wait for one key while key groups come and go. Waits are counted in changes of the groups.

use super::generate;

const ROUNDS: usize = 30;
const SCRIPTS_A_ROUND: usize = 9;
const SCRIPT: &str = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])";

/// What `show groups` begins with. It marks the end of a round in the output.
const END_OF_ROUND: &str = "database 0 is sharded";

#[test]
fn no_script_starves_while_groups_change() {
    let mut script = String::from("(mesh nodes=3 copies=2 spread=always)\n(weather delay=3ms)\n");
    for round in 0..ROUNDS {
        let send = |client| format!("(n{}: [later] eval \"{SCRIPT}\" 2 q{client} hot {round})\n", client % 3 + 1);
        script.extend((0..SCRIPTS_A_ROUND).map(send));
        script += if round % 2 == 0 { "(group add queue q)\n" } else { "(group remove queue)\n" };
        script += "(advance 100ms)\nanswers\nshow groups\n";
    }
    let output = generate(&format!("{script}(advance 20s)\nanswers\n---\n")).unwrap();

    let mut counts = Vec::new();
    for (round, answers) in output.split_once("---").unwrap().1.split(END_OF_ROUND).enumerate() {
        let answers = answers.lines().filter_map(|line| line.split_once(" hot ")?.1.split_once(" -> "));
        for (sent, reply) in answers.filter(|(_, reply)| *reply != "no answer yet") {
            let waited = round - sent.parse::<usize>().unwrap();
            assert!(waited <= 3, "a script of round {sent} has waited through {waited} changes");
            counts.push(reply.parse::<usize>().expect(reply));
        }
    }
    counts.sort_unstable();
    assert_eq!(counts, (1..=ROUNDS * SCRIPTS_A_ROUND).collect::<Vec<_>>(), "each script has run once");
}
