//! A group is learned and kept only where it pays: with caches, many tenants and backlogs.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{MIB, Mesh, Round, bullmq, invoices, round};

fn user_and_product(number: u64) -> Round {
    round(&[&format!("user:{number} product:{number}")])
}

/// A queue whose keys lie directly under a prefix.
fn queue(prefix: &str, job: u64) -> Round {
    round(&[
        &format!("{prefix}id {prefix}job:{job} {prefix}wait"),
        &format!("{prefix}wait {prefix}active"),
        &format!("{prefix}active {prefix}done {prefix}job:{job}"),
    ])
}

/// A name without digits.
fn name(number: u64) -> String {
    number.to_string().bytes().map(|digit| char::from(digit - b'0' + b'k')).collect()
}

/// One of so many clients, the same for the same round.
fn pick(round: u64, clients: u64) -> u64 {
    ChaCha8Rng::seed_from_u64(round).gen_range(0..clients)
}

fn store_users_and_products(mesh: &mut Mesh) {
    mesh.store("user:1", 10_000, MIB);
    mesh.store("product:1", 10_000, MIB);
}

#[test]
fn a_few_transactions_do_not_gather_a_cache() {
    for reports_uses in [true, false] {
        let mut mesh = Mesh::new();
        mesh.reports_uses = reports_uses;
        store_users_and_products(&mut mesh);
        mesh.read("user:", 10_000, 360);
        mesh.read("product:", 10_000, 360);
        mesh.run(60, 15, user_and_product);
        assert_eq!(mesh.changes, []);
        mesh.assert_ungrouped("do not pay for gathering");
    }
}

#[test]
fn a_small_cache_stays_spread_for_its_traffic_alone() {
    let mut mesh = Mesh::new();
    mesh.store("user:1", 100, 10_000);
    mesh.read("user:", 100, 20_000);
    mesh.run(60, 400, user_and_product);
    assert_eq!(mesh.changes, []);
}

#[test]
fn keys_that_are_mostly_used_in_transactions_are_grouped() {
    let mut mesh = Mesh::new();
    store_users_and_products(&mut mesh);
    mesh.read("user:", 10_000, 720);
    mesh.run(20, 300, user_and_product);
    assert_eq!(mesh.groups(), ["product:* user:*"]);
}

#[test]
fn a_busy_queue_leaves_a_cache_under_its_prefix_spread_whichever_comes_first() {
    for prefix in ["myapp:", "myapp:prod:eu:", "myapp/"] {
        for is_cache_first in [true, false] {
            let mut mesh = Mesh::new();
            let cache = format!("{prefix}cache:1");
            if is_cache_first {
                mesh.store(&cache, 20_000, 2 * MIB);
            }
            mesh.run(15, 200, |job| queue(prefix, job));
            mesh.assert_serves(200, |job| queue(prefix, job));
            assert_eq!(mesh.groups().len(), 1);
            assert_eq!(mesh.range_of(cache.as_bytes()), None, "{:?}", mesh.groups());
        }
    }
}

#[test]
fn a_busy_queue_does_not_pay_for_a_cache_that_a_few_of_its_jobs_use() {
    let mut mesh = Mesh::new();
    mesh.store("myapp:cache:1", 20_000, 2 * MIB);
    mesh.read("myapp:cache:", 20_000, 2_000);
    mesh.run(40, 200, |job| {
        let cached = job.is_multiple_of(20).then(|| round(&[&format!("myapp:done myapp:cache:{job}")]));
        [queue("myapp:", job), cached.unwrap_or_default()].concat()
    });
    assert_eq!(mesh.groups(), ["myapp:active myapp:done myapp:id myapp:job:* myapp:wait"]);
}

#[test]
fn jobs_with_names_get_the_longest_prefix_that_covers_them() {
    let mut mesh = Mesh::new();
    mesh.store("myapp:cache:1", 20_000, 2 * MIB);
    mesh.run(20, 200, |job| round(&[&format!("myapp:wait myapp:job:{}", name(job))]));
    assert_eq!(mesh.groups(), ["myapp:job:* myapp:wait"]);
}

#[test]
fn a_group_whose_keys_turn_into_a_cache_is_dissolved_and_its_queue_returns() {
    let mut mesh = Mesh::new();
    let program = |job: u64| round(&["wait active", &format!("active user:{job}")]);
    mesh.run(20, 10, program);
    assert_eq!(mesh.groups(), ["active user:* wait"]);
    mesh.read("user:", 1000, 5_000);
    mesh.run(200, 10, program);
    assert_eq!(mesh.groups(), ["active wait"]);
    assert_eq!(mesh.removals(), ["It gathers 5000 plain commands a second on one core, and its savings pay for 1000."]);
}

