//! Transactions that remove long runs of elements, while the sweep goes on between their steps.

use super::*;

fn numbers(pattern: &str) -> String {
    (0..3_000).map(|number| pattern.replace('#', &number.to_string())).collect()
}

#[test]
fn tombstones_in_several_ranges_behave_as_on_one_keyspace() {
    let mesh = Mesh::default();
    let mut single = Keyspace::new();
    let fill_list = format!("RPUSH a{}", numbers(" #"));
    let fill_set = format!("ZADD b{}", numbers(" # m#"));
    // So many steps on one key that its draft takes a private copy.
    let pushes = "for~i=1,150~do~redis.call('RPUSH',KEYS[1],redis.call('INCR',KEYS[2]))~end";
    let pushes = format!("EVAL {pushes} 2 a c");
    for lines in [
        // The collections are new, so that their tombstones travel under placeholders.
        &[&fill_list, &fill_set, "LTRIM a 0 1999", "ZREMRANGEBYRANK b 100 1500", "RPUSH a x"][..],
        &["ZADD b 700.5 m900", "RPUSH a y", "LPOP a 1000"],
        &[&fill_list, "LTRIM a 0 99", "DEL c"],
        &[&pushes, "ZCARD b"],
        &["COPY b d", "RENAME a e"],
    ] {
        assert_eq!(mesh.exec(lines), exec_alone(&mut single, lines));
        let reads = ["LRANGE a 0 -1", "ZRANGE b 0 -1", "ZRANGE d 0 -1", "LRANGE e 0 -1"];
        assert_eq!(mesh.exec(&reads), exec_alone(&mut single, &reads));
    }
}
