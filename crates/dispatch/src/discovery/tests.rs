//! The choice of the primary, and the form of the replies.

use std::sync::Arc;

use keyval_dictionary::Dictionary;
use keyval_messages::ownership::{MemberState, Role};
use keyval_types::NodeId;

use super::*;
use crate::tests::{candidate, published, run_line, view};
use crate::view::{ConnectionState, Identity};

/// The fields of `valkey-server --sentinel` 9.1, in order.
const COMMON_FIELDS: &str = "name ip port runid flags link-pending-commands link-refcount last-ping-sent \
                             last-ok-ping-reply last-ping-reply down-after-milliseconds";
const PRIMARY_FIELDS: &str = "info-refresh role-reported role-reported-time config-epoch num-slaves \
                              num-other-sentinels quorum failover-timeout parallel-syncs";
const REPLICA_FIELDS: &str = "info-refresh role-reported role-reported-time master-link-down-time master-link-status \
                              master-host master-port slave-priority slave-repl-offset replica-announced";
const SENTINEL_FIELDS: &str = "last-hello-message voted-leader voted-leader-epoch";

/// Three healthy voters, of which node 3 is the commander.
fn mesh(change: impl FnOnce(&mut Dictionary)) -> Arc<Published> {
    let state = published(|published, dictionary| {
        for number in 1..=3 {
            let member = Member::new(number as u16, candidate(number, &format!("[::{number}]")), MemberState::Up);
            dictionary.roster.insert(NodeId(number), member);
        }
        (published.commander, published.commanding) = (Some(NodeId(3)), false);
        published.seats.voters = dictionary.roster.keys().copied().collect();
        change(dictionary);
    });
    state.expect("a mesh")
}

fn member(dictionary: &mut Dictionary, number: u64) -> &mut Member {
    dictionary.roster.get_mut(&NodeId(number)).expect("a member")
}

fn primary_of(state: &Published) -> Option<u64> {
    Roles::of(state, NodeId(3)).map(|roles| roles.primary.node.id.0)
}

fn reply(published: Option<Arc<Published>>, command: &str) -> Reply {
    let settings = [("sentinel.names".into(), "a,b".into())].into();
    let me = Arc::new(Identity { settings, ..(*view().me).clone() });
    run_line(&mut ConnectionState::new(1, false), &View { me, published, ..view() }, command)
}

#[test]
fn only_a_healthy_drone_is_named() {
    assert_eq!(primary_of(&mesh(|_| {})), Some(1));
    let flaws: [fn(&mut Member); 6] = [
        |member| member.node.role = Role::Witness,
        |member| member.standing = MemberState::Suspect,
        |member| member.standing = MemberState::Joining,
        |member| member.standing = MemberState::Draining,
        |member| member.drains = true,
        |member| member.dead = Some(member.node.incarnation),
    ];
    for flaw in flaws {
        let state = mesh(|dictionary| flaw(member(dictionary, 1)));
        let roles = Roles::of(&state, NodeId(3)).expect("a majority");
        assert_eq!((roles.primary.node.id, roles.replicas.len()), (NodeId(2), 1));
    }
}

#[test]
fn a_recorded_primary_stays_when_an_earlier_one_returns() {
    let mut state = (*mesh(|dictionary| member(dictionary, 1).standing = MemberState::Suspect)).clone();
    let mut propose = |commanding, was_asked| {
        state.commanding = commanding;
        let change = pending_record(&state, &state.dictionary.roster[&NodeId(2)], was_asked)?;
        let config = state.dictionary.config.with(&[change]);
        Arc::make_mut(&mut state.dictionary).config = config.clone();
        Some(config)
    };
    assert_eq!(propose(true, false), None, "a mesh without Sentinel clients records nothing");
    assert!(propose(false, true).is_some());
    assert_eq!(propose(false, true), None, "only the commander names the primary");
    let config = propose(true, false).expect("a record");
    assert_eq!(propose(true, true), None);
    assert_eq!(primary_of(&mesh(|dictionary| dictionary.config = config)), Some(2));
}

