//! Every item path that a release exported still resolves, if only as a deprecated alias. The test is that this file compiles.
//!
//! Never remove a name from these lists.

#![allow(deprecated, unused_imports)]

/// Imports each module and the listed items from it.
macro_rules! released {
    ($($($module:ident)::+ { $($item:ident)* })*) => {
        $(const _: () = { use keyval $(::$module)+ as module; use module::{$($item),*}; };)*
    };
}

// 0.1.0
released! {
    actors { run }
    archive { Archive ArchiveError Embedded Memory Postgres Volume }
    cli { run }
    cli::chaos {}
    cli::chaos::account { Account Counts Gap Key }
    cli::chaos::hand { Deed What }
    cli::chaos::harm { Fault Harm }
    cli::chaos::proxy { Proxy Weather }
    cli::chaos::route { Manners Route cluster_doors }
    cli::chaos::siege { COUNTING Load Siege }
    cli::chaos::verdict { Finding Rule Verdict }
    cli::client { Client ClientError command }
    cli::sim { Arguments MeshArgs ReplayArgs StoryArgs What run }
    commands {
        Ask Brief Executed Fact Flags Join KeyPlaces Merge Plan Reach Route Scope Spec TABLE Work admit brief brief_at
        brief_of execute keys lookup plan resolve
    }
    commands::cluster { head_address host_and_port node_hex }
    commands::connection { Need Ran need run }
    commands::errors {
        behind_refused busy cross_slot given_up invalid_expire is_for_waiting joining max_clients moved no_auth
        no_transactions not_an_integer of_a_transaction out_of_memory partly protected syntax too_many_keys too_much
        try_again uncertain unknown_command unknown_subcommand wrong_number wrong_pass
    }
    commands::mesh {
        Answer View WATCH_PATIENCE answer checked explain locate map nodes ordered status verified watched
    }
    commands::view { ClientInfo ConnectionState Door Facts Identity KEYVAL_VERSION REDIS_VERSION View headed }
    io {}
    io::allocator { keep_giving_back take_small_pages }
    io::clock { now wall_ms }
    io::doubt { doubting is_unfinished }
    io::files { PRIVATE USUAL replace }
    io::journal { FILE Identity Journal JournalError Kept forget look }
    io::sockets { allow_many delay_acks listen tune_client tune_peer }
    io::streams { Listener Listening Parcel Reader Stream Writer }
    keyspace { Amount Approach Entry Hint Keyspace PLACE_BITS Portion Remains Sample Scanned }
    machines { Machine }
    machines::chain { Archiving FULL Gone Inspect Limits Progress Told Transfers Written place_in }
    machines::chronicle { Chronicle KEPT Recorded }
    machines::dictionary { Dictionary Gone LEAP Tally is_leap may_assign part_words }
    machines::door { Config Door Effect Input }
    machines::election { Config Effect Election Input Proposed Published founding }
    machines::heartbeat { Adoption Effect Heartbeat Input Lease Leases }
    machines::joining { Effect Input Joining }
    machines::ownership { Effect Input Ownership }
    machines::placement { Drone PlacementInput Present plan }
    machines::store {
        Archiving Config Effect FULL GROUP Gone Group Input Inspect Limits Lookup Outcomes Progress Store Told Transfers
        Way Written
    }
    messages {}
    messages::archive { Archived Record }
    messages::chain { COPIED ChainFrame ChainMessage Change ChangeRef Contents Counted DataRef Recipe Value Write }
    messages::changes { Changes LARGE Reader Text most_bytes put_change put_number read_all whole_within }
    messages::client { NotApplied Outcome RelayMessage Reply Request WordList Words }
    messages::election { ElectionMessage Entry HardState MessageKind Payload Recovered Save Seats SeatsChange Snapshot }
    messages::events { Event EventKind }
    messages::follow { Followed Headed Place question }
    messages::heartbeat { AskId Beacon Full Grant HeartbeatMessage Levels Progress Silence }
    messages::joining { JoinAnswer JoinMessage }
    messages::orders { Order }
    messages::ownership {
        Addresses Applied Candidate Cause Chain Command Former Franchise GiveUp Holder HolderState Member MeshSettings
        OnTotalLoss Order OwnershipMessage Part Pause ReplicationMode Role SetChain Standing
    }
    messages::peer { Answer Greeting Lane MAGIC PROTOCOL PeerMessage PeerRefusal Proof }
    messages::pool { Pool }
    messages::status {
        ArchiveChecked ArchiveDamage Commander Compared EventStatus Explanation Head HolderCompared HolderStatus
        Location Map NodeCounts NodeName NodeStatus Nodes OrderDone Problem RangeCompared RangeCounts Run Status
        Verification Watched
    }
    messages::writes { WriteRef Writes changes_of put_write }
    planted { Bug is }
    resp {
        Glance Limits Parser Protocol ProtocolError decode encode encode_array encode_bytes encode_flat encode_length
        encode_piece glance glance_along glance_for
    }
    settings {
        ArchiveMode ArchiveSettings ChaosSettings ClientSettings DoorSettings ElectionSettings Key LogFormat LogSettings
        MemorySettings MeshDoor NodeSettings OnTerm PREFIX PlacementSettings ReplicationSettings Scope Secret Settings
        SettingsError Sources TimeSettings keys
    }
    sim {}
    sim::archive { Archive }
    sim::checker {
        Acknowledged Anew Asked Bounded Call Came Checker Checkers Clash Complete Contradiction Copied Counted Counters
        EqualCopies Fact Kind LawfulAnswers Losses NeverBack Objects OneAnswerer OneCommander Operation Readers
        Registers SameDictionary SameLog Shares StableWords View Violation Window judge_counter judge_register unequal
        uneven
    }
    sim::client { Client Eras Habits Learnt }
    sim::clock { Clock Time }
    sim::disk { Disk Health Identity }
    sim::network { BACK Context Event FRAMES Greeting Host Kind Network News Parcel Side THERE Weather between }
    sim::node { Mail Node Out Room Setup }
    sim::queue { Queue }
    sim::script { ByHand Story run tell }
    sim::script::help { COMMANDS CONDITIONS SHOWS }
    sim::swarm { EVEN_WITHIN HEALED_WITHIN Harm Options Outcome harms most_nodes play }
    sim::trace { Happening Keep Trace What fingerprint first_word }
    sim::world { Asker Deed Place Spec Standing Told Watch World words }
    sites { Luck Site fires with }
    types {
        Epoch Eviction Generation Incarnation Instant MeshId NodeId Now RangeId SLOTS Sequence Slot Stamp Term Timing
        Version
    }
    types::near { all behind first front rewind }
    types::span { deserialize serialize }
    wire {}
    wire::codec { CodecError MAX_DEPTH check decode decode_first encode encode_into }
    wire::frame {
        CONTROL_LIMIT DATA_LIMIT FrameError Frames HANDSHAKE_LIMIT join_message limit message push push_message value
    }
    wire::handshake { Called Caller Known Nonce Peer Refused Side TIME_LIMIT }
}

