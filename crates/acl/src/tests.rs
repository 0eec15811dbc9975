//! Tests of the rules on a small catalog. tests/differential/acl.rs compares them with Valkey's.

use bytes::Bytes;
use keyval_types::Database;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::log::{Log, Refusal};
use crate::*;

fn catalog(name: &str) -> Option<NameKind> {
    match name {
        "client" => Some(NameKind::Container),
        "get" | "set" | "client|id" | "client|list" | "@read" | "@admin" => Some(NameKind::Simple),
        _ => None,
    }
}

fn apply(user: &User, rules: &str) -> Result<User, InvalidRule> {
    user.with_rules(&rules.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &catalog)
}

fn user(rules: &str) -> User {
    apply(&User::default(), rules).expect("valid rules")
}

fn root(rules: &str) -> Selector {
    user(rules).selectors().next().expect("the root selector").clone()
}

fn changed(users: &Users, edit: UserEdit) -> Result<Users, String> {
    users.with(&UserChange { id: users.revision(), revision: users.revision(), edit })
}

#[test]
fn the_last_rule_that_names_a_command_decides() {
    let allows = |rules, name, categories: &[&str]| root(rules).allows_command(name, categories, Some(b"A"));
    assert!(allows("-get +@read", "get", &["read"]) && !allows("+@read -get", "get", &["read"]));
    assert!(allows("+client -@admin", "client|id", &[]) && !allows("+client -@admin", "client|list", &["admin"]));
    assert!(allows("+get|a", "get", &[]) && !allows("+get|b", "get", &[]) && !allows("+get", "getdel", &[]));
    assert!(!allows("+get|a -@read", "get", &["read"]));
}

#[test]
fn one_pattern_must_allow_all_that_a_command_does_with_a_key() {
    let selector = root("%R~a* %W~*z %R~both %W~both");
    assert!(selector.allows_key(b"az", KeyAccess::READ) && selector.allows_key(b"az", KeyAccess::WRITE));
    assert!(!selector.allows_key(b"az", KeyAccess::FULL) && selector.allows_key(b"both", KeyAccess::FULL));
    assert!(selector.allows_key(b"z", KeyAccess::default()) && !selector.allows_key(b"b", KeyAccess::default()));
}

