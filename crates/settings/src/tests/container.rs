//! Limits that follow from a container's memory limit, and from `memory.max`.

use super::{DEFAULTS, file, pairs};
use crate::memory::{MIB, estimate_peak};
use crate::{Buffers, Container, MIN_MEMORY, Settings, Sources, load_with_log_format};

/// The settings of a node with one worker, unless `flags` has another number.
fn load_in(container: Option<Container>, text: &str, flags: &[(&str, &str)]) -> Settings {
    let file = file(text);
    let environment = Some(pairs(&[("KEYVAL__NODE__WORKERS", "1")]));
    let sources = Sources { file: Some(file.path().to_owned()), environment, flags: pairs(flags) };
    load_with_log_format(&sources, container, &mut Vec::new()).0.unwrap()
}

fn within(mebibytes: usize, flags: &[(&str, &str)]) -> Settings {
    load_in(Some(Container::new((mebibytes * MIB) as u64, 1)), "", flags)
}

fn limits(settings: &Settings) -> [usize; 3] {
    [settings.memory.max, settings.client.memory_limit, settings.scripts.memory_limit]
}

#[test]
fn derived_limits_fit_and_use_a_fair_part_of_the_container() {
    for (mebibytes, workers, least_percent) in
        [(128, "1", 20), (256, "2", 35), (1 << 10, "4", 50), (2 << 10, "63", 45), (64 << 10, "31", 66)]
    {
        let settings = within(mebibytes, &[("node.workers", workers)]);
        assert!(estimate_peak(&settings).unwrap() <= mebibytes * MIB, "{mebibytes}");
        assert_eq!(settings.memory_warning(), None);
        let percent = settings.memory.max / MIB * 100 / mebibytes;
        assert!((least_percent..=66).contains(&percent), "{percent} % of {mebibytes}");
    }
    assert_eq!(limits(&within(1 << 10, &[]))[1..], [128 * MIB, 64 * MIB]);
    assert_eq!(limits(&within(64 << 10, &[]))[1..], limits(&Settings::default())[1..]);
}

#[test]
fn explicit_limits_win_and_are_reported_if_they_do_not_fit() {
    let small = within(1 << 10, &[("memory.max", "100MiB")]);
    assert_eq!((small.memory.max, small.memory_warning()), (100 * MIB, None));
    let line =
        "derived from the container's memory limit of 1GiB: client.memory_limit = 128MiB, scripts.memory_limit = 64MiB";
    assert_eq!(small.derived_limits().as_deref(), Some(line));

    let advice = format!("at most {}MiB", within(1 << 10, &[]).memory.max / MIB);
    for (max, bytes) in [("0", 0), ("900MiB", 900 * MIB), ("18446744073709551615", usize::MAX)] {
        let settings = within(1 << 10, &[("memory.max", max)]);
        assert_eq!(settings.memory.max, bytes);
        assert!(settings.memory_warning().unwrap().advice.ends_with(&advice), "{max}");
    }
    for (key, place) in [("client.memory_limit", 1), ("scripts.memory_limit", 2)] {
        let settings = within(1 << 10, &[(key, "2GiB")]);
        assert_eq!((settings.memory.max, limits(&settings)[place]), (128 * MIB, 2 << 30));
        assert!(settings.memory_warning().unwrap().advice.contains(key));
    }
}

#[test]
fn a_container_that_is_too_small_gets_valid_limits_and_a_warning() {
    let settings = within(1, &[]);
    assert_eq!(settings.memory.max, MIN_MEMORY);
    assert!(settings.memory_warning().is_some());
}

#[test]
fn nodes_in_one_container_divide_its_limit() {
    let shared = load_in(Some(Container::new(3 << 30, 3)), "", &[]);
    assert_eq!(limits(&shared), limits(&within(1 << 10, &[])));
}

#[test]
fn a_witness_needs_no_limit_for_keys() {
    let witness = within(128, &[("node.role", "witness")]);
    assert_eq!((witness.memory.max, witness.memory_warning()), (0, None));
}

#[test]
fn auto_and_the_shipped_files_leave_the_limits_to_the_container() {
    let (container, derived) = (|| Some(Container::new(1 << 30, 1)), limits(&within(1 << 10, &[])));
    for text in [DEFAULTS, include_str!("../../../../packaging/keyval.toml")] {
        assert_eq!(limits(&load_in(container(), text, &[])), derived);
    }
    let (text, auto) = ("[memory]\nmax = \"8GiB\"", [("memory.max", "Auto")]);
    assert_eq!(limits(&load_in(container(), text, &auto)), derived);
    let outside = load_in(None, text, &auto);
    assert_eq!(limits(&outside), limits(&Settings::default()));
    assert_eq!((outside.derived_limits(), outside.memory_warning()), (None, None));
}

#[test]
fn the_shares_of_the_helm_chart_fit_from_512_mib() {
    for mebibytes in [512, 1 << 10, 2 << 10, 32 << 10] {
        let [max, clients] = [50, 15].map(|percent| format!("{}MiB", mebibytes * percent / 100));
        let settings = within(mebibytes, &[("memory.max", max.as_str()), ("client.memory_limit", clients.as_str())]);
        assert_eq!(settings.memory_warning(), None, "{mebibytes}");
    }
}

#[test]
fn buffers_scale_with_memory_max() {
    let mebibytes = |max: &str| {
        let Buffers { unarchived, compaction, peer_queue, .. } =
            Buffers::of(&load_in(None, "", &[("memory.max", max)]));
        [unarchived, compaction, peer_queue].map(|bytes| bytes / MIB)
    };
    assert_eq!(mebibytes("4MiB"), [4, 4, 32]);
    assert_eq!(mebibytes("256MiB"), [16, 16, 64]);
    assert_eq!(mebibytes("8GiB"), [64, 64, 512]);
    assert_eq!(mebibytes("0"), [64, 64, 512]);
}
