//! `keyval ctl`: inspects and administers a running mesh.
//!
//! This is a thin client of the `MESH ...` commands on any node's client port, so any Redis client can get the same information.
//! `render` formats the replies. The exit code is 1 if something is wrong.

mod archives;
mod backup_status;
mod config;
mod confirm;
mod groups;
mod health;
mod hotkeys;
mod incidents;
mod memory;
mod nodes;
mod placement;
mod ready;
mod recover;
mod render;
mod reports;
mod rolling;
mod slowlog;
mod top;
mod usage;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use keyval_client::{Client, ClientError, TlsArguments};
use keyval_control::backups::FullStatus;
use keyval_messages::status::{Explanation, Location, OrderDone, Verification, WatchReply};
use keyval_os::output::{complain, say, say_to};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::ready::obstacles as readiness_obstacles;
use super::backup::{self, ExportFormat, Failure, Target};
use confirm::Removal;
use placement::Grouped;

/// The reply timeout: longer than any administrative command takes to reach the commander and be committed.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for `verify`: enough to read a mesh of any size. A node that cannot verify replies with an error much sooner.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The timeout for a change that moves keys. The node first estimates their size, and afterwards waits briefly for a small move.
/// A change of a memory rule takes as long if a node is slow to adopt it.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a test post, which waits for the posts that are under way.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `keyval ctl`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// Client address of any node, a Unix socket's path, or a redis://, rediss:// or unix:// URL. The port defaults to 6234.
    /// Of several addresses, separated by commas, the first that answers is used.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:6234",
        env = "KEYVAL_AT",
        hide_env_values = true,
        global = true
    )]
    at: String,
    /// Print the node's reply as JSON.
    #[arg(long, global = true)]
    json: bool,
    /// The user to log in as, instead of the default user.
    #[arg(long, env = keyval_client::USER_VARIABLE, hide_env_values = true, global = true)]
    user: Option<String>,
    /// The client password, if one is set.
    #[arg(long, env = keyval_client::password_variable(), hide_env_values = true, global = true)]
    password: Option<String>,
    #[command(flatten)]
    tls: TlsArguments,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Config {
    /// Show the settings in effect. Without a key, it shows the mesh-wide ones.
    Get {
        /// A key, or a pattern such as 'replication.*'. For a setting of each node, the value is that of the asked node.
        key: Option<String>,
    },
    /// Change a mesh-wide setting, overriding the nodes' own settings.
    Set {
        /// archive.wait_for_members, databases.pin_zero, failure_timeout, node_expiry, placement.spread,
        /// replication.factor, replication.min_copies, replication.on_total_loss, replication.read_any or replication.repair_after.
        /// Also read_only, memory.max, memory.policy, memory.compress, recovery.keep_flushed, and the keys of backup but its target;
        /// for compress, keep_flushed and backup, the value "default" returns to the nodes' own.
        key: String,
        /// The value as in config/default.toml, without quotes.
        value: String,
        #[command(flatten)]
        wait: groups::Wait,
    },
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the mesh's health, its problems and what is being done about them. Exits with 1 if the mesh is unhealthy.
    Status,
    /// List the nodes and how many ranges, bytes and commands each has.
    Nodes,
    /// Show which nodes hold which slots and key groups. Exits with 1 if any of them is not served.
    Map,
    /// Show a key's slot, range, replicas and key group. Exits with 1 if the key is not served.
    Locate {
        /// The key.
        key: String,
    },
    /// Show the state of a range or node, and the events that led to it.
    Explain {
        /// range:N, slot:N, db:N (a pinned database), group:NAME, key:KEY, "keys:KEY KEY ...", node:NAME, a number (a slot) or a node's name.
        #[arg(value_name = "RANGE|SLOT|NODE")]
        what: String,
    },
    /// Check that all replicas hold the same data, without blocking clients. Exits with 1 if a replica differs or does not reply.
    Verify {
        /// range:N, slot:N, db:N (a pinned database) or group:NAME. Defaults to all ranges.
        #[arg(value_name = "RANGE|SLOT")]
        what: Option<String>,
        /// Check the archives for corruption instead. Every node reads its whole archive.
        #[arg(long, conflicts_with = "what")]
        archive: bool,
    },
    /// Make the commander hand over to another voter.
    StepDown {
        /// The voter to hand over to. Defaults to the most suitable one.
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
    },
    /// Remove a permanently stopped node from the roster immediately. Asks first if the node is running or ranges may need
    /// its data.
    Drop {
        /// The node's name or id.
        node: String,
        /// Do not ask for confirmation. Without a terminal, a drop that needs it fails otherwise.
        #[arg(long, short)]
        yes: bool,
    },
    /// Move all ranges off a node without blocking clients. The node then leaves the mesh and exits. Asks first if fewer
    /// drones than replication.factor would stay.
    Drain {
        /// The node's name or id.
        node: String,
        /// Only list the ranges that would move.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation. Without a terminal, a drain that needs it fails otherwise.
        #[arg(long, short)]
        yes: bool,
    },
    /// Cancel a drain, so that the node stays in the mesh.
    Abort {
        /// The node's name or id.
        node: String,
    },
    /// Make a node a voter once its Raft log has caught up, replacing another voter if necessary.
    Promote {
        /// The node's name or id.
        node: String,
    },
    /// Make a node a non-voter.
    Demote {
        /// The node's name or id.
        node: String,
    },
    /// Set a node's share of the data relative to the other nodes, overriding its node.weight.
    Weight {
        /// The node's name or id.
        node: String,
        /// A number (100 is the default weight), or "own" to return to the node's setting.
        #[arg(value_name = "NUMBER|own")]
        weight: String,
    },
    /// Set a node's zone, overriding its node.zone. The replicas of a range go to different zones if there are enough.
    Zone {
        /// The node's name or id.
        node: String,
        /// A zone name, "none" for no zone, or "own" to return to the node's setting.
        #[arg(value_name = "NAME|none|own")]
        zone: String,
    },
    /// Show or change mesh-wide settings.
    #[command(subcommand)]
    Config(Config),
    /// List or change the key groups: keys of database 0 that work together, and so live in one range.
    #[command(subcommand)]
    Group(groups::Action),
    /// List or change the eviction policies and memory limits of single databases and key groups.
    #[command(subcommand)]
    Memory(memory::Action),
    /// Retry postponed moves now, and list the ranges that have yet to move. The mesh balances itself, so this starts no
    /// additional moves.
    Rebalance {
        /// Only list the ranges that have yet to move.
        #[arg(long)]
        dry_run: bool,
    },
    /// Recover a mesh that cannot elect a commander because a majority of the voters and their data directories are permanently lost.
    #[command(group(clap::ArgGroup::new("what").required(true)))]
    Recover {
        /// Only list the surviving nodes and their dictionary versions.
        #[arg(long, group = "what")]
        list: bool,
        /// Continue from this dictionary version, on a node that has it. Nodes that do not reply are dropped.
        #[arg(long = "use", group = "what", value_name = "VERSION")]
        known: Option<u64>,
    },
    /// Check whether it is safe to restart the next node in a rolling restart. Exits with 1 if it is not.
    Rolling {
        /// Check once and print the result.
        #[arg(long, required = true)]
        check: bool,
    },
    /// Pause client writes in the whole mesh; reads continue. A write that has waited for client.park is rejected without being
    /// applied.
    Pause,
    /// Resume client writes.
    Resume,
    /// Serve the ranges that were damaged in every archive, without their keys. Restore a backup afterwards to bring those back.
    AcceptLoss,
    /// Take a point-in-time backup of all keys, users, mesh-wide settings and key groups; writes pause briefly. Run the same command
    /// again to resume an interrupted backup.
    #[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
    Backup {
        /// A directory for this backup alone, or `s3://BUCKET/NAME` in an S3-compatible store. S3 is configured as for the AWS CLI
        /// (AWS_PROFILE, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL) and needs room for the whole backup in TMPDIR (or /var/tmp).
        #[arg(value_parser = backup::target(), required = true)]
        target: Option<Target>,
        #[command(subcommand)]
        inspection: Option<backup::Inspection>,
    },
    /// Export all keys as JSON Lines, as CBOR, or as an RDB file for Redis and Valkey. If the user may
    /// pause writes, the export is a snapshot of one instant, and needs room for the data in TMPDIR.
    Export {
        /// The output file, or - for standard output.
        file: PathBuf,
        #[command(flatten)]
        options: backup::ExportOptions,
    },
    /// Import keys, with their expiry times, from a JSON Lines file, or from an RDB or append-only file of Redis or Valkey.
    Import {
        /// The input file, which may be compressed with gzip, the directory of an append-only file, or - for standard input.
        file: PathBuf,
        /// Read a CBOR sequence, as written by export --cbor.
        #[arg(long)]
        cbor: bool,
        /// Refuse a line or CBOR item that is longer than this. The default fits the largest value in hexadecimal.
        #[arg(long, value_name = "SIZE", default_value = "1025MiB", value_parser = keyval_settings::parse_size)]
        max_line: usize,
        #[command(flatten)]
        rdb: backup::RdbOptions,
        #[command(flatten)]
        cache: backup::CacheFlag,
    },
    /// Show each node's commands, errors, hit rate, latency, clients, memory, CPU and traffic, live.
    Top(top::Options),
    /// List the most used and the largest keys of the mesh. Exits with 1 if a node does not answer.
    Hotkeys(hotkeys::Options),
    /// Show which key prefixes take the memory, and which have grown in the last hour. Exits with 1 if a node does not answer.
    Prefixes(usage::Options),
    /// Show the commands of the last minute, by client and by command. Exits with 1 if a node does not answer.
    Load(usage::Options),
    /// List the slow commands of all nodes, with where their time went. Exits with 1 if a node does not answer.
    Slowlog(slowlog::Options),
    /// List the flushed keys that the nodes keep for `keyval restore --flushed`. Exits with 1 if a node does not answer.
    Flushed {
        /// Erase them now.
        #[arg(long)]
        erase: bool,
    },
    /// List the failures and planned changes, each with its cause, duration and repair. Exits with 1 while a failure of nodes is open.
    Incidents {
        /// Show only this incident, with its events.
        id: Option<u64>,
    },
    /// Make the node send a test post to its alerts.webhook. Exits with 1 unless the receiver accepts it.
    TestWebhook,
    /// Print the mesh's event history, then follow new events.
    Watch {
        /// Start after this event number.
        #[arg(long, value_name = "NUMBER", default_value_t = 0)]
        after: u64,
        /// Print the history and exit.
        #[arg(long)]
        once: bool,
    },
    /// Check that the node replies, knows the commander and is not drained, for use in health checks. Exits with 1 otherwise.
    Health,
    /// Check that a node that has just started is up and that no range lacks a replica, for use in startup probes. Unlike rolling
    /// --check, it passes while another node is down or full. Exits with 1 otherwise.
    Ready,
}