// Added by 0.2.0.
released! {
    commands { KeyMap Layout plan_in }
    commands::acl {
        AclAction check check_patterns denied denied_at_exec describe_log find_name login_name reaches_mesh runs_alone
    }
    commands::blocking { BlockingCommand Config Effect Input Interruption RECALL_WINDOW WaiterId }
    commands::client_control { Action PauseMode ReplyMode }
    commands::connection { awaits_earlier_commands describe }
    commands::errors { cross_slot_with_advice database_moved exec_aborted_by needs_pinned_database not_in_transaction }
    commands::key_walk { Goal KeyWalk Step }
    commands::keyspace_census { KeyCounts reports_keyspace requests }
    commands::mesh { MAX_REPORT_ENTRIES has_news reported }
    commands::pubsub { Command Subscriptions encode_push encode_redirect_broken }
    commands::pubsub::tracking { Mode Tracking configure }
    commands::scripting { Catalog EvalCache Handler Preparation Step kill_requests }
    commands::sentinel { Roles admit_unauthenticated basis is_discovery pending_record switch_message }
    commands::server { ServerAction runs_alone }
    commands::statistics {
        BUCKETS CommandId CommandLog CommandStats Config Excerpt Histogram LatencyEvent LatencyEvents LogEntry LogKind
        LogLimits Outcome Percentiles ReplyKind error_code max_cheap_arguments monitor_line reply_bytes request_bytes
    }
    commands::topology { Announcer Notice }
    commands::transaction { Continuation Control Routing Step Transaction }
    io::handshake_thread { HandshakeThread }
    io::privacy { create_files_privately protect }
    io::tls { TlsReader TlsStream TlsWriter }
    machines::chain { RECEIPT_LIFETIME ScriptJob key_count_request kill_request }
    machines::chronicle { Unrecorded }
    machines::dictionary { FeatureLevelTooLow decode_snapshot encode_snapshot }
    machines::dictionary::scripts { CACHED LIBRARIES LOADED Quota }
    machines::heartbeat { Clocks describe_skew }
    machines::store { RECEIPT_LIFETIME ScriptJob kill_request }
    messages::activity {
        Activity HotKey KeyName KeyReport LargeKey LatencyBucket NodeReport RangeActivity Reports SlowCommand escape
    }
    messages::chain { RecordKind }
    messages::config { ConfigChange RuntimeConfig }
    messages::cross_range {
        AttemptId Decision Ending Intent LockSet LockToken Overdue ParticipantReply ParticipantRequest REQUEST_NAME
        Report Step StepResult
    }
    messages::events { Observation Observations }
    messages::forwarding { BatchMessage BatchReplies CommandBatch MAX_BATCH_COMMANDS ReplyInfo }
    messages::heartbeat { ARCHIVE_FAILED }
    messages::monitoring { MonitoringMessage ReportRequest }
    messages::peer { Credentials PeerKey }
    messages::pubsub { Announcement Interest PubSubMessage Publication Topic }
    messages::scripts { Function Library RestorePolicy Script ScriptChange ScriptFlags Scripts }
    messages::statistics { Config LogLimits Percentiles }
    messages::status { FeatureLevelStatus PinnedDatabase TlsStatus }
    messages::tasks { Task }
    planted { plant plant_in_thread }
    settings { AclSettings CommandLogSettings DatabaseSettings LatencySettings SentinelSettings TlsMode TlsSettings }
    sim::checker {
        AnnouncedEntry Announcements Archives CollectionCall Collections Indexes KEY_A KEY_B ListAccess ListOutcome
        ListTransaction Pops QueueEvent SameHistory Serializable
    }
    sim::client::lists { LISTS ListTask }
    sim::client::teller { Finished Keys LEDGER Method Task }
    sim::world { JobQueue Sighting Teller }
    types { Database FeatureLevel KeyspaceEvents }
    types::glob { matches matches_within }
    wire::handshake { key_of_password }
}

