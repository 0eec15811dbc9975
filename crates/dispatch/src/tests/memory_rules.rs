//! Tests what the connection commands report in a mesh with memory rules.

use keyval_dictionary::memory_rules::{MemoryRule, Scope};
use keyval_types::{Database, Eviction};

use super::*;

#[test]
fn info_has_the_policy_of_the_selected_database_and_lists_the_rules() {
    let cache = Database::new(1).unwrap();
    let published = published(|_, dictionary| {
        let rule = MemoryRule { policy: Some(Eviction::Rarest), limit: Some(1 << 20) };
        *dictionary = dictionary.clone().with_memory_rules([(Scope::Database(cache), rule)].into_iter().collect());
    });
    let ruled = View { published, ..view() };
    let info = |view: &View, database: Database| {
        let mut state = ConnectionState { database, ..ConnectionState::new(1, false) };
        let Reply::Verbatim(text) = run_line(&mut state, view, "INFO memory") else { panic!("text") };
        text
    };
    assert!(info(&ruled, cache).contains("maxmemory_policy:allkeys-lfu\r\n"));
    let text = info(&ruled, Database::ZERO);
    assert!(text.contains("maxmemory_policy:noeviction\r\n"), "{text}");
    assert!(text.ends_with("memory_evicts:1\r\nmemory_rule_db1:policy=allkeys-lfu,limit=1048576\r\n"), "{text}");
    assert!(!info(&view(), cache).contains("memory_evicts"));
}
