//! Sessions, the fast path and scripts each check permissions. These tests show that they agree on the whole table.

use keyval_engine::commands::permissions::FastPermissions;
use keyval_engine::commands::{Txn, category_names};

use super::*;
use crate::acl::find_name;
use crate::table::{TABLE, resolve};

fn user(rules: &str) -> Arc<User> {
    let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    Arc::new(User::default().with_rules(&rules, &find_name).expect("valid rules"))
}

fn allows(rules: &str, line: &str) -> bool {
    let arguments: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    let (user, spec) = (user(rules), resolve(&arguments).expect("a valid command"));
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    check(&user, spec, Args(&args), Database::ZERO).is_ok()
        && check_patterns(&user, spec, Args(&args), Database::ZERO).is_ok()
}

#[test]
fn the_fast_path_and_scripts_allow_nothing_that_a_session_denies() {
    let by_category = category_names().flat_map(|name| [format!("~* &* +@{name}"), format!("~* &* +@all -@{name}")]);
    let others = ["+@all", "+@all %R~*", "+@all %W~*", "+@all ~* db=1", "+get (+set ~1)"].map(String::from);
    let mut fast_calls = 0;
    for rules in by_category.chain(others) {
        let fast = FastPermissions::new(user(&rules));
        for spec in TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands)) {
            let words = spec.name.split('|').chain(std::iter::repeat("1")).take(spec.arity.unsigned_abs() as usize);
            let args: Vec<&[u8]> = words.map(str::as_bytes).collect();
            let Some(command) = Txn::lookup(Args(&args)) else { continue };
            let (call, verdict) =
                (Call { command, args: Args(&args) }, check(fast.user(), spec, Args(&args), Database::ZERO));
            assert_eq!(Request::of_call(call, Database::ZERO).check(fast.user()), verdict, "{rules}: {}", spec.name);
            if fast.allows(call, Database::ZERO) {
                assert_eq!(verdict, Ok(()), "{rules}: {}", spec.name);
                fast_calls += 1;
            }
        }
    }
    assert!(fast_calls > 1_000, "{fast_calls}");
}

#[test]
fn commands_that_reach_beyond_their_keys_need_wider_permissions() {
    for (line, narrow, wide) in [
        ("MESH FOLLOW 0", "+@read ~a*", "+@read %R~*"),
        ("MESH FOLLOW 0", "+@all ~* db=0", "+@all ~*"),
        ("SORT a BY w*", "+@all ~a ~w* (+get ~*)", "+@all ~a %R~*"),
        ("SORT_RO a LIMIT 0 1 GET w*", "+@all ~a", "+@all ~*"),
        ("FUNCTION LIST", "+@all -@admin ~a*", "+@all -@admin %R~*"),
        ("FUNCTION LIST", "+@scripting ~* db=1", "+@all db=1"),
        ("FUNCTION DUMP", "+@all -@dangerous ~a*", "+@all -@dangerous ~a* +function|dump"),
        ("SCRIPT SHOW a", "+@scripting ~a*", "+@scripting ~*"),
        ("FLUSHALL", "+@all db=0", "+@all"),
        ("COPY a b DB 1", "+@all ~* db=0", "+@all ~* db=0,1"),
        ("SET a b GET", "+set %W~a", "+set ~a"),
    ] {
        assert!(!allows(narrow, line) && allows(wide, line), "{line}");
    }
}

#[test]
fn only_the_mesh_commands_that_report_are_open_without_admin() {
    let mesh = TABLE.iter().find(|spec| spec.name == "mesh").expect("it is in the table");
    let open = mesh.subcommands.iter().filter(|spec| spec.all_categories().all(|name| name != "admin"));
    let open: Vec<&str> = open.map(Spec::own_name).collect();
    assert_eq!(open, ["status", "nodes", "map", "locate", "explain", "verify", "watch", "incidents", "top", "help"]);
}
