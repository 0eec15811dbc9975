//! `keyval init`: prepares the files of a secured mesh, with a folder for each host.
//!
//! The folders are the only state. A later run reads the hosts, their settings and their certificates' names from
//! them, so an operator's edits carry over to an added host.

mod certificates;
mod check;
mod directory;
mod host;
mod instructions;
mod settings;

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use keyval_os::output::{complain, hexadecimal, print_file};

use self::certificates::{Authority, Names};
use self::directory::{Directory, Staging, file};
use self::host::{Alias, Host};
use crate::config::{ADMINISTRATOR, MeshSource, Report};

/// Arguments of `keyval init`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").required(true).args(["hosts", "add", "renew", "check"])))]
#[command(
    after_help = "No file in DIR is ever replaced, except the hosts' certificates by --renew. Keep DIR private: it \
                        has the secrets and the CA's key."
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
    /// Issue a new certificate to each host.
    #[arg(long)]
    renew: bool,
    /// Wait until all hosts form one healthy mesh, which has a backup if it should. Exits with 1 otherwise.
    #[arg(long)]
    check: bool,
    /// How long --check waits.
    #[arg(long, value_name = "DURATION", default_value = "2m", conflicts_with_all = ["hosts", "add", "renew"])]
    wait: humantime::Duration,
    /// The rack or availability zone of each host, in the same order.
    #[arg(long, value_name = "ZONE,...", value_delimiter = ',', conflicts_with_all = ["renew", "check"])]
    zones: Vec<String>,
    /// A further name or address for the certificate of one host, or of all, such as a load balancer's.
    #[arg(long = "alias", value_name = "[HOST=]NAME", conflicts_with = "check")]
    aliases: Vec<Alias>,
    #[command(flatten)]
    choices: Choices,
}

/// The settings of a new mesh.
#[derive(Debug, Args)]
#[group(id = "choices", multiple = true, conflicts_with_all = ["add", "renew", "check"])]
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
        check::run(&directory, arguments.wait.into())?
    } else if arguments.renew {
        renew(&directory, &arguments.aliases)?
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
    if directory.has(file::SECRET) {
        return Err(format!("{directory} already has the files of a mesh; use --add or --renew, or another directory"));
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
    let new_hosts = NewHosts { hosts, zones, aliases, members: hosts, common_names: Names::loopback() };
    new_hosts.write(&staging, &shared, &authority, hosts.first())?;
    staging.commit()?;

    warn_of_gaps(&report, hosts);
    instructions::for_new_mesh(directory, hosts, directory.has(file::ADMINISTRATOR_PASSWORD).then_some(ADMINISTRATOR))
}

fn add(directory: &Directory, arguments: &Arguments) -> Result<String, String> {
    let Arguments { add: hosts, zones, aliases, .. } = arguments;
    host::check_list(hosts, zones, aliases)?;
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
    let members = [&existing[..], &hosts[..]].concat();

    let staging = directory.stage()?;
    NewHosts { hosts, zones, aliases, members: &members, common_names }.write(&staging, &shared, &authority, None)?;
    staging.commit()?;
    Ok(instructions::for_added_hosts(directory, hosts))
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
    /// The names that every certificate has.
    common_names: Names,
}

impl NewHosts<'_> {
    /// Writes each host's folder, and checks that a node would accept it.
    fn write(
        &self,
        staging: &Staging<'_>,
        shared: &SharedFiles,
        authority: &Authority,
        founder: Option<&Host>,
    ) -> Result<(), String> {
        let staged = staging.directory();
        for (index, host) in self.hosts.iter().enumerate() {
            for (name, content) in &shared.files {
                staging.write(host.file(name), content)?;
            }
            let key = certificates::generate_key()?;
            let mut names = self.common_names.clone();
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
            staged.settings_of(host).map_err(|error| staging.with_final_paths(&error))?;
        }
        Ok(())
    }
}

fn random_secret() -> String {
    hexadecimal(&rand::random::<[u8; 32]>())
}

fn warn_of_gaps(report: &Report, hosts: &[Host]) {
    let mut warnings: Vec<String> = report.warnings().collect();
    if hosts.len() < 3 {
        warnings.push("a mesh needs three hosts to survive the loss of one; add more with --add".into());
    }
    if report.value("memory.max").is_none() {
        warnings.push("without --memory, a node outside a container grows until the kernel kills it".into());
    }
    if report.value("backup.target").is_none() {
        warnings.push("without --backup, the mesh takes no backups".into());
    }
    for warning in warnings {
        complain(format_args!("warning: {warning}"));
    }
}
