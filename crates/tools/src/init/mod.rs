//! `keyval init`: prepares the files of a secured mesh, with a folder for each host.
//!
//! The folders are the only state. A later run reads the hosts, their settings and their certificates' names from
//! them, so an operator's edits carry over to an added host.

mod certificates;
mod check;
mod directory;
mod host;
mod instructions;
mod login;
mod retire;
mod sandbox;
mod settings;

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use keyval_os::output::{complain, print_file};
use keyval_types::time_text;

use self::certificates::{Authority, Names};
use self::directory::{Directory, Staging, file};
use self::host::{Alias, Host, Replacement};
use crate::config::{MeshSource, Report};

const TOO_FEW_HOSTS: &str = "a mesh needs three hosts to survive the loss of one; add more with --add";

const ACTIONS: [&str; 8] = ["hosts", "add", "replace", "remove", "renew", "commands", "check", "retire"];

/// Arguments of `keyval init`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true).args(ACTIONS)))]
#[command(
    after_help = "Only --renew, --replace and --remove change existing files in DIR: the certificates, and the lines \
                  mesh.join and mesh.found. Keep DIR private: it has the secrets and the CA's key."
)]
pub struct Arguments {
    /// The directory for the mesh's files. Each host gets the folder DIR/HOST.
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    /// Prepare a new mesh of these hosts, named as the clients and the other hosts reach them.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    hosts: Vec<Host>,
    /// Prepare further hosts, with the settings of the existing ones.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',')]
    add: Vec<Host>,
    /// Prepare a host to take the place of another, which may be dead. Without NEW, the host has lost its disk and keeps its name.
    #[arg(long, value_name = "OLD[=NEW]")]
    replace: Option<Replacement>,
    /// Prepare the removal of a host, which may be dead.
    #[arg(long, value_name = "HOST")]
    remove: Option<Host>,
    /// Issue a new certificate to each host.
    #[arg(long)]
    renew: bool,
    /// Print the commands that install all hosts again, also after the loss of the whole mesh.
    #[arg(long)]
    commands: bool,
    /// Take a host out of the running mesh, as the commands of --replace and --remove do. It is drained, or dropped if it is dead.
    /// Fails if that would give up data, or leave fewer drones than replication.factor after a drain.
    #[arg(long, value_name = "HOST")]
    retire: Option<Host>,
    /// Wait until all hosts form one healthy mesh, which has a backup if it should. Exits with 1 otherwise.
    #[arg(long)]
    check: bool,
    /// How long --check waits.
    #[arg(long, value_name = "DURATION", default_value = "2m", conflicts_with_all = ["hosts", "add", "replace", "remove", "renew", "commands", "retire"])]
    #[arg(value_parser = time_text::parse_duration)]
    wait: std::time::Duration,
    /// The rack or availability zone of each host, in the same order.
    #[arg(long, value_name = "ZONE,...", value_delimiter = ',', conflicts_with_all = ["remove", "renew", "commands", "check", "retire"])]
    zones: Vec<String>,
    /// A further name or address for the certificate of one host, or of all, such as a load balancer's.
    #[arg(long = "alias", value_name = "[HOST=]NAME", conflicts_with_all = ["remove", "commands", "check", "retire"])]
    aliases: Vec<Alias>,
    #[command(flatten)]
    choices: Choices,
}

/// The settings of a new mesh.
#[derive(Debug, Args)]
#[group(id = "choices", multiple = true, conflicts_with_all = &ACTIONS[1..])]
#[command(next_help_heading = "Settings of a new mesh")]
struct Choices {
    /// Each node's memory limit for keys and values, such as 8GiB.
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Take a backup at once and then daily, into this directory of the hosts or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "TARGET")]
    backup: Option<String>,
    /// Post incidents to this URL.
    #[arg(long, value_name = "URL")]
    webhook: Option<String>,
    /// Start from a redis.conf or valkey.conf. Repeat it for the sentinel.conf.
    #[arg(long, value_name = "FILE")]
    from_redis: Vec<PathBuf>,
    /// Take the users from this ACL file, instead of the one that the redis.conf names.
    #[arg(long, value_name = "FILE")]
    acl: Option<PathBuf>,
    /// Any other setting, such as alerts.format=slack.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    others: Vec<String>,
}

/// Runs `keyval init`.
///
/// # Errors
/// When the input is invalid, a file cannot be read or written, or the check fails.
pub fn run(arguments: &Arguments) -> Result<(), String> {
    let directory = Directory::at(&arguments.directory)?;
    let text = if arguments.check {
        check::run(&directory, arguments.wait)?
    } else if arguments.renew {
        renew(&directory, &arguments.aliases)?
    } else if arguments.commands {
        instructions::for_all_hosts(&directory)?
    } else if let Some(host) = &arguments.retire {
        retire::run(&directory, host)?
    } else if let Some(host) = &arguments.remove {
        remove(&directory, host)?
    } else if let Some(replacement) = &arguments.replace {
        replace(&directory, replacement, arguments)?
    } else if arguments.add.is_empty() {
        create(&directory, arguments)?
    } else {
        add(&directory, arguments)?
    };
    print_file(text.as_bytes())
}

