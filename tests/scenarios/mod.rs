//! Every story under tests/scenarios is a test: what it tells is played on the production machines in a made-up world, and
//! its output must be the recorded one (`UPDATE_GOLDENFILES=1` records anew; read it before you keep it).

use std::path::Path;

use keyval_faults::planted::{Bug, plant_in_thread};
use keyval_sim::script::InteractiveScenario;

test_each_file::test_each_path! { for ["txt"] in "./tests/scenarios" => story }

fn story([path]: [&Path; 1]) {
    keyval_sim::script::run(path).expect("the story is told to its end");
}

/// Keys are written and deleted, and so many milliseconds after the last answer the power fails everywhere. Whether all is as it was left.
fn outlives_a_power_cut(mode: &str, seed: u64, age_ms: u64) -> bool {
    let spread = if seed.is_multiple_of(3) { "always" } else { "auto" };
    let phase = 300 + seed * 37 % 200;
    let story = format!(
        "(mesh nodes=3 copies=2 spread={spread} archive={mode} seed={seed})\n(n1: set color red)\n(n2: set gone 1)\n(advance {phase}ms)\n\
         (n3: del gone)\n(n1: set color blue)\n(advance {age_ms}ms)\n(kill n1 n2 n3 power=off)\n(restart n1 n2 n3)\n\
         (until served within=20s)\nn1: get color\nn2: get gone\n"
    );
    let told = keyval_sim::script::generate(&story).expect("the story is told to its end");
    told.contains("n1: blue") && told.contains("n2: nothing")
}

/// `KEYVAL_ROUNDS=1000` asks for more worlds.
#[test]
fn a_power_cut_takes_what_the_mode_says_and_no_more() {
    let rounds = std::env::var("KEYVAL_ROUNDS").map_or(10, |rounds| rounds.parse().expect("a number"));
    for seed in 1..=rounds {
        assert!(outlives_a_power_cut("through", seed, 0), "through, seed {seed}");
        assert!(outlives_a_power_cut("behind", seed, 200), "behind, seed {seed}");
    }
    assert!((1..=10).any(|seed| !outlives_a_power_cut("behind", seed, 0)), "a loss would not be noticed");
}

#[test]
fn the_checkers_find_the_planted_bugs_of_returning_replicas() {
    let rewind = include_str!("chain/deposed_head_is_rewound.txt");
    let full_copy = include_str!("chain/old_copy_outlives_a_full_copy.txt");
    for (bug, scenario, checker) in [
        (Bug::NeverRewound, rewind, "rewinds"),
        (Bug::PatchIgnored, rewind, "rewinds"),
        (Bug::OldCopyDropped, full_copy, "old_copies"),
    ] {
        plant_in_thread(Some(bug));
        let (commands, _) = scenario.split_once("\n---\n").expect("a scenario has its output");
        let error = InteractiveScenario::default().run_script(commands).err();
        plant_in_thread(None);
        assert!(error.as_ref().is_some_and(|error| error.contains(checker)), "{bug:?}: {error:?}");
    }
}
