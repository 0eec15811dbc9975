//! One simulation run: servers, their network and clients.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::Published;
use keyval_dictionary::spread::Spread;
use keyval_messages::client::Reply;
use keyval_messages::ownership::{Chain, Replica};
use keyval_settings::{ArchiveMode, OnTerm, Settings};
use keyval_sim::clock::Time;
use keyval_sim::network::{Host, between};
use keyval_sim::world::RequestOutcome;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

use super::client::{Connection, run_client};
use super::history::History;
use super::network::{EventKind, Network};
use super::server::{Server, Termination};
use crate::actors::runtime::exit::Exit;
use crate::actors::runtime::faults::PLANTED;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the service manager takes to restart a process.
const RESTART_DELAY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(1500));

/// The time to recover after the last fault. Two nodes that were partitioned share no chain for 120 failure timeouts,
/// which is a minute here.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(80);

/// The number of keys written to check that every range accepts writes.
const PROBES: usize = 40;

/// The smallest number of ranges allowed.
pub const RANGES: u16 = 16;

/// The shape of the simulated mesh.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub servers: usize,
    /// The replication factor.
    pub copies: u8,
    pub workers: usize,
    /// Whether all workers are active whatever the load. Simulated threads have none.
    pub uses_all_workers: bool,
    pub spread: Spread,
    /// The mailbox capacity.
    pub mailbox: usize,
    pub clients: usize,
    pub on_term: OnTerm,
    pub read_any: bool,
    pub ranges: u16,
    /// `client.park`, unless it has its default.
    pub park: Option<Duration>,
}

impl Plan {
    pub const DEFAULT: Self = Self {
        servers: 3,
        copies: 2,
        workers: 2,
        uses_all_workers: true,
        spread: Spread::Always,
        park: None,
        mailbox: 4096,
        clients: 6,
        on_term: OnTerm::Restart,
        read_any: false,
        ranges: RANGES,
    };

    pub fn draw(random: &mut ChaCha8Rng) -> Self {
        Self {
            servers: random.gen_range(3..=5),
            copies: random.gen_range(2..=3),
            workers: random.gen_range(1..=3),
            mailbox: if random.gen_ratio(1, 3) { random.gen_range(8..64) } else { 4096 },
            clients: random.gen_range(4..=8),
            on_term: if random.gen_ratio(1, 3) { OnTerm::Leave } else { OnTerm::Restart },
            read_any: random.gen_ratio(1, 3),
            uses_all_workers: random.gen_ratio(1, 2),
            ..Self::DEFAULT
        }
    }
}

pub struct World {
    pub plan: Plan,
    pub network: Arc<Network>,
    pub history: Rc<History>,
    pub servers: Vec<Server>,
    pub random: ChaCha8Rng,
    /// When each stopped process restarts.
    restart_at: Vec<Option<Time>>,
    /// How processes have ended.
    pub terminations: Vec<(Host, Termination)>,
    /// Whether each server's process was given a fault that may make it fail.
    pub may_fail: Vec<bool>,
}

/// Runs a scenario on this thread. Time advances only when all tasks are idle.
pub fn run_simulation<T>(
    seed: u64,
    plan: impl FnOnce(&mut ChaCha8Rng) -> Plan,
    scenario: impl AsyncFnOnce(&mut World) -> T,
) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime without threads can always be had");
    LocalSet::new().block_on(&runtime, async move {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let plan = plan(&mut random);
        let mut world = World::new(plan, random);
        let told = scenario(&mut world).await;
        world.servers.iter_mut().for_each(Server::kill);
        told
    })
}

