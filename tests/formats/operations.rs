//! The reports and overrides in the Raft log and its snapshots, and the messages of continuous backups and traces.

use keyval_dictionary::Dictionary;
use keyval_messages::node::figures::{CommandFigures, GetFigures, NodeFigures};
use keyval_messages::node::report::{
    Deliveries, Disturbance, FlushCommand, FlushDeletion, FlushReport, Follower, FollowerProgress, KeptFlushes,
    Offender, PlannedStop, Receipt, Report, Symptom, Worst,
};
use keyval_messages::node::traces::{GetSlowest, Phase, TraceCommand, TraceRequest};
use keyval_messages::node::usage::{
    GetPrefixes, KeyTotals, Load, NodePrefixes, Prefix, PrefixSample, Traffic, UsageRequest,
};
use keyval_messages::node::{LogEntry, MeshOrder, Proposal, ServiceRequest, ServiceResponse};
use keyval_messages::ownership::Command;
use keyval_messages::shard_log::{Cursor, Cut, KeysAtCut, KeysRequest, LogRequest, LogWrites, ShardPosition};
use keyval_messages::status::Problem;
use keyval_types::{Epoch, FeatureLevel, Incarnation, NodeId, RangeId, Sequence, ShardId, Stamp};

use super::golden::{Golden, case, wrap};
use super::samples::{A, MESH, candidate, settings};
use keyval_dictionary::log_entry;

const POSITION: Stamp = Stamp { epoch: Epoch(2), sequence: Sequence(300) };

#[test]
fn reports_logs_and_traces_keep_their_bytes() {
    let offenders = || vec![Offender { name: "eval".into(), count: 2, total_us: 3 }];
    let disturbance = |symptom| Disturbance {
        node: NodeId(1),
        number: 2,
        symptom,
        began_ms: 3,
        last_ms: 4,
        is_over: true,
        count: 5,
        detail: "OOM".into(),
        worst: Worst { commands: offenders(), keys: Vec::new(), clients: offenders() },
        problem: None,
        undoable_until_ms: None,
    };
    let progress =
        |follower| Report::Progress(follower, Some(FollowerProgress { as_of_ms: 1, reported_ms: 2, failure: None }));
    let mut reports = wrap(variants!(Symptom: Memory, Pause, Errors, Latency, Problem, Flush), |symptom| {
        let problem = Problem { code: "code".into(), grave: true, what: "what".into(), doing: "doing".into() };
        Report::Disturbance(Disturbance {
            problem: (symptom == Symptom::Problem).then_some(problem),
            undoable_until_ms: (symptom == Symptom::Flush).then_some(6),
            ..disturbance(symptom)
        })
    });
    let of_level_11 = reports.split_off(4);
    Golden::open("problem-incidents.txt").cbor(wrap(of_level_11, |report| Proposal::Report(Box::new(report)))).finish();
    reports.extend(wrap(variants!(Follower: BackupLog, Mirror("east".into())), progress));

    let mut dictionary = Dictionary::bootstrap_at(FeatureLevel::OPERATIONS, MESH, settings(), candidate(A));
    for (key, value) in [("backup.keep", "3"), ("read_only", "true")] {
        dictionary.apply(&Command::Configure { key: key.into(), value: value.into() });
    }
    for (_, report) in &reports {
        let proposal = Some(Proposal::Report(Box::new(report.clone())));
        let entry = LogEntry { wall_ms: Some(1), observations: Vec::new(), proposal };
        log_entry::replay(&log_entry::encode(entry), &mut dictionary).unwrap();
    }
    assert!(dictionary.operations().is_read_only() && dictionary.operations().has_backup_log());

    let range = RangeId(7);
    let cursor = Cursor { range, after: Some(POSITION), scanned: POSITION, until: None, skips_keys: true };
    let writes = LogWrites {
        writes: vec![(range, "writes".into(), POSITION)],
        served: vec![(POSITION, vec![range])],
        overrun: vec![range],
        has_more: true,
        range_count: 8,
    };
    let traces = variants!(TraceRequest:
        Command(TraceCommand { id: 1, shards: vec![ShardId::starting_at(range)], ago_us: 2, duration_us: 3, is_cheap: true, is_for_replica: false }),
        Slowest(GetSlowest { count: 4 }),
    );
    let phases = variants!(Phase: Forwarding, Replication, Archive, Queue, Locks, Execution);
    let stop = PlannedStop { incarnation: Incarnation(2), return_within_ms: 3 };
    Golden::open("operations.txt")
        .cbor(case("MeshOrder::Report", MeshOrder::Report(Box::new(progress(Follower::BackupLog)))))
        .cbor(wrap(reports, |report| Proposal::Report(Box::new(report))))
        .cbor(case("Proposal::Report/Shutdown", Proposal::Report(Box::new(Report::Shutdown(NodeId(1))))))
        .cbor(case("Proposal::Report/Stop", Proposal::Report(Box::new(Report::Stop(NodeId(1), stop)))))
        .cbor(case("ServiceRequest::Origins", ServiceRequest::Origins))
        .cbor(case("ServiceResponse::Origins", ServiceResponse::Origins(vec![(NodeId(1), "10.0.0.1".into())])))
        .cbor(case("Dictionary/operations", dictionary))
        .cbor(variants!(LogRequest: Read(vec![cursor]), Mark { holds: true }, Drain))
        .cbor(case("KeysRequest", KeysRequest { applied: POSITION, request: "r".into() }))
        .cbor(case(
            "KeysAtCut",
            KeysAtCut { stamps: vec![POSITION], responses: vec![(range, "r".into())], duration_us: 3 },
        ))
        .cbor(case("LogWrites", writes))
        .cbor(case(
            "ShardPosition",
            ShardPosition { applied: POSITION, stamps: vec![(range, POSITION)], range_count: 8 },
        ))
        .cbor(case("Cut", Cut { wall_ms: 1, stamps: vec![(range, POSITION)], range_count: 8 }))
        .cbor(wrap(traces, ServiceRequest::Trace))
        .cbor(wrap(phases, |phase| ServiceResponse::Phases(vec![(phase, 9)])))
        .finish();
}

