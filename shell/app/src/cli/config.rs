//! `mast config check|show|reference`.

use clap::Subcommand;

use super::{ConfigArgs, Failure, print};
use crate::{banner, serve};
use mast_cluster::credentials::Credentials;
use mast_config::{EXIT_CONFIG, Role, reference};
use mast_net::auth::Checked;
use mast_net::listen::member_tls::MemberTls;

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check the configuration and the files it names; exit code 78 if the broker would not start with it, or single sign-on could not work.
    Check(ConfigArgs),
    /// Print all values as TOML.
    Show {
        #[command(flatten)]
        config: ConfigArgs,
        /// Show where each value comes from.
        #[arg(long)]
        origin: bool,
    },
    /// Print the reference of all keys (Markdown).
    Reference,
}

/// Runs the command. `before` holds the flags given before the subcommand.
pub fn run(command: ConfigCommand, before: ConfigArgs) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check(args) => check(args.merged_with(before)),
        ConfigCommand::Show { config, origin } => {
            let (_, layers) = config.merged_with(before).sources().load_layers().map_err(config_failure)?;
            print(mast_base::masking::mask_text(&reference::show(&layers, origin)).as_bytes())
        }
        ConfigCommand::Reference => print(reference::reference().as_bytes()),
    }
}

fn check(args: ConfigArgs) -> Result<(), Failure> {
    let config = args.sources().load().map_err(config_failure)?;
    let checked = Checked::read(&config).map_err(config_failure)?;
    serve::load_tls(&config).map_err(config_failure)?;
    mast_admin::access::oidc::check_files(&config.oidc).map_err(config_failure)?;
    if config.cluster.role != Role::AllInOne {
        Credentials::of(&config.cluster).map_err(config_failure)?;
    }
    if let Some(files) = MemberTls::of(&config.cluster) {
        files.inspect().map_err(config_failure)?;
    }
    let mut out = String::from("the configuration is valid\n");
    let backup_remark = crate::doctor::backup_problem(&config);
    let tenant_remark = mast_config::tenant_references::remark(&config);
    let remarks = checked.remarks().into_iter().chain(banner::advice(&config));
    for remark in remarks.chain(backup_remark).chain(tenant_remark) {
        out.push_str("remark: ");
        out.push_str(&remark);
        out.push('\n');
    }
    print(out.as_bytes())
}

fn config_failure(error: impl std::fmt::Display) -> Failure {
    Failure { message: error.to_string(), code: EXIT_CONFIG }
}