fn create(directory: &Directory, arguments: &Arguments) -> Result<String, String> {
    let Arguments { hosts, zones, aliases, choices, .. } = arguments;
    host::check_list(hosts, zones, aliases)?;
    host::check_distinct(hosts)?;
    if directory.has(file::SECRET) {
        return Err(format!(
            "{directory} already has the files of a mesh; use --commands, --add or --renew, or another directory"
        ));
    }
    let generated_password = random_secret();
    let administrator_password = random_secret();
    let mut report = crate::config::convert_for_mesh(&MeshSource {
        files: &choices.from_redis,
        acl_file: choices.acl.as_deref(),
        fallback_password: &generated_password,
        administrator_password: &administrator_password,
    })?;
    let password = report.remove("client.password").unwrap_or(generated_password);
    let users = report.take_acl_file();
    let template = settings::template(&mut report, choices, users.is_some())?;

    let staging = directory.stage()?;
    staging.write(file::PASSWORD, &format!("{password}\n"))?;
    staging.write(file::SECRET, &format!("{}\n", random_secret()))?;
    if users.is_some() {
        staging.write(file::ADMINISTRATOR_PASSWORD, &format!("{administrator_password}\n"))?;
    }
    let authority = Authority::generate()?;
    staging.write(file::CA_KEY, &authority.key())?;
    staging.write(file::CA, &authority.certificate()?)?;
    let shared = SharedFiles::read(staging.directory(), template, users)?;
    let new_hosts = NewHosts { hosts, zones, aliases, members: hosts };
    new_hosts.write(&staging, &shared, (&authority, &Names::loopback()), hosts.first())?;
    if staging.directory().settings_of(&hosts[0])?.tls.require_client_cert {
        let key = certificates::generate_key()?;
        staging.write(file::CLIENT_KEY, &key)?;
        staging.write(file::CLIENT_CERTIFICATE, &authority.issue_to_client(&key)?)?;
    }
    staging.commit()?;

    warn_of_gaps(&report, hosts);
    instructions::for_all_hosts(directory)
}

fn add(directory: &Directory, arguments: &Arguments) -> Result<String, String> {
    let Arguments { add: hosts, zones, aliases, .. } = arguments;
    let members = [&directory.hosts()?[..], &hosts[..]].concat();
    add_folders(directory, &NewHosts { hosts, zones, aliases, members: &members })?;
    instructions::for_added_hosts(directory, hosts)
}

/// Writes the folders of further hosts, with the settings of the first existing one.
fn add_folders(directory: &Directory, added: &NewHosts<'_>) -> Result<(), String> {
    let NewHosts { hosts, zones, aliases, members } = *added;
    host::check_list(hosts, zones, aliases)?;
    if let Some(taken) = hosts.iter().find(|host| directory.has(host.to_string())) {
        return Err(format!("{} exists already; nothing was changed", directory.path(taken.to_string()).display()));
    }
    host::check_distinct(members)?;
    let existing = directory.hosts()?;
    let model = &existing[0];
    if zones.is_empty() && !directory.settings_of(model)?.node.zone.is_empty() {
        return Err("the other hosts have zones; name those of the new hosts with --zones".into());
    }
    let authority = Authority::with_key(&directory.read(file::CA_KEY)?)?;
    let users_file = model.file(file::USERS);
    let users = directory.has(&users_file).then(|| directory.read(&users_file)).transpose()?;
    let shared = SharedFiles::read(directory, directory.read(model.file(file::SETTINGS))?, users)?;
    // A name that several hosts have is a load balancer's.
    let common_names = match &existing[..] {
        [first, second, ..] => directory.names_of(first)?.shared_with(&directory.names_of(second)?),
        _ => Names::loopback(),
    };
    let staging = directory.stage()?;
    added.write(&staging, &shared, (&authority, &common_names), None)?;
    staging.commit()
}

fn replace(directory: &Directory, replacement: &Replacement, arguments: &Arguments) -> Result<String, String> {
    let Replacement { old, new } = replacement;
    let mut members = directory.hosts_except(old)?;
    if old == new {
        return instructions::for_added_hosts(directory, std::slice::from_ref(old));
    }
    members.push(new.clone());
    let old_zone = directory.settings_of(old)?.node.zone.clone();
    let inherited = if old_zone.is_empty() { Vec::new() } else { vec![old_zone] };
    let zones = if arguments.zones.is_empty() { &inherited } else { &arguments.zones };
    let hosts = std::slice::from_ref(new);
    add_folders(directory, &NewHosts { hosts, zones, aliases: &arguments.aliases, members: &members })?;
    forget(directory, old)?;
    instructions::for_departure(directory, old, Some(new))
}

fn remove(directory: &Directory, host: &Host) -> Result<String, String> {
    let remaining = directory.hosts_except(host)?.len();
    if remaining == 0 {
        return Err(format!("{host} is the only host"));
    }
    forget(directory, host)?;
    if remaining < 3 {
        complain(format_args!("warning: {TOO_FEW_HOSTS}"));
    }
    instructions::for_departure(directory, host, None)
}