#[test]
fn a_nodes_own_suspicions_do_not_change_the_primary() {
    let answer = |missing: &[u64]| {
        let observed =
            mesh(|dictionary| missing.iter().for_each(|it| member(dictionary, *it).standing = MemberState::Suspect));
        primary_of(&basis(mesh(|_| {}), observed, NodeId(3)))
    };
    assert_eq!((answer(&[1]), answer(&[1, 2])), (Some(1), None));
}

#[test]
fn a_node_without_a_majority_or_a_mesh_knows_no_service() {
    let cut_off = mesh(|dictionary| (2..=3).for_each(|it| member(dictionary, it).standing = MemberState::Suspect));
    for state in [Some(cut_off), None] {
        assert_eq!(reply(state.clone(), "SENTINEL GET-MASTER-ADDR-BY-NAME a"), Reply::NullArray);
        assert_eq!(reply(state.clone(), "SENTINEL MASTERS"), Reply::Array(Vec::new()));
        assert!(
            matches!(reply(state, "SENTINEL MASTER a"), Reply::Error(why) if why.starts_with("ERR No such master"))
        );
    }
}

#[test]
fn the_replies_have_the_fields_of_a_real_sentinel() {
    let ask = |command| reply(Some(mesh(|_| {})), command);
    assert_eq!(ask("SENTINEL get-primary-addr-by-name x"), Reply::Array(vec![Reply::text("::1"), Reply::text("6234")]));
    assert_eq!(ask("SENTINEL PRIMARIES"), Reply::Array(vec![ask("SENTINEL MASTER a"), ask("SENTINEL PRIMARY b")]));
    for (command, own_fields) in [
        ("SENTINEL MASTERS", PRIMARY_FIELDS),
        ("SENTINEL REPLICAS x", REPLICA_FIELDS),
        ("SENTINEL SLAVES x", REPLICA_FIELDS),
        ("SENTINEL SENTINELS x", SENTINEL_FIELDS),
    ] {
        let Reply::Array(entries) = ask(command) else { panic!("{command} gives no list") };
        let [_, Reply::Map(fields)] = &entries[..] else { panic!("{entries:?}") };
        let expected = COMMON_FIELDS.split(' ').chain(own_fields.split(' ')).map(Reply::text);
        assert!(fields.iter().map(|(name, _)| name.clone()).eq(expected), "{command}: {fields:?}");
    }
    assert_eq!(ask("SENTINEL failover x"), Reply::ok());
    let refusal = ask("SENTINEL flushconfig");
    assert!(matches!(refusal, Reply::Error(why) if why.starts_with("ERR SENTINEL FLUSHCONFIG is not supported")));
}

#[test]
fn only_a_listed_replica_of_a_mesh_with_sentinel_clients_reports_that_role() {
    let unused = mesh(|_| {});
    assert_eq!(replica_role(&unused, NodeId(2)), None);
    let config = unused.dictionary.config.with(&[first_use(&unused).expect("a change")]);
    let used = mesh(|dictionary| {
        dictionary.config = config;
        member(dictionary, 3).node.role = Role::Witness;
    });
    assert_eq!(first_use(&used), None);
    assert_eq!([1, 2, 3].map(|node| replica_role(&used, NodeId(node)).is_some()), [false, true, false]);
}

#[test]
fn go_redis_is_known_by_its_name_or_else_by_its_hello() {
    use keyval_resp::Protocol::{Resp2, Resp3};
    let command = |subcommand: &'static str| crate::resolve(&["cluster".into(), subcommand.into()]).expect("a command");
    let state = |library: &str, protocol| ConnectionState {
        library: library.into(),
        protocol,
        ..ConnectionState::new(1, false)
    };
    let is_probe =
        |library, protocol, subcommand| is_go_redis_probe(&state(library, protocol), command(subcommand), true);
    assert!(is_probe("go-redis(,go1.24)", Resp2, "info") && is_probe("", Resp3, "info"));
    assert!(!is_probe("", Resp2, "info") && !is_probe("ioredis", Resp3, "info"));
    assert!(!is_go_redis_probe(&state("", Resp3), command("info"), false));
    assert!(!is_probe("go-redis(,go1.24)", Resp3, "slots"));
}
