//! Why a node would refuse to start, for the start itself and for `keyval node --check`.
//!
//! The check takes the steps of `process::open` in their read-only forms. It may run beside the node that it checks, so it writes
//! nothing, takes no lock and listens on no port.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use keyval_dictionary::Dictionary;
use keyval_dictionary::compatibility::Compatibility;
use keyval_messages::ownership::Role;
use keyval_settings::Settings;
use keyval_settings::show_size;
use keyval_storage::journal::{self, Journal};
use keyval_types::FeatureLevel;

use crate::actors::archive::directory;
use crate::actors::client::acl_actions;
use crate::actors::control::recovery;
use crate::actors::drained;
use crate::actors::host_limit;
use crate::actors::plain_size;
use crate::actors::rejoin;
use crate::actors::shared_data_dir;
use crate::actors::supervisor::WITNESS_CANNOT_FOUND;
use crate::io::sockets;
use crate::io::unix_socket::UnixSocket;

/// Returns the error with which a start would fail, as far as that does not depend on other nodes.
pub fn check(mut settings: Settings) -> Result<(), String> {
    keyval_settings::tls_files(&settings.tls)
        .map(|files| files.load())
        .transpose()
        .map_err(|error| error.to_string())?;
    if let Some(file) = &settings.node.drained_file
        && drained::check(file).map_err(|error| format!("node.drained_file = {}: {error}", file.display()))?
    {
        tracing::warn!("this node was drained, and idles while {} exists; nothing more is checked", file.display());
        return Ok(());
    }
    if settings.node.share_data_dir {
        shared_data_dir::find_own(&mut settings)?;
    }
    let is_running = journal::may_be_in_use(&settings.node.data_dir);
    if !settings.client.is_off {
        check_port("client.listen", settings.client.listen, is_running)?;
    }
    if !settings.cluster.is_off {
        check_port("cluster.listen", settings.cluster.listen, is_running)?;
    }
    settings.peer.listen = keyval_settings::peer_listen_address(&settings);
    check_port("peer.listen", settings.peer.listen, is_running)?;
    check_port("console.listen", settings.console.listen, is_running)?;
    let journal = Journal::open_copy(&settings.node.data_dir).map_err(|error| error.to_string())?;
    if let Some(path) = &settings.client.socket {
        allow_in_use("client.socket", path.display(), UnixSocket::check(path, &settings.node.data_dir), is_running)?;
    }
    reconcile(&mut settings, &journal)?;
    directory::check(&settings, &journal, is_running)
}

fn check_port(key: &str, address: SocketAddr, is_running: bool) -> Result<(), String> {
    allow_in_use(key, address, sockets::check_address(address), is_running)
}

/// An address in use is no error, because it may belong to the server that this node is about to replace.
fn allow_in_use(key: &str, address: impl Display, checked: io::Result<()>, is_running: bool) -> Result<(), String> {
    match checked {
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            if !is_running {
                tracing::warn!("{key} = {address} is in use; the node cannot start until it is free");
            }
            Ok(())
        }
        checked => checked.map_err(|error| format!("{key} = {address}: {error}")),
    }
}

/// Adjusts the settings of a node that is rejoining, and checks them against what the journal holds. Writes nothing.
pub fn reconcile(settings: &mut Settings, journal: &Journal) -> Result<(), String> {
    if journal.mesh().is_none() {
        rejoin::adjust_settings(settings)?;
        if settings.node.role == Role::Witness && settings.mesh.join.is_empty() {
            return Err(WITNESS_CANNOT_FOUND.into());
        }
    }
    let dictionary = recovery::committed_dictionary(&journal.recover().map_err(|error| error.to_string())?)?;
    if let Some(dictionary) = &dictionary {
        check_feature_level(dictionary.feature_level())?;
        host_limit::postpone(settings, dictionary);
        plain_size::check(settings, dictionary)?;
        check_first_memory_limit(settings, dictionary)?;
    }
    if settings.announces_only_loopback() && settings.has_remote_peers(&recovery::peer_addresses(journal)?) {
        // With a loopback address on the roster, the peers would drop their connections and dial themselves.
        return Err(
            "NoAddress: this host has no address that other nodes can reach; set peer.announce, or start again \
                    when the network is up"
                .into(),
        );
    }
    if settings.acl.file.is_empty() {
        return Ok(());
    }
    let will_be_loaded = dictionary.is_none_or(|dictionary| dictionary.users.is_unused());
    acl_actions::check_file(&settings.acl.file, will_be_loaded).map_err(|why| format!("acl.file: {why}"))
}

/// A mesh with the defaults of 0.2.0 has derived no `memory.max` from its containers, so its data may exceed one.
fn check_first_memory_limit(settings: &Settings, dictionary: &Dictionary) -> Result<(), String> {
    let is_new = dictionary.compatibility() == Compatibility::V0_2 && dictionary.config.max_memory.is_none();
    let evicts = dictionary.memory_rules().evicts(dictionary.config.eviction.unwrap_or(settings.memory.policy));
    if !is_new || !evicts || !settings.derives_memory_limit_unasked() {
        return Ok(());
    }
    Err(format!(
        "this node has had no memory limit, and would now evict keys above the {} that it derives from its container; set \
         memory.max to \"auto\" to accept that, to another size, or to \"0B\" for no limit",
        show_size(settings.memory.max)
    ))
}

fn check_feature_level(committed: FeatureLevel) -> Result<(), String> {
    let supported = FeatureLevel::HIGHEST;
    if committed <= supported {
        return Ok(());
    }
    Err(format!(
        "the mesh has committed feature level {committed}, but this node supports only level {supported}; upgrade this node"
    ))
}