/// Runs `keyval ctl`.
pub fn run(arguments: &Arguments) -> ExitCode {
    keyval_client::log_in_as(arguments.user.as_deref(), &arguments.at);
    match execute(arguments, &mut io::stdout()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            if arguments.json {
                say(error.to_json());
            }
            complain(error);
            ExitCode::FAILURE
        }
    }
}

/// Runs the subcommand, and returns whether nothing is wrong.
fn execute(arguments: &Arguments, output: &mut dyn Write) -> Result<bool, Failure> {
    if let Verb::Backup { inspection: Some(inspection), .. } = &arguments.verb {
        return inspection.run(arguments.json, output);
    }
    let endpoint = arguments.tls.connect_to(&arguments.at, arguments.password.as_deref()).map_err(Failure::Input)?;
    let (at, password, json) = (endpoint.address.as_str(), endpoint.password.as_deref(), arguments.json);
    let patience = match &arguments.verb {
        Verb::Verify { .. } => VERIFY_TIMEOUT,
        Verb::Group(_) | Verb::Memory(_) => MOVE_TIMEOUT,
        Verb::TestWebhook => WEBHOOK_TIMEOUT,
        Verb::Config(Config::Set { key, .. }) if key == groups::PIN_ZERO => MOVE_TIMEOUT,
        _ => ORDER_TIMEOUT,
    };
    let mut client = Client::connect(at, password, patience)?;
    let mut asked = Session { client: &mut client, json, output };
    let is_healthy = match &arguments.verb {
        Verb::Status => asked.query(&["MESH", "STATUS"], backup_status::render, |full: &FullStatus| full.status.well),
        Verb::Nodes => {
            let (listed, report) = nodes::fetch(asked.client)?;
            let roster = nodes::Roster::new(&listed, &report);
            say_to(asked.output, if asked.json { to_json(&roster) } else { roster.render() });
            Ok(true)
        }
        Verb::Map => asked.query(&["MESH", "MAP"], placement::map, placement::is_served),
        Verb::Locate { key } => {
            asked.query(&["MESH", "LOCATE", key], placement::location, |found: &Grouped<Location>| found.reply.served)
        }
        Verb::Explain { what } => {
            let render = |found: &Grouped<Explanation>| render::explanation(&found.reply);
            asked.query(&["MESH", "EXPLAIN", what], render, |_: &Grouped<Explanation>| true)
        }
        Verb::Verify { archive: true, .. } => {
            let nodes = archives::check(asked.client, password)?;
            say_to(asked.output, if asked.json { to_json(&nodes) } else { archives::render(&nodes) });
            Ok(nodes.iter().all(archives::Checked::is_healthy))
        }
        Verb::Verify { what, .. } => {
            let args: Vec<&str> = ["MESH", "VERIFY"].into_iter().chain(what.as_deref()).collect();
            let all = what.is_none();
            let render = |verification: &Verification| render::verification(verification, all);
            asked.query(&args, render, |verification: &Verification| verification.well)
        }
        Verb::StepDown { to: None } => asked.order(&["STEPDOWN"], false),
        Verb::StepDown { to: Some(to) } => asked.order(&["STEPDOWN", to], false),
        Verb::Drop { node, yes } => {
            let node = if *yes { node.clone() } else { Removal::Drop.confirm(asked.client, node)? };
            asked.order(&["DROP", &node], false)
        }
        Verb::Drain { node, dry_run: true, .. } => {
            if let (_, Some(warning)) = Removal::Drain.examine(asked.client, node)? {
                complain(format_args!("warning: {}", warning.replace('\n', " ")));
            }
            asked.order(&["DRAIN", node], true)
        }
        Verb::Drain { node, yes, .. } => {
            let node = if *yes { node.clone() } else { Removal::Drain.confirm(asked.client, node)? };
            asked.order(&["DRAIN", &node], false)
        }
        Verb::Abort { node } => asked.order(&["ABORT", node], false),
        Verb::Promote { node } => asked.order(&["PROMOTE", node], false),
        Verb::Demote { node } => asked.order(&["DEMOTE", node], false),
        Verb::Weight { node, weight } => asked.order(&["WEIGHT", node, weight], false),
        Verb::Zone { node, zone } => asked.order(&["ZONE", node, zone], false),
        Verb::Group(action) => groups::run(&mut asked, action),
        Verb::Memory(action) => memory::run(&mut asked, action),
        Verb::Config(Config::Set { key, value, wait }) if key == groups::PIN_ZERO => {
            groups::pin(&mut asked, &keyval_settings::normalize(key, value), wait)
        }
        Verb::Config(Config::Set { key, value, wait }) => {
            config::set(&mut asked, key, &keyval_settings::normalize(key, value), !wait.no_wait)
        }
        Verb::Config(Config::Get { key }) => config::get(&mut asked, key.as_deref()),
        Verb::Rebalance { dry_run } => asked.order(&["REBALANCE"], *dry_run),
        Verb::Recover { known: None, .. } => {
            let survivors = recover::list(asked.client, password)?;
            say_to(asked.output, if asked.json { to_json(&survivors) } else { recover::render(&survivors) });
            Ok(true)
        }
        Verb::Recover { known: Some(version), .. } => {
            let done = recover::take_over(*version, asked.client, password)?;
            say_to(asked.output, if asked.json { to_json(&done) } else { render::done(&done) });
            Ok(true)
        }
        Verb::Rolling { .. } => asked.query(&["MESH", "STATUS"], rolling::render, rolling::is_safe),
        Verb::Pause => asked.order(&["PAUSE"], false),
        Verb::Resume => asked.order(&["RESUME"], false),
        Verb::AcceptLoss => asked.order(&["ACCEPTLOSS"], false),
        Verb::Health => health::run(&mut asked),
        Verb::Top(options) => top::run(asked.client, options, json, asked.output),
        Verb::Hotkeys(options) => hotkeys::run(asked.client, options, json, asked.output),
        Verb::Prefixes(options) => usage::prefixes(&mut asked, options),
        Verb::Load(options) => usage::load(&mut asked, options),
        Verb::Slowlog(options) => slowlog::run(&mut asked, options),
        Verb::Flushed { erase } => return backup::flushed::list(at, password, *erase, json, asked.output),
        Verb::Ready => asked.query(&["MESH", "STATUS"], ready::render, |status| ready::obstacles(status).is_empty()),
        Verb::Incidents { id } => incidents::run(&mut asked, *id),
        Verb::TestWebhook => asked.order(&["WEBHOOK", "TEST"], false),
        Verb::Watch { after, once } => asked.watch(*after, *once),
        Verb::Backup { target, .. } => {
            let target = target.as_ref().expect("the parser requires a target without a subcommand");
            return backup::back_up(at, password, target, json, asked.output).map(|()| true);
        }
        Verb::Export { file, options } => {
            let exported = match options.format(file)? {
                ExportFormat::Rdb(server) => backup::export_rdb(at, password, file, server, json, asked.output),
                ExportFormat::Cbor => backup::export(at, password, file, true, json, asked.output),
                ExportFormat::Lines => backup::export(at, password, file, false, json, asked.output),
            };
            return exported.map(|()| true);
        }
        Verb::Import { file, cbor, max_line, rdb, cache } => {
            let file = backup::ImportFile { path: file, cbor: *cbor, max_line: *max_line, rdb, cache: *cache };
            return backup::import(at, password, &file, json, asked.output).map(|()| true);
        }
    };
    Ok(is_healthy?)
}

