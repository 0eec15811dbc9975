//! Keeps the permissions of users whose rules were written for the ACL categories that `FT.*` had up to release 0.4.0.
//!
//! Those categories followed from a command's flags, and the present ones are those of Redis 8. So
//! `+@all -@write` would gain `FT.CREATE`, and `+@write` would lose it.

const READ: &[&str] = &["search", "read", "slow"];
const WRITE: &[&str] = &["search", "write", "slow"];

/// Each command whose categories have changed, with its former and its present ones.
pub const CHANGED_CATEGORIES: [(&str, &[&str], &[&str]); 12] = [
    ("ft.create", WRITE, &["search"]),
    ("ft.alter", WRITE, &["search"]),
    ("ft.aliasadd", WRITE, &["search"]),
    ("ft.aliasupdate", WRITE, &["search"]),
    ("ft.aliasdel", WRITE, &["search"]),
    ("ft.info", READ, &["search"]),
    ("ft._list", READ, &["search", "admin", "slow"]),
    ("ft.config", READ, &["search", "admin"]),
    ("ft.search", READ, &["search", "read"]),
    ("ft.hybrid", READ, &["search", "read"]),
    ("ft.cursor", READ, &["search", "read"]),
    ("ft.aggregate", READ, &["search", "read", "fast"]),
];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::{NameKind, User};

    const RULE: &str =
        "[+-]@(all|read|write|slow|fast|admin|search)|[+-]ft\\.(create|_list)|\\+ft\\.(create|_list)\\|books";

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_user_keeps_exactly_its_commands(rules in prop::collection::vec(RULE, 0..6)) {
            let selector = format!("({})", rules.join(" "));
            let rules: Vec<&[u8]> = rules.iter().chain([&selector]).map(|rule| rule.as_bytes()).collect();
            let catalog = |name: &str| (!name.contains('|')).then_some(NameKind::Simple);
            let before = User::default().with_rules(&rules, &catalog).unwrap();
            let after = before.with_search_permissions_pinned();
            prop_assert_eq!(&after.with_search_permissions_pinned(), &after);
            for (before, after) in before.selectors().zip(after.selectors()) {
                for (name, former, present) in CHANGED_CATEGORIES {
                    for argument in [None, Some(&b"books"[..])] {
                        let was_allowed = before.allows_command(name, former, argument);
                        prop_assert_eq!(after.allows_command(name, present, argument), was_allowed, "{}", name);
                    }
                }
            }
        }
    }
}