#[test]
fn reports_of_flushes_and_deliveries_keep_their_bytes() {
    let flushes = Report::Flushes(FlushReport {
        node: NodeId(1),
        number: 2,
        commands: vec![FlushCommand {
            database: Some(3),
            client: Some("cron".into()),
            first_ms: 4,
            last_ms: 5,
            count: 6,
        }],
        deletions: vec![FlushDeletion { database: 3, wall_ms: 7, keys: 8 }],
        kept: KeptFlushes { reported_ms: 9, times_ms: vec![10], keep_ms: 11 },
    });
    let deliveries = Report::Deliveries(Some(Deliveries {
        process: (NodeId(1), Incarnation(2)),
        receipts: [(3, Receipt { is_end: true, wall_ms: 4, harm: 5 })].into(),
        failure: Some("why".into()),
        retry_after_ms: Some(6),
    }));
    let proposals = [flushes, deliveries].map(|report| Proposal::Report(Box::new(report)));
    let dictionary_at = |level| {
        let mut dictionary = Dictionary::bootstrap_at(level, MESH, settings(), candidate(A));
        for proposal in &proposals {
            let entry = LogEntry { wall_ms: Some(1), observations: Vec::new(), proposal: Some(proposal.clone()) };
            log_entry::replay(&log_entry::encode(entry), &mut dictionary).unwrap();
        }
        dictionary
    };
    assert_eq!(*dictionary_at(FeatureLevel::PROBLEM_INCIDENTS).operations(), Default::default());
    let dictionary = dictionary_at(FeatureLevel::ALERTS);
    let [flushes, deliveries] = proposals;
    Golden::open("alerts.txt")
        .cbor(case("Proposal::Report/Flushes", flushes))
        .cbor(case("Proposal::Report/Deliveries", deliveries))
        .cbor(case("Dictionary/alerts", dictionary))
        .finish();
}

#[test]
fn reports_of_ports_and_the_figures_of_info_keep_their_bytes() {
    let reports = [Report::ReplicaPort(NodeId(1), "a:9234".into()), Report::Closing(NodeId(1), Incarnation(2))];
    let [port, closing] = reports.map(|report| Proposal::Report(Box::new(report)));
    let command = CommandFigures { calls: 1, total_ns: 2, rejected: 3, failed: 4, latencies: vec![(5, 6)] };
    let figures = NodeFigures {
        numbers: [("hits".into(), 7)].into(),
        errors: [("OOM".into(), 8)].into(),
        denials: [("auth".into(), 9)].into(),
        commands: [("get".into(), command)].into(),
    };
    Golden::open("endpoints.txt")
        .cbor(case("Proposal::Report/ReplicaPort", port))
        .cbor(case("Proposal::Report/Closing", closing))
        .cbor(case(
            "ServiceRequest::Figures",
            ServiceRequest::Figures(GetFigures { with_commands: true, resets: false }),
        ))
        .cbor(case("ServiceResponse::Figures", ServiceResponse::Figures(figures)))
        .finish();
}

#[test]
fn the_reports_of_prefixes_and_traffic_keep_their_bytes() {
    let totals = KeyTotals { keys: 1, bytes: 2, persistent_keys: 3, persistent_bytes: 4 };
    let prefixes = vec![Prefix { database: 5, pattern: "a:*".into(), totals }];
    let earlier = Some(PrefixSample { at_ms: 6, prefixes: prefixes.clone() });
    let prefixes = NodePrefixes { prefixes, ranges: 7, scanning: true, earlier };
    let clients = vec![Load { name: "crawler".into(), commands: 1, total_us: None }];
    let commands = vec![Load { name: "get".into(), commands: 2, total_us: Some(3) }];
    let traffic = Traffic { duration_ms: 4, total: 5, clients, commands, missing: Vec::new() };
    let scan = UsageRequest::Prefixes(GetPrefixes { rescan: true });
    Golden::open("usage.txt")
        .cbor(case("ServiceRequest::Usage/Prefixes", ServiceRequest::Usage(scan)))
        .cbor(case("ServiceRequest::Usage/Traffic", ServiceRequest::Usage(UsageRequest::Traffic)))
        .cbor(case("ServiceResponse::Prefixes", ServiceResponse::Prefixes(prefixes)))
        .cbor(case("ServiceResponse::Traffic", ServiceResponse::Traffic(traffic)))
        .finish();
}