struct Session<'a> {
    client: &'a mut Client,
    json: bool,
    output: &'a mut dyn Write,
}

impl Session<'_> {
    /// Sends a command, prints the reply as text or JSON, and returns whether the reply is healthy.
    fn query<T: DeserializeOwned + Serialize>(
        &mut self,
        args: &[&str],
        render: impl Fn(&T) -> String,
        is_healthy: impl Fn(&T) -> bool,
    ) -> Result<bool, ClientError> {
        let answer: T = self.client.json(args)?;
        say_to(self.output, if self.json { to_json(&answer) } else { render(&answer) });
        Ok(is_healthy(&answer))
    }

    /// Sends an administrative `MESH` command, optionally as a dry run.
    fn order(&mut self, args: &[&str], dry_run: bool) -> Result<bool, ClientError> {
        let args: Vec<&str> = ["MESH"].iter().chain(args).copied().chain(dry_run.then_some("DRYRUN")).collect();
        self.query(&args, render::done, |_: &OrderDone| true)
    }

    /// Prints events by long polling: the node delays its reply until there is a new event.
    fn watch(&mut self, mut after: u64, once: bool) -> Result<bool, ClientError> {
        loop {
            let asked = Instant::now();
            let watched: WatchReply = self.client.json(&["MESH", "WATCH", &after.to_string()])?;
            if watched.missed > 0 && !self.json {
                say_to(self.output, format_args!("({} older events are no longer kept)", watched.missed));
            }
            for event in &watched.events {
                say_to(self.output, if self.json { to_json(event) } else { render::event(event) });
            }
            after = watched.last;
            if once {
                return Ok(true);
            }
            // Avoid a busy loop if the node replies immediately without events.
            if watched.events.is_empty() && asked.elapsed() < POLL_INTERVAL {
                thread::sleep(POLL_INTERVAL); // polling interval
            }
        }
    }
}

