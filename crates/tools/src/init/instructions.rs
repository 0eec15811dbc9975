//! The commands that `keyval init` prints. The text is a shell script, so all of it is safe to paste.
//!
//! Its steps are one list of commands joined by `&&`. A shell reads such a list whole before it runs
//! it, so `ssh` cannot swallow the rest of a script that comes from a pipe. A step that fails ends
//! the list, and the script fails.

use std::fmt::Display;

use keyval_client::USER_VARIABLE;

use super::certificates::HOST_DAYS;
use super::directory::{Directory, file};
use super::host::Host;
use crate::config::ADMINISTRATOR;

const INSTALL: &str = "Install the keyval package on each host. Then copy its folder there, and start the node:";

/// A comment, and the commands that it explains.
type Step = (String, Vec<String>);

pub(super) fn for_all_hosts(directory: &Directory) -> Result<String, String> {
    for_added_hosts(directory, &directory.hosts()?)
}

pub(super) fn for_added_hosts(directory: &Directory, hosts: &[Host]) -> Result<String, String> {
    Ok(variables(directory)? + &script(directory, vec![(INSTALL.into(), installations(directory, hosts, ""))]))
}

pub(super) fn for_departure(directory: &Directory, old: &Host, new: Option<&Host>) -> Result<String, String> {
    let mut steps = Vec::new();
    let mut others = directory.hosts()?;
    if let Some(new) = new {
        steps.push((INSTALL.into(), installations(directory, std::slice::from_ref(new), "")));
        others.retain(|host| host != new);
    }
    let retirement = format!("keyval init {} --retire {old}", word(directory));
    steps.push((
        format!("Take {old} out of the mesh. If it still runs, uninstall keyval there afterwards:"),
        vec![retirement],
    ));
    let update = format!("Take {old} out of the other hosts' settings. Their nodes are not restarted:");
    steps.push((update, installations(directory, &others, "")));
    Ok(variables(directory)? + &script(directory, steps))
}

pub(super) fn for_renewal(directory: &Directory, hosts: &[Host]) -> String {
    let comment =
        format!("The new certificates last {HOST_DAYS} days. Running nodes load them once they are installed:");
    script(directory, vec![(comment, installations(directory, hosts, " --certificate"))])
}

/// The steps, and the check of their result.
fn script(directory: &Directory, steps: Vec<Step>) -> String {
    let mut text = String::new();
    for (comment, commands) in steps.into_iter().filter(|(_, commands)| !commands.is_empty()) {
        text += &format!("# {comment}\n");
        text.extend(commands.iter().map(|command| format!("{command} &&\n")));
    }
    text + &format!("# Check the result:\nkeyval init {} --check\n", word(directory))
}

/// The command that lets the tools connect to whichever host is up.
fn variables(directory: &Directory) -> Result<String, String> {
    let addresses = directory.hosts()?.iter().map(|host| directory.address_of(host)).collect::<Result<Vec<_>, _>>()?;
    let path = |name: &str| word(directory.path(name).display());
    let has_administrator = directory.has(file::ADMINISTRATOR_PASSWORD);
    let password = if has_administrator { file::ADMINISTRATOR_PASSWORD } else { file::PASSWORD };
    let mut variables = vec![
        format!("KEYVAL_AT={}", word(format_args!("rediss://{}", addresses.join(",")))),
        format!("KEYVAL__TLS__CA={}", path(file::CA)),
        format!("KEYVAL__CLIENT__PASSWORD_FILE={}", path(password)),
    ];
    variables.extend(has_administrator.then(|| format!("{USER_VARIABLE}={ADMINISTRATOR}")));
    let mut needs = format!("{} and a login", file::CA);
    if directory.has(file::CLIENT_CERTIFICATE) {
        variables.push(format!("KEYVAL__TLS__CERT={}", path(file::CLIENT_CERTIFICATE)));
        variables.push(format!("KEYVAL__TLS__KEY={}", path(file::CLIENT_KEY)));
        needs += &format!(", with a certificate such as {}", file::CLIENT_CERTIFICATE);
    }
    Ok(format!(
        "# Let `keyval ctl` and the other tools connect. Applications need {needs}.\nexport {}\n\n",
        variables.join(" ")
    ))
}

/// A command for each host. The copy and the installation are apart, so that sudo can ask for a password.
fn installations(directory: &Directory, hosts: &[Host], option: &str) -> Vec<String> {
    let command = |host: &Host| {
        let folder = word(directory.path(host.to_string()).display());
        format!(
            "tar -C {folder} -cf - . | ssh {host} 'mkdir -p keyval-init && tar -C keyval-init -xf -' &&\n  \
             ssh -t {host} 'sudo sh keyval-init/{}{option} && rm -r keyval-init'",
            file::INSTALLER
        )
    };
    hosts.iter().map(command).collect()
}

/// Quotes text as one word of a shell command.
fn word(text: impl Display) -> String {
    let text = text.to_string();
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-:,".contains(letter)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
