//! The commands that `keyval init` prints. The text is a shell script, so all of it is safe to paste.

use std::fmt::Display;

use keyval_client::USER_VARIABLE;

use super::certificates::HOST_DAYS;
use super::directory::{Directory, file};
use super::host::Host;

const INSTALL: &str = "# Install the keyval package on each host. Then copy its folder there, and start the node:";

/// `administrator` is the user for the tools, if the default user may lack permissions.
pub(super) fn for_new_mesh(
    directory: &Directory,
    hosts: &[Host],
    administrator: Option<&str>,
) -> Result<String, String> {
    let address = hosts[0].with_port(directory.settings_of(&hosts[0])?.client.listen.port());
    let password = if administrator.is_some() { file::ADMINISTRATOR_PASSWORD } else { file::PASSWORD };
    let mut variables = vec![
        format!("KEYVAL_AT={}", word(format_args!("rediss://{address}"))),
        format!("KEYVAL__TLS__CA={}", word(directory.path(file::CA).display())),
        format!("KEYVAL__CLIENT__PASSWORD_FILE={}", word(directory.path(password).display())),
    ];
    variables.extend(administrator.map(|user| format!("{USER_VARIABLE}={user}")));
    Ok(format!(
        "{}\n# Let `keyval ctl` and the other tools connect. Applications need the files {} and {}.\nexport {}\n",
        for_added_hosts(directory, hosts),
        file::PASSWORD,
        file::CA,
        variables.join(" ")
    ))
}

pub(super) fn for_added_hosts(directory: &Directory, hosts: &[Host]) -> String {
    let commands = installations(directory, hosts, "");
    format!("{INSTALL}\n{commands}\n# Check the result:\nkeyval init {} --check\n", word(directory))
}

pub(super) fn for_renewal(directory: &Directory, hosts: &[Host]) -> String {
    let commands = installations(directory, hosts, " --certificate");
    format!(
        "# The new certificates last {HOST_DAYS} days. Running nodes load them once they are installed:\n{commands}"
    )
}

/// A command for each host. The copy and the installation are apart, so that sudo can ask for a password.
fn installations(directory: &Directory, hosts: &[Host], option: &str) -> String {
    let command = |host: &Host| {
        let folder = word(directory.path(host.to_string()).display());
        format!(
            "tar -C {folder} -cf - . | ssh {host} 'mkdir -p keyval-init && tar -C keyval-init -xf -' &&\n  \
             ssh -t {host} 'sudo sh keyval-init/{}{option} && rm -r keyval-init'\n",
            file::INSTALLER
        )
    };
    hosts.iter().map(command).collect()
}

/// Quotes text as one word of a shell command.
fn word(text: impl Display) -> String {
    let text = text.to_string();
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "/._-:".contains(letter)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