impl World {
    fn new(plan: Plan, mut random: ChaCha8Rng) -> Self {
        let network = Network::new(random.r#gen());
        let history = Rc::new(History::new(network.clone(), usize::from(RANGES)));
        let server = |index| Server::new(Host(index), settings(plan, index), plan.mailbox, &network, random.r#gen());
        let servers: Vec<Server> = (0..plan.servers).map(server).collect();
        let (restart_at, may_fail) = (vec![Some(Time(0)); plan.servers], vec![false; plan.servers]);
        Self { plan, network, history, servers, random, restart_at, terminations: Vec::new(), may_fail }
    }

    /// Advances time and restarts stopped processes. Fails on a violation, or if a process fails without a fault.
    pub async fn advance(&mut self, span: Duration) -> Result<(), String> {
        let until = self.history.now() + span;
        while self.history.now() < until {
            sleep(POLL_INTERVAL).await; // polling interval
            self.poll()?;
        }
        Ok(())
    }

    /// Advances time until the condition holds, for at most `span`.
    pub async fn until(&mut self, what: &str, span: Duration, is: impl Fn(&Self) -> bool) -> Result<(), String> {
        let until = self.history.now() + span;
        while !is(self) {
            if self.history.now() > until {
                return Err(format!("{}: not within {span:?}: {what}", self.history.now()));
            }
            self.advance(POLL_INTERVAL).await?;
        }
        Ok(())
    }

    fn poll(&mut self) -> Result<(), String> {
        self.history.check()?;
        let now = self.history.now();
        for index in 0..self.servers.len() {
            match self.restart_at[index] {
                Some(at) if at <= now => {
                    self.restart_at[index] = None;
                    self.network.record_event(EventKind::Process, index as u64, 1);
                    let history = self.history.clone();
                    let started = self.servers[index].start(move |node| history.observe_node(node));
                    match started {
                        // The service manager retries.
                        Err(_) if self.servers[index].disk.is_full() => {
                            self.restart_at[index] = Some(now + RESTART_DELAY.1)
                        }
                        started => started?,
                    }
                }
                Some(_) => {}
                None => {
                    if let Some(termination) = self.servers[index].termination() {
                        self.on_termination(index, termination)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn on_termination(&mut self, index: usize, termination: Termination) -> Result<(), String> {
        self.network.record_event(EventKind::Process, index as u64, 0);
        self.restart_at[index] = Some(self.history.now() + between(&mut self.random, RESTART_DELAY));
        let may_fail = std::mem::take(&mut self.may_fail[index]);
        match &termination {
            Termination::Panicked(reason) if !reason.contains(PLANTED) => {
                return Err(format!("{}: server {index} panicked: {reason}", self.history.now()));
            }
            Termination::Exited(reason, Exit::Error) if !may_fail => {
                return Err(format!("{}: server {index} failed without a fault: {reason}", self.history.now()));
            }
            Termination::Exited(_, Exit::Left | Exit::Dropped | Exit::Removed | Exit::Rejoin) => {
                self.servers[index].lose_disk()
            }
            _ => {}
        }
        self.terminations.push((Host(index), termination));
        Ok(())
    }

    /// Whether all processes run, and each sees the full roster, a commander and fully replicated ranges.
    pub fn is_healthy(&self) -> bool {
        self.problem().is_none()
    }

    fn problem(&self) -> Option<String> {
        self.servers.iter().enumerate().find_map(|(index, server)| {
            let Some(node) = server.node() else { return Some(format!("server {index} does not run")) };
            let Some(published) = node.published() else { return Some(format!("server {index} knows of no mesh")) };
            self.problem_in(&published).map(|problem| format!("as server {index} knows, {problem}"))
        })
    }

    fn problem_in(&self, published: &Published) -> Option<String> {
        let Published { dictionary, commander, commanding, .. } = published;
        let listed = |server: &Server| {
            let members = || dictionary.roster.values();
            members().any(|member| member.node.name == server.settings.node.name)
        };
        let living = |chain: &Chain| {
            let is_serving = |replica: &&Replica| {
                let member = dictionary.roster.get(&replica.node);
                replica.state.serves() && member.is_some_and(|member| member.node.incarnation == replica.incarnation)
            };
            chain.holders.iter().filter(is_serving).count()
        };
        let thin = || dictionary.ranges().find(|(_, chain)| living(chain) != usize::from(self.plan.copies));
        match () {
            () if commander.is_none() && !commanding => Some("there is no commander".into()),
            () if !self.servers.iter().all(listed) => Some("a node is not on the roster".into()),
            () => thin().map(|(range, chain)| format!("range {range} has too few or too many copies: {chain:?}")),
        }
    }

    pub fn start_clients(&mut self) {
        for name in 0..self.plan.clients {
            // Some clients use the cluster port and receive MOVED.
            let cluster = name % 4 == 3;
            let address = |server: &Server| {
                if cluster { server.settings.cluster.listen } else { server.settings.client.listen }
            };
            let addresses = self.servers.iter().map(address).collect();
            spawn_local(run_client(self.history.clone(), name, addresses, self.random.r#gen()));
        }
    }

    /// Clears all faults, then checks that every node accepts writes and that all replicas agree.
    pub async fn recover(&mut self) -> Result<(), String> {
        self.network.heal();
        for server in &mut self.servers {
            server.pause(false);
            server.disk.set_full(false);
        }
        let whole = self.until("the mesh is healthy", RECOVERY_TIMEOUT, Self::is_healthy).await;
        whole.map_err(|reason| format!("{reason}: {}", self.problem().unwrap_or_default()))?;
        for index in 0..self.servers.len() {
            self.takes_writes(index).await?;
        }
        self.history.stop_clients();
        // Longer than any client timeout.
        self.advance(Duration::from_secs(5)).await?;
        let now = self.history.now();
        let same = async {
            while !self.copies_are_same(0).await {
                sleep(POLL_INTERVAL * 10).await; // polling interval
            }
        };
        timeout(RECOVERY_TIMEOUT, same).await.map_err(|_| format!("{now}: copies differ"))?;
        self.history.check_all()
    }

    async fn takes_writes(&mut self, index: usize) -> Result<(), String> {
        let until = self.history.now() + RECOVERY_TIMEOUT;
        let mut left = PROBES;
        while left > 0 {
            if self.history.now() > until {
                return Err(format!("{}: server {index} does not take a write to probe:{left}", self.history.now()));
            }
            let arguments = ["SET".into(), format!("probe:{left}"), "1".into()];
            match self.ask(index, &arguments).await {
                RequestOutcome::Reply(Reply::Simple(_)) => left -= 1,
                _ => self.advance(POLL_INTERVAL).await?,
            }
        }
        Ok(())
    }

    async fn copies_are_same(&self, index: usize) -> bool {
        let told = self.ask(index, &["MESH".into(), "VERIFY".into()]).await;
        matches!(told, RequestOutcome::Reply(Reply::Bulk(text)) if text.starts_with(br#"{"version":"#) && is_consistent(&text))
    }

    /// Runs one command on a server's client port.
    pub async fn ask(&self, index: usize, arguments: &[String]) -> RequestOutcome {
        let address = self.servers[index].settings.client.listen;
        let Some(mut connection) = Connection::to(&self.network, 500, address).await else {
            return RequestOutcome::Lost;
        };
        let arguments = arguments.iter().map(|word| Bytes::from(word.clone())).collect();
        connection.ask(vec![arguments], Duration::from_secs(4)).await.remove(0)
    }
}

fn is_consistent(text: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(text).is_ok_and(|it| it["well"] == serde_json::Value::Bool(true))
}

fn settings(plan: Plan, index: usize) -> Settings {
    let at = |index: usize, port| SocketAddr::from((Ipv4Addr::new(127, 0, 1, index as u8 + 1), port));
    let mut settings = Settings::default();
    settings.archive.mode = ArchiveMode::Off;
    settings.placement.spread = plan.spread;
    if plan.uses_all_workers {
        settings.node.activate_workers_at = keyval_settings::WorkerThreshold::NONE;
    }
    settings.node.name = format!("n{}", index + 1);
    settings.node.workers = Some(plan.workers);
    settings.node.on_term = plan.on_term;
    settings.node.grace = Duration::from_secs(2);
    settings.client.listen = at(index, 6234);
    settings.cluster.listen = at(index, 7234);
    settings.console.listen = at(index, 8234);
    settings.peer.listen = at(index, 16234);
    settings.mesh.ranges = plan.ranges;
    settings.client.park = plan.park.unwrap_or(settings.client.park);
    settings.mesh.found = index == 0;
    settings.mesh.join = (0..plan.servers).filter(|it| *it != index).map(|it| at(it, 16234).to_string()).collect();
    settings.replication.factor = plan.copies;
    settings.replication.read_any = plan.read_any;
    settings
}