// Added by 0.3.0. Releases 0.4.0 and 0.5.0 added none.
released! {
    commands { ClientTotals Planner errors info_with_totals }
    commands::client_list { ClientUsage describe info list }
    commands::connection { CommandOutcome }
    commands::mesh {
        MapReplicas SavedGroup SavedRule SettingsReport WATCH_TIMEOUT check_reply drop_warning groups_reply
        has_new_events lists_groups lists_memory memory_reply order_reply reports_reply verify_reply watch_reply
    }
    commands::pubsub::tracking { max_keys }
    commands::sentinel {
        Handshake counts_as_use first_use is_probe lists_replicas narrow_subscription primary_in_use record_of
        replica_role standalone_refusal
    }
    commands::transaction { Remainder }
    commands::view { NodeStats PortKind headed_ranges }
    machines::chain { FULL_LEVEL RemovedKeys ReplicaSnapshot TransferCounters position_in }
    machines::dictionary {
        RemovedNode ReplicaCounts TAKE_OVER_JUMP check_placement_overrides describe_weight_and_zone spans_take_over
    }
    machines::dictionary::scripts { EvictionRisk is_loaded }
    machines::election { founding_save }
    machines::event_log { DEFAULT_CAPACITY EventLog RecordedEvent UnrecordedEvent }
    machines::ownership { CHANGEABLE }
    machines::placement { CurrentReplicas }
    machines::router { Config Effect Input Router }
    machines::store { FULL_LEVEL KeyLocation PREFETCH_GROUP RemovedKeys ReplicaSnapshot TransferCounters }
    messages::archive { ArchivedCopy }
    messages::chain { IntervalDigest MAX_COPIED_BYTES ReplicaDigest ReplicatedCommand }
    messages::changes { ChangeSegment LARGE_CHANGE_BYTES max_encoded_len prefix_within }
    messages::client { CommandArgs CommandArgsVec }
    messages::election { JournalWrite Membership MembershipChange }
    messages::follow { FollowPosition FollowReply HeadPosition follow_command }
    messages::forwarding { MemoryMessage }
    messages::heartbeat { FailureReason FullNodes HeartbeatPayload LeaseRequestId MemoryLevels }
    messages::ownership {
        FormerReplica MemberState NodeDescriptor PlacementOverrides Replica ReplicaState VoterPreference
    }
    messages::peer { HandshakeReply }
    messages::replies { ReplyEntry StoredReply entries mark_for_tail }
    messages::status { ArchiveCheck ComparisonResult RangeComparison ReplicaComparison ReplicaStatus WatchReply }
    sim::checker {
        ArchiveWindow AuthorizedReplies Balanced CallOutcome CounterConflict DurablePromises EqualReplicas
        FreshGeneration Increment Monotonic ObjectCommand OneActiveHead ReplicaView ValidChains find_divergence
        find_imbalance
    }
    sim::client { HistoryEntry KeyRotation Workload }
    sim::network { DialResult FramePayload MAX_FRAMES NetworkConditions Notification TO_CALLEE TO_CALLER }
    sim::node { MachineId MachineInput }
    sim::script { InteractiveScenario Scenario generate }
    sim::swarm { BALANCED_WITHIN_TIMEOUTS Fault all_faults max_initial_nodes run_seed run_seed_under_memory_pressure }
    sim::trace { TraceEntry TraceEvent TraceLevel variant_name }
    sim::world { CommanderInfo HostState NodeSpec RequestOutcome Requester WatchAction WatchHit format_reply }
    types { near }
    types::prefetch { after_end prefix queue_front rewind value }
    wire::acks { is_ack push read }
    wire::codec { decode_first_field }
    wire::handshake { Binding LocalState }
    archive { ArchiveSize }
    keyspace { CURSOR_BITS DiscardedKeyspace KeyChunk KeyPrefetch ScanStep }
    resp { BorrowedCommand borrow_command borrow_fixed_command borrow_named_command }
    settings { MembershipSettings PortSettings }
}