#[test]
fn channels_and_databases_are_limited() {
    let selector = root("&news.* db=3,1");
    assert!(selector.allows_channel(b"news.a", false) && selector.allows_channel(b"news.*", true));
    assert!(!selector.allows_channel(b"news.a*", true) && !selector.allows_channel(b"other", false));
    let allowed = (0..16).filter(|number| selector.allows_database(Database::new(*number).expect("in range")));
    assert_eq!(allowed.collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn only_an_enabled_user_logs_in_and_with_any_of_its_passwords() {
    let accepts = |rules, password: &str| user(rules).accepts(&PasswordHash::of(password.as_bytes()));
    assert!(accepts("on >a >B", "a") && accepts("on >a >B", "B") && accepts("on nopass", "x"));
    assert!(!accepts("on >a >B", "b") && !accepts("off >a", "a") && !accepts("on >a <a", "a") && !accepts("on", ""));
}

#[test]
fn no_error_or_debug_output_has_a_password() {
    for rules in ["<hunter2", "#hunter2", "!hunter2", "(>hunter2)", "(+get >hunter2)", "(>hunter2", "(+no >hunter2)"] {
        let line = file::parse("f", format!("user u {rules}").as_bytes(), &catalog).unwrap_err();
        let error = apply(&User::default(), rules).unwrap_err();
        assert!(!format!("{error} {line}").contains("hunter2"), "{error} {line}");
    }
    assert!(format!("{:?}", user(">hunter2")).contains("passwords: [(hidden)]"));
}

#[test]
fn the_default_user_has_the_node_password_until_a_rule_changes_its_passwords() {
    let set = |users: &Users, rules| {
        let user = apply(&users.get(DEFAULT_USER, Some("old")).expect("it exists"), rules).expect("valid rules");
        changed(users, UserEdit::Put(DEFAULT_USER.into(), user)).expect("room")
    };
    let accepted = |users: &Users| {
        let user = users.get(DEFAULT_USER, Some("new")).expect("it exists");
        ["old", "new", "more"].map(|password| user.accepts(&PasswordHash::of(password.as_bytes())))
    };
    let restricted = set(&Users::default(), "-set");
    assert_eq!(accepted(&restricted), [false, true, false]);
    assert_eq!(accepted(&set(&restricted, ">more")), [true, false, true]);
    assert!(restricted.require_login(Some("new")) && !restricted.require_login(None));
}

#[test]
fn a_recreated_user_does_not_continue_the_deleted_one() {
    let put = |users: &Users| changed(users, UserEdit::Put("u".into(), user("reset on"))).expect("room");
    let get = |users: &Users| users.get(b"u", None).expect("it exists");
    let first = put(&Users::default());
    assert!(get(&put(&first)).continues(&get(&first)));
    let deleted = changed(&first, UserEdit::Delete(vec!["u".into()])).expect("room");
    assert!(!get(&put(&deleted)).continues(&get(&first)));
}

#[test]
fn users_and_rules_are_bounded() {
    let all = |count: usize, rules: &str| {
        let user = user(rules);
        UserEdit::Replace((0..count).map(|number| (Bytes::from(number.to_string()), user.clone())).collect())
    };
    let long = format!("~{}", "k".repeat(10_000));
    assert!(changed(&Users::default(), all(MAX_USERS, "on")).is_ok());
    assert!(changed(&Users::default(), all(MAX_USERS + 1, "on")).is_err());
    assert!(changed(&Users::default(), all(200, &long)).is_err());
    assert_eq!(apply(&user(&long), &format!("{long}2")), Err(InvalidRule::TooLong));
}

#[test]
fn a_file_is_refused_with_its_invalid_lines() {
    let parse = |text: &str| file::parse("f", text.as_bytes(), &catalog);
    assert_eq!(parse("# users\r\n\n user a on  (+get ~k)\r\n"), Ok([("a".into(), user("on (+get ~k)"))].into()));
    assert_eq!(
        parse("user a\nuser a\nuser b +no").unwrap_err(),
        "f:2: Duplicate user 'a'. f:3: Error in applying operation '+no': Unknown command or category name in ACL."
    );
}

#[test]
fn the_channel_default_applies_to_new_users_and_selectors_and_changes_no_saved_user() {
    let load = |text: &[u8]| file::parse_under("f", text, &catalog, ChannelDefault::AllChannels).unwrap();
    for (rules, spelled_out) in [
        ("on (+get)", "on allchannels (allchannels +get)"),
        ("resetchannels reset", "allchannels"),
        ("resetchannels &a", "&a"),
    ] {
        assert_eq!(load(format!("user u {rules}").as_bytes())[&b"u"[..]], user(spelled_out), "{rules}");
    }
    let saved = user("on (+get)");
    assert_eq!(load(&file::line(b"u", &saved))[&b"u"[..]].describe(), saved.describe());
}

#[test]
fn the_log_counts_repetitions_and_is_bounded() {
    let mut log = Log::default();
    for (key, wall_ms) in [("a", 0), ("b", 1), ("a", 2), ("b", 70_000)] {
        log.record(Refusal::new("key", "toplevel", key.as_bytes(), b"u"), String::new(), wall_ms);
    }
    assert_eq!(log.entries().map(|it| (it.id, it.count)).collect::<Vec<_>>(), [(2, 1), (0, 2), (1, 1)]);
    (0..=255).for_each(|key| log.record(Refusal::new("key", "toplevel", &[key], b"u"), String::new(), 0));
    assert_eq!(log.entries().count(), 128);
}

const RULE: &str = "on|off|nopass|reset|resetkeys|resetdbs|allchannels|[><][ab]|(~|%R~|%W~|%RW~|&)[a*()]{0,2}|db=[0-2](,1)?|\
                    [+-](get|set|client|client\\|id|get\\|a|@read|@all)|\\(|\\)|\\(\\+get|~k\\)|[ -~]{0,3}";

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_saved_user_loads_as_it_was(commands in prop::collection::vec(prop::collection::vec(RULE, 1..4), 0..12)) {
        let user = commands.iter().fold(User::default(), |user, rules| {
            user.with_rules(&rules.iter().map(String::as_bytes).collect::<Vec<_>>(), &catalog).unwrap_or(user)
        });
        let loaded = file::parse("f", &file::line(b"u", &user), &catalog).map_err(TestCaseError::fail)?;
        let loaded = &loaded[&b"u"[..]];
        // Patterns that end with `~*` load as `allkeys`, which allows the same.
        let has_all_keys = user.selectors().any(|selector| selector.key_rules().split(|it| *it == b' ').any(|it| it == b"~*"));
        prop_assert!(*loaded == user || has_all_keys);
        let without_keys = |user: &User| -> Vec<_> {
            user.selectors().map(|it| (it.command_rules(), it.channel_rules(), it.allows_key(b"a", KeyAccess::FULL))).collect()
        };
        prop_assert_eq!(without_keys(loaded), without_keys(&user));
    }
}