#[test]
fn an_idle_queue_keeps_its_group_under_a_dashboard() {
    let mut mesh = Mesh::new();
    mesh.run(20, 1, invoices);
    mesh.read("bull:invoices:", 1000, 100);
    mesh.idle(900);
    assert_eq!(mesh.changes.len(), 1);
}

#[test]
fn the_queues_of_many_tenants_share_one_group() {
    type Program = fn(u64) -> Round;
    let programs: [(&str, Program); 5] = [
        ("bull:*", |job| bullmq(&format!("tenant{}", pick(job, 200)), &job.to_string())),
        ("bull:*", |job| bullmq(&pick(job, 200).to_string(), &job.to_string())),
        ("bull:tenant-*", |job| bullmq(&format!("tenant-{}", pick(job, 200)), &job.to_string())),
        ("app:queues:*", |job| queue(&format!("app:queues:{}:", name(pick(job, 5_000))), job)),
        ("tenant:*", |job| queue(&format!("tenant:{}:", job % 200), job)),
    ];
    for (pattern, program) in programs {
        for rate in [10, 400] {
            let mut mesh = Mesh::new();
            mesh.store("app:cache:1", 20_000, 2 * MIB);
            mesh.run(20, rate, program);
            assert_eq!(mesh.groups(), [pattern], "at {rate} a second");
            mesh.assert_serves(rate, program);
        }
    }
}

#[test]
fn a_few_busy_tenants_keep_a_core_each() {
    let mut mesh = Mesh::new();
    mesh.run(60, 200, |job| bullmq(&name(job % 6), &job.to_string()));
    assert_eq!(mesh.groups().len(), 6);
    assert_eq!(mesh.changes.len(), 6);
}

#[test]
fn tenants_that_arrive_one_by_one_end_in_one_group() {
    let mut mesh = Mesh::new();
    for tenants in 1..=40 {
        mesh.run(5, 2 * tenants, |job| bullmq(&name(job % tenants), &job.to_string()));
    }
    assert_eq!(mesh.groups(), ["bull:*"]);
    assert!(mesh.removals().len() <= 20, "{:?}", mesh.removals());
}

#[test]
fn a_rate_limiter_takes_one_group_and_a_queue_gets_another() {
    for (users, delimiter) in [(30, ':'), (100_000, ':'), (1000, '_')] {
        let limiter = |request: u64| {
            let user = format!("limit{delimiter}{}{delimiter}", name(pick(request, users)));
            round(&[&format!("{user}count {user}time")])
        };
        let mut mesh = Mesh::new();
        mesh.run(30, 300, limiter);
        mesh.run(20, 300, |number| if number.is_multiple_of(30) { invoices(number) } else { limiter(number) });
        assert_eq!(mesh.groups(), ["bull:invoices:*".to_owned(), format!("limit{delimiter}*")], "{users} users");
    }
}

/// A full table, from users whose keys have no common prefix.
fn mesh_with_four_users() -> Mesh {
    let mut mesh = Mesh::new();
    mesh.policy.max_learned = 4;
    mesh.run(30, 20, |request| user_limit(request % 4));
    assert_eq!(mesh.groups().len(), 4);
    mesh
}

fn user_limit(user: u64) -> Round {
    round(&[&format!("{0}:count {0}:time", name(user))])
}

#[test]
fn a_busy_queue_displaces_the_group_that_saves_least() {
    let mut mesh = mesh_with_four_users();
    mesh.run(60, 15, |request| user_limit(request % 3));
    mesh.run(20, 15, |number| [user_limit(number % 3), invoices(number)].concat());
    assert_eq!(mesh.groups(), ["bull:invoices:*", "k:count k:time", "l:count l:time", "m:count m:time"]);
    assert_eq!(mesh.removals().len(), 1);
}

