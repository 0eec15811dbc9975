//! Goes from `keyval init` to a running mesh by the commands that it prints.

use std::process::Command;

use crate::support::{BINARY, in_checkout, run, take_turn, try_run};

/// Runs a script with `tests/deployment/hosts.sh`, and returns its output. None if this user cannot make namespaces.
fn at_the_desk(script: &str) -> Option<String> {
    if try_run(Command::new("unshare").args(["--net", "--mount", "--pid", "--fork", "ip", "link"])).is_err() {
        assert!(std::env::var_os("CI").is_none(), "CI requires namespaces");
        eprintln!("skipped: needs root and iproute2");
        return None;
    }
    let _turn = take_turn();
    Some(run(Command::new(in_checkout("tests/deployment/hosts.sh")).args([BINARY, script])))
}

/// The first command of the manual's page on installation that begins with `start`.
fn from_the_manual(start: &str) -> String {
    let page = std::fs::read_to_string(in_checkout("docs/install.md")).unwrap();
    let line = page.lines().map(str::trim).find(|line| line.starts_with(start)).expect("the manual has the command");
    line.split(" #").next().unwrap().to_owned()
}

#[test]
fn the_printed_commands_give_three_hosts_with_tls_a_password_and_a_backup_and_later_a_fourth() {
    let [create, add, renew] =
        ["--hosts", "--add", "--renew"].map(|action| from_the_manual(&format!("keyval init mesh {action}")));
    // These hosts reach no object store.
    let (create, _bucket) = create.split_once(" --backup ").expect("the manual names a backup target last");
    let script = format!(
        r#"fails() {{ if "$@" 2>&1; then exit 1; fi; }}
        {create} --backup /var/backups/keyval > commands
        fails keyval init mesh --check --wait 1s
        . ./commands
        echo '{{"key": "color", "value": "blue"}}' | keyval ctl import -
        ssh a 'ls /var/backups/keyval' > backups; ssh b 'ls /var/backups/keyval' >> backups; ssh c 'ls /var/backups/keyval' >> backups
        grep keyval-2 backups
        fails env -u KEYVAL__CLIENT__PASSWORD_FILE keyval ctl status
        fails env -u KEYVAL__TLS__CA keyval ctl --at b:6234 status

        {add} > commands
        . ./commands
        keyval ctl --at rediss://10.78.0.4:6234 export - | grep color

        {renew} --alias b=new.test > commands
        fails keyval init mesh --check --wait 1s
        cat commands | bash
        served() {{ openssl s_client -connect b:6234 -CAfile mesh/ca.crt -verify_hostname new.test -verify_return_error < /dev/null; }}
        served > /dev/null

        keyval init other --hosts a,b,c > commands
        fails bash commands
        ssh a 'cat /etc/keyval/secret' | cmp - mesh/secret"#
    );
    let Some(output) = at_the_desk(&script) else { return };
    for expected in [
        "the mesh is not ready: a: ",
        "Its 3 hosts accept TLS and the password.\nThe last backup is /var/backups/keyval/keyval-",
        "NOAUTH",
        "Its 4 hosts accept",
        "a: it presents another certificate",
        "password has other contents",
    ] {
        assert!(output.contains(expected), "{expected} is missing from:\n{output}");
    }
}

#[test]
fn the_users_of_a_redis_server_work_in_the_prepared_mesh() {
    let script = r#"printf 'port 6379\nuser default off\nuser shop on >pw ~shop:* +@all\nrename-command FLUSHALL ""\n' > redis.conf
        keyval init "the operator's mesh" --hosts a,b,c --from-redis redis.conf > commands
        . ./commands
        keyval ctl status
        printf 'PING\r\nAUTH shop pw\r\nSET shop:1 x\r\nSET other x\r\nFLUSHALL\r\nQUIT\r\n' |
            openssl s_client -quiet -connect c:6234 -CAfile "$KEYVAL__TLS__CA" | cut -d ' ' -f 1 | tr -d '\r' | xargs"#;
    let Some(output) = at_the_desk(script) else { return };
    assert!(output.contains("accept TLS and its users; the default user is off"), "{output}");
    assert!(output.contains("-NOAUTH +OK +OK -NOPERM -NOPERM +OK"), "{output}");
}

#[test]
fn the_printed_commands_replace_a_dead_host_remove_another_and_reinstall_a_lost_mesh() {
    let [replace, remove, commands] =
        ["--replace", "--remove", "--commands"].map(|action| from_the_manual(&format!("keyval init mesh {action}")));
    let script = format!(
        r#"printf 'user default on >own ~* &* +@all\n' > users.acl
        keyval init mesh --hosts a,b,c --acl users.acl --backup /var/mounted/backups --set tls.require_client_cert=true \
            --set placement.spread=never > commands
        . ./commands
        ssh a 'cat /etc/systemd/system/keyval.service.d/*'
        echo '{{"key": "color", "value": "blue"}}' | keyval ctl import -

        destroy a
        keyval ctl nodes
        {replace} | bash
        keyval ctl export - | grep color
        {remove} | bash
        keyval ctl export - | grep color
        keyval ctl --json nodes | grep -o '"name": *"[a-z]*"' | cut -d '"' -f 4 | sort | xargs echo roster:

        destroy b c d
        {commands} > commands
        . ./commands
        keyval ctl status"#
    );
    let Some(output) = at_the_desk(&script) else { return };
    for expected in [
        "ReadWritePaths=\"-/var/mounted/backups\"",
        "Its 3 hosts accept TLS and the password.",
        "Without data, because placement.spread is never: ",
        "a has left the mesh.",
        "roster: b d\n",
    ] {
        assert!(output.contains(expected), "{expected} is missing from:\n{output}");
    }
    assert_eq!(output.matches("Its 2 hosts accept").count(), 2, "{output}");
}

#[test]
fn the_printed_commands_drain_down_to_one_copy_only_after_the_factor_is_lowered() {
    let script = r#"keyval init mesh --hosts a,b > commands
        . ./commands
        keyval init mesh --remove b > commands
        if bash commands 2>&1; then exit 1; fi
        keyval ctl config set replication.factor 1
        bash commands"#;
    let Some(output) = at_the_desk(script) else { return };
    let refusal = output.find("leaves only one copy").expect(&output);
    assert!(output.find("b has left the mesh.") > Some(refusal), "{output}");
}

#[test]
fn one_host_under_two_names_is_refused() {
    let script = "if keyval init mesh --hosts a,b,10.78.0.1 2>&1; then exit 1; fi";
    let Some(output) = at_the_desk(script) else { return };
    assert!(output.contains("a and 10.78.0.1 are the same host"), "{output}");
}
