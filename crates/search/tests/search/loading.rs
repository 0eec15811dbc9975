//! A query keeps keys and sort values, and reads only the documents that its reply shows.

use std::cell::Cell;
use std::sync::Arc;

use keyval_search::{
    Budget, Document, Error, Loading, PlainHash, Protocol, Query, QueryKind, QueryRun, Source, TermStatistics,
};

use crate::mesh::{Mesh, arguments, hash, merge, show};

const BODY_BYTES: usize = 10_000;

fn article(number: usize, tag: &str) -> PlainHash {
    hash(&format!("n {number} g {tag} t word{} body {number:-<BODY_BYTES$}", number % 7))
}

fn articles() -> Mesh {
    let mut mesh = Mesh::new("i SCHEMA n NUMERIC SORTABLE g TAG t TEXT", 2, 5);
    (0..300).for_each(|number| mesh.put(&format!("{number:03}"), article(number, "a")));
    mesh
}

fn parse(mesh: &Mesh, kind: QueryKind, text: &str) -> Arc<Query> {
    Query::parse(&mesh.definition, kind, &arguments(text)).unwrap()
}

/// Counts the documents that are read, and refuses those of one partition.
struct Guarded<'a> {
    mesh: &'a Mesh,
    unreadable: Option<u32>,
    reads: Cell<usize>,
}

impl Source for Guarded<'_> {
    fn document(&self, partition: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        assert!(self.is_readable(partition));
        self.reads.set(self.reads.get() + 1);
        self.mesh.documents.document(partition, key)
    }

    fn is_readable(&self, partition: u32) -> bool {
        self.unreadable != Some(partition)
    }
}

#[test]
fn a_late_page_equals_one_that_was_loaded_at_once() {
    let mut mesh = articles();
    let queries = [
        (QueryKind::Search, "* SORTBY n DESC LIMIT 280 10"),
        (QueryKind::Search, "word1|word2|word3|word4 WITHSCORES RETURN 2 body n LIMIT 20 100"),
        (QueryKind::Aggregate, "* LOAD 2 body t SORTBY 1 @n MAX 200 APPLY upper(@t) AS u FILTER @n%2 LIMIT 50 40"),
        (QueryKind::Aggregate, "* LOAD * LIMIT 150 3"),
    ];
    for (kind, text) in queries {
        let query = parse(&mesh, kind, text);
        assert!(!mesh.find(&query, &mesh.statistics(&query)).unwrap().missing_keys().is_empty(), "{text}");
        let late = mesh.answer(kind, &arguments(text));
        mesh.indexed_partitions = 0;
        assert!(late == mesh.answer(kind, &arguments(text)), "{text}");
        mesh.indexed_partitions = mesh.partitions;
    }
}

#[test]
fn a_deep_page_reads_no_document_that_it_skips() {
    let mesh = articles();
    let query = parse(&mesh, QueryKind::Search, "* SORTBY n LIMIT 298 2");
    let source = Guarded { mesh: &mesh, unreadable: None, reads: Cell::new(0) };
    let mut run = QueryRun::with_loading(query.clone(), (0..5).collect(), &TermStatistics::default(), Loading::Late);
    while !run.step(&mesh.workers[0], &source, 0, &mut Budget::slice()).unwrap() {}
    assert_eq!(source.reads.get(), 0);
    assert!(run.memory() < 300 * BODY_BYTES / 10);
    assert_eq!(merge(&query, [run], 1000).unwrap().missing_keys(), ["298", "299"]);
}

#[test]
fn a_page_is_refused_if_a_document_has_left_its_place_and_shows_any_other_change() {
    let cases = [
        (Some(article(298, "a,new")), true),
        (Some(article(5, "a")), false),
        (Some(article(298, "b")), false),
        (None, false),
    ];
    for (document, keeps_place) in cases {
        let mut mesh = articles();
        let query = parse(&mesh, QueryKind::Search, "@g:{a} SORTBY n RETURN 1 g LIMIT 298 2");
        let rows = mesh.find(&query, &TermStatistics::default()).unwrap();
        match document {
            Some(document) => mesh.put("298", document),
            None => mesh.delete("298"),
        }
        let reply =
            mesh.complete(&query, &TermStatistics::default(), rows).map(|it| show(&it.into_reply(Protocol::Resp2)));
        assert_eq!(
            reply,
            if keeps_place { Ok("[300 298 [g a,new] 299 [g a]]".into()) } else { Err(Error::RowChanged) }
        );
    }
}

#[test]
fn a_cursor_keeps_keys_and_skips_documents_that_no_longer_match() {
    let mut mesh = articles();
    let query = parse(&mesh, QueryKind::Aggregate, "@g:{a} LOAD 2 g body WITHCURSOR");
    let mut rows = mesh.find(&query, &TermStatistics::default()).unwrap();
    drop(rows.take_page(Some(296)));
    assert!(rows.memory() < 400, "{} bytes", rows.memory());
    mesh.delete("296");
    mesh.put("297", hash("g b body other"));
    mesh.put("298", hash("g a body new"));
    let page = rows.take_page(Some(3));
    rows.put_back(page);
    let page = mesh.complete(&query, &TermStatistics::default(), rows.take_page(Some(3))).unwrap();
    assert_eq!(show(&page.into_page_reply(7, Protocol::Resp2)), "[[300 [g a body new]] 7]");
    assert_eq!(rows.missing_keys(), ["299"]);
}

#[test]
fn a_run_waits_only_for_an_unreadable_partition_that_it_must_read() {
    let mesh = articles();
    let blocked = Guarded { mesh: &mesh, unreadable: Some(3), reads: Cell::new(0) };
    let cases = [("* NOCONTENT", false), ("* SORTBY n", false), ("* SORTBY g NOCONTENT", true)];
    for (text, must_wait) in cases {
        let query = parse(&mesh, QueryKind::Search, text);
        let statistics = TermStatistics::default();
        let mut run = QueryRun::with_loading(query.clone(), (0..5).collect(), &statistics, Loading::Late);
        let is_done = run.step(&mesh.workers[0], &blocked, 0, &mut Budget::new(u64::MAX)).unwrap();
        assert_eq!((is_done, run.awaited().collect()), (!must_wait, Vec::from_iter(must_wait.then_some(3))), "{text}");
        assert!(is_done || run.step(&mesh.workers[0], &mesh.documents, 0, &mut Budget::new(u64::MAX)).unwrap());
        let rows = mesh.complete(&query, &statistics, merge(&query, [run], 1000).unwrap()).unwrap();
        assert!(show(&rows.into_reply(Protocol::Resp2)) == mesh.search(text), "{text}");
    }
}
