//! Every item path that release 0.1.0 exported still resolves, if only as a deprecated alias. The test is that this file compiles.
//!
//! Never remove a name from this list.

#![allow(deprecated, unused_imports)]

/// Imports each module and the listed items from it.
macro_rules! released {
    ($($($module:ident)::+ { $($item:ident)* })*) => {
        $(const _: () = { use keyval $(::$module)+ as module; use module::{$($item),*}; };)*
    };
}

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