fn to_json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).expect("plain data always has an encoding")
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpListener;

    use keyval_messages::status::{NodeCounts, NodeName, RangeCounts, Status};

    use super::*;

    /// A fake node that accepts one connection and gives every command the same reply. Returns what it received.
    fn fake_node(answer: &'static str) -> (String, thread::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap().to_string();
        let received = thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut received = [0; 1024];
            let length = stream.read(&mut received).unwrap();
            stream.write_all(answer.as_bytes()).unwrap();
            String::from_utf8_lossy(&received[..length]).into_owned()
        });
        (at, received)
    }

    fn order(verb: Verb, answer: &'static str) -> (Result<bool, Failure>, String) {
        let (at, received) = fake_node(answer);
        let heard = execute(
            &Arguments { at, json: true, user: None, password: None, tls: TlsArguments::default(), verb },
            &mut Vec::new(),
        );
        (heard, received.join().unwrap())
    }

    fn bulk(text: &str) -> &'static str {
        Box::leak(format!("${}\r\n{text}\r\n", text.len()).into_boxed_str())
    }

    fn status(well: bool, commander: bool) -> &'static str {
        let commander = commander.then(|| keyval_messages::status::Commander {
            id: "1".into(),
            name: "n".into(),
            client: "h:1".into(),
        });
        let status = Status {
            me: NodeName::default(),
            state: "up".into(),
            mesh: None,
            term: 1,
            version: 1,
            commander,
            nodes: NodeCounts::default(),
            ranges: RangeCounts::default(),
            progress: None,
            feature_level: None,
            tls: None,
            well,
            problems: Vec::new(),
        };
        bulk(&to_json(&status))
    }

    #[test]
    fn the_exit_code_shows_whether_something_is_wrong() {
        assert!(order(Verb::Status, status(true, false)).0.unwrap());
        assert!(!order(Verb::Status, status(false, true)).0.unwrap());
        // `health` checks only the node, not the mesh.
        assert!(order(Verb::Health, status(false, true)).0.unwrap());
        assert!(!order(Verb::Health, status(true, false)).0.unwrap());
    }

    #[test]
    fn orders_are_mesh_commands() {
        let (heard, received) =
            order(Verb::Drop { node: "node-2".into(), yes: true }, bulk(r#"{"lines":["dropped"]}"#));
        assert!(heard.unwrap());
        assert_eq!(received, "*3\r\n$4\r\nMESH\r\n$4\r\nDROP\r\n$6\r\nnode-2\r\n");
        let (heard, received) = order(Verb::StepDown { to: None }, "-REFUSED nobody else votes\r\n");
        assert_eq!(heard.unwrap_err().to_string(), "REFUSED nobody else votes");
        assert_eq!(received, "*2\r\n$4\r\nMESH\r\n$8\r\nSTEPDOWN\r\n");
    }

    #[test]
    fn a_failed_request_is_reported() {
        let (heard, _) = order(Verb::Status, "HTTP/1.1 400 Bad Request\r\n\r\n");
        assert!(heard.unwrap_err().to_string().contains("not the client port"));
        let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let asked = Arguments {
            at: nobody.clone(),
            json: false,
            user: None,
            password: None,
            tls: TlsArguments::default(),
            verb: Verb::Nodes,
        };
        let error = execute(&asked, &mut Vec::new()).unwrap_err().to_string();
        assert!(error.starts_with(&nobody) && error.contains("--at"), "{error}");
    }

    #[test]
    fn the_password_is_sent_first() {
        let (at, received) = fake_node("-WRONGPASS no\r\n");
        let asked = Arguments {
            at,
            json: false,
            user: None,
            password: Some("p".into()),
            tls: TlsArguments::default(),
            verb: Verb::Nodes,
        };
        assert_eq!(execute(&asked, &mut Vec::new()).unwrap_err().to_string(), "WRONGPASS no");
        assert_eq!(received.join().unwrap(), "*2\r\n$4\r\nAUTH\r\n$1\r\np\r\n");
    }
}