// Added by 0.6.0.
released! {
    io::allocator { Usage anonymous_resident_bytes release_free_pages usage with_compact_allocations }
}

/// The released methods and associated constants that have been renamed since. A closure stands for a generic method.
const _: fn() = || {
    use keyval::{archive, cli, io, keyspace, machines, messages, planted, resp, settings, sim, sites, types, wire};

    let _ = archive::Embedded::PAD;
    let _ = archive::Embedded::is_in;
    let _ = cli::chaos::account::Account::enter;
    let _ = cli::chaos::account::Account::tell;
    let _ = cli::chaos::hand::Deed::told;
    let _ = cli::chaos::harm::Harm::told;
    let _ = cli::chaos::proxy::Proxy::name;
    let _ = cli::chaos::route::Route::door;
    let _ = cli::chaos::siege::Siege::lay;
    let _ = cli::chaos::siege::Siege::lift;
    let _ = cli::chaos::siege::Siege::longest_since;
    let _ = cli::chaos::verdict::Rule::named;
    let _ = |id: keyval::commands::blocking::WaiterId| {
        (
            id.attempt("k".into(), 0, &[]),
            id.join(&[]),
            id.wait(Default::default()),
            id.leave(),
            id.recall(0),
            id.to_string(),
        )
    };
    let _ = io::journal::Journal::open_again;
    let _ = io::streams::Parcel::unpack;
    let _ = io::streams::Stream::pack;
    let _ = keyspace::Amount::is_any;
    let _ = keyspace::Approach::go;
    let _ = keyspace::Entry::is_over;
    let _ = keyspace::Keyspace::sample_ending;
    let _ = keyspace::Keyspace::some_contents;
    let _ = keyspace::Remains::left;
    let _ = machines::dictionary::Dictionary::admissible;
    let _ = machines::dictionary::Dictionary::drains;
    let _ = machines::dictionary::Dictionary::found;
    let _ = machines::dictionary::Dictionary::found_at;
    let _ = machines::dictionary::Dictionary::is_short;
    let _ = machines::dictionary::Dictionary::lacks_copies;
    let _ = machines::dictionary::Dictionary::leap;
    let _ = machines::dictionary::Dictionary::leavers;
    let _ = machines::dictionary::Dictionary::lists;
    let _ = machines::dictionary::Dictionary::needs;
    let _ = machines::dictionary::Dictionary::news;
    let _ = machines::dictionary::Dictionary::pause_words;
    let _ = machines::dictionary::Dictionary::short_of_copies;
    let _ = machines::dictionary::Dictionary::shows;
    let _ = machines::dictionary::Dictionary::tally;
    let _ = machines::dictionary::Dictionary::unserved;
    let _ = machines::dictionary::Dictionary::words;
    let _ = machines::heartbeat::Heartbeat::others_ailing;
    let _ = machines::ownership::Ownership::doing;
    let _ = machines::ownership::Ownership::of_mesh;
    let _ = machines::ownership::Ownership::within;
    let _ = machines::store::Store::answers;
    let _ = machines::store::Store::approach;
    let _ = machines::store::Store::approach_frames;
    let _ = |store| machines::store::Store::expect(store, std::iter::empty());
    let _ = machines::store::Store::gone;
    let _ = machines::store::Store::held;
    let _ = machines::store::Store::is_read;
    let _ = machines::store::Store::patience;
    let _ = machines::store::Store::recall;
    let _ = machines::store::Store::way;
    let _ = machines::store::Store::way_by;
    let _ = |pool| messages::changes::Changes::among(pool, |_| ());
    let _ = messages::changes::Changes::is_anew;
    let _ = messages::changes::Changes::push_written;
    let _ = messages::changes::Changes::texts;
    let _ = messages::changes::Changes::written;
    let _ = messages::changes::Reader::change_here;
    let _ = <messages::changes::Reader>::place;
    let _ = messages::changes::Text::most_bytes;
    let _ = messages::changes::Text::written;
    let _ = messages::client::Reply::weight;
    let _ = messages::election::Recovered::absorb;
    let _ = messages::election::Recovered::last;
    let _ = messages::election::Seats::votes;
    let _ = messages::election::SeatsChange::completes;
    let _ = messages::heartbeat::Levels::most;
    let _ = messages::heartbeat::Progress::end;
    let _ = messages::heartbeat::Progress::moved;
    let _ = messages::heartbeat::Progress::words;
    let _ = messages::heartbeat::Silence::words;
    let _ = messages::ownership::Chain::has_lost;
    let _ = messages::ownership::Chain::holder;
    let _ = messages::ownership::Member::is_over;
    let _ = messages::pool::Pool::make_room;
    let _ = |pool| messages::pool::Pool::text(pool, |_| ());
    let _ = messages::writes::WriteRef::is_apart;
    let _ = messages::writes::WriteRef::most_bytes;
    let _ = messages::writes::Writes::behind;
    let _ = messages::writes::Writes::text_alone;
    let _ = planted::Bug::wrong;
    let _ = resp::Glance::words;
    let _ = resp::Limits::STRANGER;
    let _ = resp::Parser::begin_anew;
    let _ = resp::Parser::held;
    let _ = resp::Parser::wanting;
    let _ = settings::Settings::has_others;
    let _ = settings::Settings::is_out_of_reach;
    let _ = settings::Settings::of_mesh;
    let _ = settings::Settings::overruled;
    let _ = sim::archive::Archive::waiting;
    let _ = sim::archive::Archive::waiting_since;
    let _ = sim::checker::Asked::words;
    let _ = sim::checker::View::copy_of;
    let _ = |client, now, eras, random| sim::client::Client::act(client, now, 0, |_| unreachable!(), eras, random);
    let _ = sim::client::Client::hear;
    let _ = sim::client::Client::tries_again;
    let _ = sim::client::Client::waits_for;
    let _ = sim::disk::Disk::keep_identity;
    let _ = sim::disk::Disk::reached;
    let _ = sim::disk::Disk::waiting;
    let _ = sim::network::Network::end;
    let _ = |network, from, context| sim::network::Network::keep_links(network, from, |_| true, context);
    let _ = sim::network::Network::let_all_go;
    let _ = sim::network::Network::let_go;
    let _ = sim::network::Network::want;
    let _ = sim::node::Node::doing;
    let _ = sim::node::Node::hear;
    let _ = sim::node::Node::on_call;
    let _ = sim::queue::Queue::<()>::pass;
    let _ = sim::script::ByHand::say;
    let _ = sim::script::ByHand::tell;
    let _ = sim::trace::Trace::fold;
    let _ = sim::trace::Trace::heard;
    let _ = sim::trace::Trace::keep;
    let _ = sim::trace::Trace::keeps_all;
    let _ = |trace, at| sim::trace::Trace::line(trace, at, String::new);
    let _ = |trace, at| sim::trace::Trace::tell(trace, at, None, String::new);
    let _ = sim::world::Place::notes;
    let _ = sim::world::World::add_place;
    let _ = sim::world::World::answerers;
    let _ = sim::world::World::ask;
    let _ = sim::world::World::calm_sites;
    let _ = sim::world::World::copies;
    let _ = sim::world::World::hurry_clients;
    let _ = sim::world::World::is_asked_for;
    let _ = sim::world::World::let_go;
    let _ = sim::world::World::look_quietly;
    let _ = sim::world::World::named;
    let _ = sim::world::World::rest_clients;
    let _ = sim::world::World::seats_for;
    let _ = sim::world::World::snap;
    let _ = sim::world::World::tell;
    let _ = |world, host| sim::world::World::tell_of(world, host, String::new);
    let _ = sim::world::World::told;
    let _ = sim::world::World::whole_views;
    let _ = sites::Luck::calm;
    let _ = sites::Luck::of;
    let _ = types::Eviction::spares_lasting;
    let _ = types::Timing::beat;
    let _ = types::Timing::giver;
    let _ = types::Timing::holder;
    let _ = types::Timing::seat_timeout;
    let _ = wire::frame::Frames::wanting;
    let _ = wire::handshake::Called::hear;
    let _ = wire::handshake::Caller::hear;
};