#[test]
fn the_empty_groups_of_a_busier_rate_limiter_make_room_for_a_queue() {
    for (prefix, users) in [("limit:", 8), ("", 8), ("limit:", 30), ("", 12)] {
        let limiter = |request: u64| {
            let user = format!("{prefix}{}", name(request % users));
            round(&[&format!("{user}:count {user}:time")])
        };
        // The queue runs about 100 scripts a second, and each user 99.
        let rate = 99 * users;
        let both = |number: u64| {
            let job = number.is_multiple_of(3 * users).then(|| invoices(number));
            [limiter(number), job.unwrap_or_default()].concat()
        };
        let mut mesh = Mesh::new();
        mesh.policy.max_learned = 8;
        mesh.run(60, rate, limiter);
        mesh.run(60, rate, both);
        assert!(mesh.range_of(b"bull:invoices:wait").is_some(), "{users} of {prefix:?}: {:?}", mesh.groups());
        mesh.assert_serves(rate, both);
        let changes = mesh.changes.len();
        mesh.run(60, rate, both);
        assert_eq!(mesh.changes.len(), changes, "the table is stable");
    }
}

#[test]
fn work_of_the_same_rate_displaces_nothing() {
    let mut mesh = mesh_with_four_users();
    mesh.run(300, 40, |request| user_limit(request % 8));
    assert_eq!(mesh.changes.len(), 4);
    mesh.assert_ungrouped("do not pay for a place");
}

/// A group that is dissolved at 16 MiB, and whose lists are named `queue:0`, `queue:1` and so on.
fn mesh_with_lists(lists: u64) -> Mesh {
    let mut mesh = Mesh::new();
    mesh.memory_limit = 128 * MIB;
    mesh.other_bytes = 88 * MIB;
    mesh.store("job:1", 500, MIB);
    mesh.run(20, 10, |job| round(&[&format!("queue:{} job:{job}", job % lists)]));
    assert_eq!(mesh.groups(), ["job:* queue:*"]);
    mesh
}

#[test]
fn a_backlog_keeps_its_group_while_it_grows_waits_and_is_consumed() {
    for lists in [1, 3] {
        let mut mesh = mesh_with_lists(lists);
        let set_backlog = |mesh: &mut Mesh, mebibytes: u64| {
            (0..lists).for_each(|list| mesh.store(&format!("queue:{list}"), 1, mebibytes * MIB / lists));
            mesh.idle(10);
        };
        mesh.read("queue:", lists, 10_000);
        (1..=10).for_each(|step| set_backlog(&mut mesh, 4 * step));
        mesh.reads.clear();
        mesh.idle(60);
        assert_eq!(mesh.learner.backlogs(), [mesh.table.groups()[0].range]);
        (0..10).rev().for_each(|step| set_backlog(&mut mesh, 4 * step));
        assert_eq!(mesh.removals(), [""; 0], "{lists} lists");
    }
}

#[test]
fn a_backlog_with_a_fixed_name_keeps_its_group_without_sampled_keys_and_under_a_new_commander() {
    let mut mesh = Mesh::new();
    mesh.reports_uses = false;
    mesh.policy.max_bytes = 16 * MIB;
    mesh.run(20, 10, |job| queue("mail:", job));
    mesh.store("mail:wait", 1, 24 * MIB);
    mesh.idle(10);
    mesh.learner.step_down();
    mesh.idle(10);
    assert_eq!(mesh.changes.len(), 1);
}

#[test]
fn a_backlog_does_not_keep_other_work_from_its_group() {
    let mut mesh = mesh_with_lists(1);
    mesh.read("queue:", 1, 100);
    mesh.store("queue:0", 1, 80 * MIB);
    mesh.run(20, 10, invoices);
    assert_eq!(mesh.groups(), ["bull:invoices:*", "job:* queue:*"]);
}

#[test]
fn lists_that_threaten_to_fill_a_node_together_are_spread() {
    let mut mesh = mesh_with_lists(3);
    mesh.read("queue:", 3, 100);
    (0..3).for_each(|list| mesh.store(&format!("queue:{list}"), 1, 20 * MIB));
    mesh.idle(3);
    assert_eq!(mesh.removals(), ["It has grown to 61.0 MiB, and a learned group may hold 16.0 MiB."]);
}

#[test]
fn many_small_keys_beside_a_backlog_are_spread() {
    let mut mesh = mesh_with_lists(1);
    mesh.read("queue:", 1, 100);
    mesh.store("queue:0", 1, 20 * MIB);
    mesh.idle(5);
    mesh.store("job:1", 100_000, 30 * MIB);
    mesh.idle(5);
    assert_eq!(mesh.removals(), ["It has grown to 50.0 MiB, and a learned group may hold 16.0 MiB."]);
}
