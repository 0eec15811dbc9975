//! `keyval node`: one node of a mesh.
//!
//! Loads and validates the settings, sets up logging, and starts the actors. Invalid settings are reported in one line.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use keyval_os::output::say;
use keyval_os::{cgroup, parent, signals};
use keyval_settings::{Container, LogFormat, MemoryWarning, Settings, Sources};

use super::log::{self, StartupLog};
use crate::actors;

/// Arguments of `keyval node`. Flags override the environment, which overrides the settings file and the defaults.
#[derive(Debug, Args)]
pub(super) struct Arguments {
    /// Settings file (TOML); config/default.toml explains every key.
    #[arg(long, value_name = "FILE", env = "KEYVAL_CONFIG")]
    config: Option<PathBuf>,
    /// Set any setting, as in --set failure_timeout=1s. Lists are comma-separated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE", value_parser = key_and_value)]
    set: Vec<(String, String)>,
    /// Human-readable node name (node.name).
    #[arg(long)]
    name: Option<String>,
    /// drone, or witness for a node that votes but holds no data (node.role).
    #[arg(long)]
    role: Option<String>,
    /// Directory for the node's identity, Raft log and embedded archive (node.data_dir).
    #[arg(long, value_name = "DIR")]
    data_dir: Option<String>,
    /// Rack or region (node.zone).
    #[arg(long)]
    zone: Option<String>,
    /// Address of the client port (client.listen).
    #[arg(long, value_name = "HOST:PORT")]
    client: Option<String>,
    /// Address of the cluster port (cluster.listen).
    #[arg(long, value_name = "HOST:PORT")]
    cluster: Option<String>,
    /// Address of the HTTP console (console.listen).
    #[arg(long, value_name = "HOST:PORT")]
    console: Option<String>,
    /// Address of the peer port (peer.listen).
    #[arg(long, value_name = "HOST:PORT")]
    peer: Option<String>,
    /// Peer addresses of the nodes to join (mesh.join).
    #[arg(long, value_name = "HOST:PORT,...")]
    join: Vec<String>,
    /// Create a new mesh if none of the nodes to join belongs to one (mesh.found).
    #[arg(long)]
    found: bool,
    /// Check that the node could start, print the settings and exit. Changes nothing, and works beside a running node.
    #[arg(long)]
    check: bool,
    /// Exit when this process exits.
    #[arg(long, value_name = "PID", hide = true)]
    parent: Option<i32>,
    /// The number of nodes that share the memory limit of this node's cgroup.
    #[arg(long, value_name = "COUNT", default_value_t = 1, hide = true)]
    nodes_in_cgroup: usize,
    /// The directory that holds proc and sys, where the cgroup's memory limit is read.
    #[arg(long, value_name = "DIR", env = "KEYVAL_CGROUP_ROOT", default_value = "/", hide = true)]
    cgroup_root: PathBuf,
    /// Plant this bug in the node; `keyval-lab sim plants` lists the bugs. Nodes started by `keyval local` or `keyval-lab chaos`
    /// inherit it from the environment.
    #[cfg(feature = "planted")]
    #[arg(long, value_name = "NAME", env = "KEYVAL_PLANT")]
    plant: Option<keyval_faults::planted::Bug>,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let mut warnings = Vec::new();
    let (settings, format) =
        keyval_settings::load_with_log_format(&arguments.sources(), arguments.container(), &mut warnings);
    let startup_log = StartupLog { is_json: format == Some(LogFormat::Json) && !arguments.check };
    warnings.iter().for_each(|warning| startup_log.warn(warning));
    match settings.map_err(|error| error.to_string()).and_then(|settings| start(arguments, settings)) {
        Ok(code) => code,
        Err(why) => {
            startup_log.error(&why);
            ExitCode::FAILURE
        }
    }
}

fn start(arguments: &Arguments, settings: Settings) -> Result<ExitCode, String> {
    if let Some(parent) = arguments.parent {
        parent::exit_with_parent(parent)?;
    }
    let filter = log::filter(&settings.log)?;
    log::install(settings.log.format, filter);
    log_memory_limits(&settings);
    if arguments.check {
        actors::check(settings.clone())?;
        settings.entries().iter().for_each(|(key, value)| say(format_args!("{key} = {value:?}")));
        return Ok(ExitCode::SUCCESS);
    }
    signals::survive_hang_ups(log_hang_up).map_err(|error| format!("cannot handle SIGHUP: {error}"))?;
    #[cfg(feature = "planted")]
    keyval_faults::planted::plant(arguments.plant);
    Ok(actors::run(settings, Some(cgroup::Watch::new(&arguments.cgroup_root, arguments.nodes_in_cgroup))))
}

fn log_hang_up() {
    tracing::info!(
        "received SIGHUP, and keeps running; certificates and secret files are reloaded whenever they change, and SIGTERM \
         stops the node"
    );
}

fn log_memory_limits(settings: &Settings) {
    if let Some(derived) = settings.derived_limits() {
        tracing::info!("{derived}");
    }
    if let Some(MemoryWarning { what, advice }) = settings.memory_warning() {
        tracing::warn!("{what}; {advice}");
    }
}

impl Arguments {
    fn container(&self) -> Option<Container> {
        match cgroup::memory_limit(&self.cgroup_root) {
            Some(limit) => Some(Container::new(limit, self.nodes_in_cgroup)),
            None => cgroup::host_memory(&self.cgroup_root).map(|bytes| Container::of_host(bytes, self.nodes_in_cgroup)),
        }
    }

    fn sources(&self) -> Sources {
        let join = (!self.join.is_empty()).then(|| self.join.join(","));
        let found = self.found.then(|| "true".to_owned());
        let own = [
            ("node.name", &self.name),
            ("node.role", &self.role),
            ("node.data_dir", &self.data_dir),
            ("node.zone", &self.zone),
            ("client.listen", &self.client),
            ("cluster.listen", &self.cluster),
            ("console.listen", &self.console),
            ("peer.listen", &self.peer),
            ("mesh.join", &join),
            ("mesh.found", &found),
        ];
        let own = own.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value.clone()?)));
        Sources { file: self.config.clone(), environment: None, flags: self.set.iter().cloned().chain(own).collect() }
    }
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("expected SECTION.KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use keyval_settings::Settings;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        node: Arguments,
    }

    #[test]
    fn flags_are_settings() {
        let line =
            Line::parse_from(["node", "--set", "node.name=a=b", "--join", "a:1,b:2", "--join", "c", "--name", "n"]);
        let sources = line.node.sources();
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(sources.flags, [pair("node.name", "a=b"), pair("node.name", "n"), pair("mesh.join", "a:1,b:2,c")]);
        let settings = Settings::load(&Sources { environment: Some(Vec::new()), ..sources }).unwrap();
        assert_eq!((settings.node.name.as_str(), settings.mesh.join.len()), ("n", 3));
    }
}
