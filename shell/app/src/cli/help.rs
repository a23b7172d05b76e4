//! The top-level help, which lists the commands in groups.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Observe",
        &[
            "status",
            "device",
            "busiest",
            "certificates",
            "alarms",
            "session",
            "logins",
            "drops",
            "trace",
            "usage",
            "audit",
            "health",
        ],
    ),
    (
        "Tenants and access",
        &[
            "tenant",
            "plan",
            "user",
            "enrollment",
            "rule",
            "limit",
            "ban",
            "revoke",
            "erase",
            "identity",
            "host",
            "service",
            "authenticator",
            "authz",
            "passwd",
        ],
    ),
    (
        "Messages and data",
        &["pub", "sub", "publish", "request", "retained", "history", "stream", "group", "connector"],
    ),
    ("Configuration", &["apply", "export", "listener", "config", "reload", "limits", "import"]),
    (
        "Administration",
        &[
            "context", "token", "operator", "branding", "cluster", "drain", "nats", "backup", "backups",
            "restore",
        ],
    ),
    ("Troubleshooting", &["doctor", "bench", "soak", "record", "replay", "salvage"]),
    ("Installation", &["install-nats-server", "man", "completion"]),
];

const SHARED_FLAGS: &str = "\
Options of the commands that use the admin API, before or after the command:
  -t, --tenant <NAME>    The tenant
      --context <NAME>   The broker, as `mast context` names it
      --watch[=SECONDS]  Repeat a command that only reads
      --json             Print JSON";

pub(super) fn grouped(command: Command) -> Command {
    // Scripts read the commands from "Commands:" to the next empty line, so the groups have none between them.
    let mut list = "Commands:\n".to_owned();
    for (title, names) in GROUPS {
        list += &format!(" {title}:\n");
        for one in names.iter().filter_map(|name| command.find_subcommand(name)) {
            list += &format!(
                "  {:<21}{}\n",
                one.get_name(),
                one.get_about().map(ToString::to_string).unwrap_or_default()
            );
        }
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\n{SHARED_FLAGS}\n\nOptions of the broker:\n{{options}}\n"
    );
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn every_command_is_in_one_group() {
        let command = crate::cli::Cli::command();
        let visible = command.get_subcommands().filter(|one| !one.is_hide_set());
        let mut names = Vec::from_iter(visible.map(clap::Command::get_name));
        let mut grouped = Vec::from_iter(super::GROUPS.iter().flat_map(|(_, names)| names.iter().copied()));
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }
}