/// Sets a host's folder aside, and takes it out of the others' settings. They could otherwise never
/// found a mesh again, because the founder waits for every host in its `mesh.join`.
fn forget(directory: &Directory, host: &Host) -> Result<(), String> {
    let members = directory.hosts_except(host)?;
    let mut founder = &members[0];
    for member in &members {
        if directory.settings_of(member)?.mesh.found {
            founder = member;
        }
    }
    let staging = directory.stage()?;
    for member in &members {
        let path = member.file(file::SETTINGS);
        let text = settings::with_members(&directory.read(&path)?, &members, member == founder);
        staging.write(&path, &text.map_err(|why| format!("{}: {why}", directory.path(&path).display()))?)?;
    }
    for member in &members {
        staging.replace(&member.file(file::SETTINGS))?;
    }
    directory.set_aside(host)
}

/// Keeps each host's key, so that replacing one file renews a running node.
fn renew(directory: &Directory, aliases: &[Alias]) -> Result<String, String> {
    let hosts = directory.hosts()?;
    host::check_list(&hosts, &[], aliases)?;
    let authority = Authority::with_key(&directory.read(file::CA_KEY)?)?;
    let staging = directory.stage()?;
    for host in &hosts {
        let mut names = directory.names_of(host)?;
        names.extend(host.names(aliases));
        let certificate = host.file(file::CERTIFICATE);
        let key = host.file(file::KEY);
        staging.write(&certificate, &authority.issue(host, &names, &directory.read(&key)?)?)?;
        let staged = staging.directory().path(&certificate);
        certificates::verify(staged, directory.path(&key), directory.path(host.file(file::CA)))?;
    }
    if directory.has(file::CLIENT_KEY) {
        staging.write(file::CLIENT_CERTIFICATE, &authority.issue_to_client(&directory.read(file::CLIENT_KEY)?)?)?;
        staging.replace(file::CLIENT_CERTIFICATE.as_ref())?;
    }
    for host in &hosts {
        staging.replace(&host.file(file::CERTIFICATE))?;
    }
    Ok(instructions::for_renewal(directory, &hosts))
}

/// What is the same in each host's folder.
struct SharedFiles {
    /// The settings, before [`settings::for_host`] fits them to a host.
    template: String,
    /// The names and contents of the other files.
    files: Vec<(&'static str, String)>,
}

impl SharedFiles {
    fn read(directory: &Directory, template: String, users: Option<String>) -> Result<Self, String> {
        let mut files = vec![(file::INSTALLER, include_str!("install.sh").to_owned())];
        for name in [file::PASSWORD, file::SECRET, file::CA] {
            files.push((name, directory.read(name)?));
        }
        files.extend(users.map(|users| (file::USERS, users)));
        Ok(Self { template, files })
    }
}

struct NewHosts<'a> {
    hosts: &'a [Host],
    /// Empty, or one for each host.
    zones: &'a [String],
    aliases: &'a [Alias],
    /// The hosts that a new one asks for admission.
    members: &'a [Host],
}

impl NewHosts<'_> {
    /// Writes each host's folder, and checks that a node would accept it. Every certificate gets `common_names`.
    fn write(
        &self,
        staging: &Staging<'_>,
        shared: &SharedFiles,
        (authority, common_names): (&Authority, &Names),
        founder: Option<&Host>,
    ) -> Result<(), String> {
        let staged = staging.directory();
        for (index, host) in self.hosts.iter().enumerate() {
            for (name, content) in &shared.files {
                staging.write(host.file(name), content)?;
            }
            let key = certificates::generate_key()?;
            let mut names = common_names.clone();
            names.extend(host.names(self.aliases));
            staging.write(host.file(file::KEY), &key)?;
            staging.write(host.file(file::CERTIFICATE), &authority.issue(host, &names, &key)?)?;
            let path = |name| staged.path(host.file(name));
            certificates::verify(path(file::CERTIFICATE), path(file::KEY), path(file::CA))?;

            let place = settings::Place {
                host,
                zone: self.zones.get(index).map_or("", String::as_str),
                members: self.members,
                is_founder: founder == Some(host),
            };
            staging.write(host.file(file::SETTINGS), &settings::for_host(&shared.template, &place)?)?;
            let settings = staged.settings_of(host).map_err(|error| staging.with_final_paths(&error))?;
            if let Some(paths) = sandbox::further_paths(&settings)? {
                staging.write(host.file(file::WRITABLE_PATHS), &paths)?;
            }
        }
        Ok(())
    }
}

fn random_secret() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

fn warn_of_gaps(report: &Report, hosts: &[Host]) {
    let mut warnings: Vec<String> = report.warnings().collect();
    if hosts.len() < 3 {
        warnings.push(TOO_FEW_HOSTS.into());
    }
    if report.value("backup.target").is_none() {
        warnings.push("without --backup, the mesh takes no backups".into());
    }
    for warning in warnings {
        complain(format_args!("warning: {warning}"));
    }
}
