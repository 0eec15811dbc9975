//! Converts a sentinel.conf. Its ports, paths and logins are those of the Sentinel process, so they do not become settings.

use super::conversion::Conversion;
use super::listeners::parse_bind_address;
use super::report::Verdict;
use super::syntax::Directive;

impl Conversion {
    pub(super) fn sentinel(&mut self, directives: Vec<Directive>) -> Result<(), String> {
        let (mut names, mut first_monitor, mut is_open) = (Vec::new(), None, true);
        for directive in &directives {
            match (directive.name.as_str(), &directive.texts()?[..]) {
                ("sentinel", [option, arguments @ ..]) if option.eq_ignore_ascii_case("monitor") => {
                    let [name, _, _, _] = arguments else {
                        return Err(directive.error("expected monitor, a name, a host, a port and a quorum"));
                    };
                    names.push(*name);
                    first_monitor.get_or_insert(directive);
                    self.monitor(directive, &names)?;
                }
                ("sentinel", [option, _, password]) if option.eq_ignore_ascii_case("auth-pass") => {
                    if !self.has_login() {
                        self.report.convert(directive, "client.password", password)?;
                    }
                }
                _ if restricts_access(directive) => {
                    is_open = false;
                    let reason = "Discovery needs the login of a keyval user, unless you set sentinel.open_discovery.";
                    self.report.review(directive, reason);
                }
                _ => self.report.note(Verdict::Unnecessary, directive, "The mesh needs no Sentinel process."),
            }
        }
        if let Some(monitor) = first_monitor.filter(|_| is_open && self.has_login()) {
            let comment =
                "The Sentinel asked for no password, so its clients send none. This reveals the nodes' addresses.";
            self.report.set("sentinel.open_discovery", true, comment);
            let reason = "sentinel.open_discovery is on: anyone who reaches the client port learns the nodes' addresses without \
                          a login. Remove it if your clients can send a password to their sentinels.";
            self.report.review(monitor, reason);
        }
        Ok(())
    }

    /// Converts a `sentinel monitor` directive. `names` has the primary names seen so far, ending with this directive's.
    fn monitor(&mut self, directive: &Directive, names: &[&str]) -> Result<(), String> {
        if names.iter().any(|name| name.contains(',')) {
            return Err(directive.error("sentinel.names cannot hold a name with a comma"));
        }
        self.report
            .review(directive, "Give Sentinel clients the nodes' client ports as their sentinels (docs/clients.md).");
        if names.len() > 1 {
            self.report
                .review(directive, "All service names lead to the same data. Separate data needs separate meshes.");
        }
        self.report.convert(directive, "sentinel.names", names.join(","))
    }

    fn has_login(&self) -> bool {
        ["client.password", "acl.file"].iter().any(|key| self.report.value(key).is_some())
    }
}

fn restricts_access(directive: &Directive) -> bool {
    let has = |argument: &str| directive.arguments.iter().any(|it| it.eq_ignore_ascii_case(argument.as_bytes()));
    match directive.name.as_str() {
        "requirepass" | "aclfile" => !has(""),
        "bind" => !directive.list().is_ok_and(|addresses| addresses.into_iter().any(is_wildcard)),
        "protected-mode" => has("yes"),
        "user" => has("default") && !(has("on") && has("nopass")),
        _ => false,
    }
}

fn is_wildcard(address: &str) -> bool {
    parse_bind_address(address).is_some_and(|ip| ip.is_unspecified())
}
