//! `mast service`.

use super::args::{Access, TenantArg};
use super::dead_letters::{DeadLetters, Selection};
use super::http::{escape, parse};
use super::report::counted;
use super::{Job, given, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_core::identity::SERVICE_CONNECTOR_PREFIX;
use serde::Deserialize;
use serde_json::{Value, json};

const SERVICES: &str = "/api/v1/services";

#[derive(Debug, Args)]
pub struct ServiceArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: ServiceCommand,
}

#[derive(Debug, Args)]
struct ServiceFlags {
    /// Select these tenants. * stands for any text.
    #[arg(long, value_name = "PATTERN", value_delimiter = ',')]
    tenants: Option<Vec<String>>,
    /// Select the tenants of these plans.
    #[arg(long, value_name = "PLAN", value_delimiter = ',')]
    plans: Option<Vec<String>>,
    /// Queue these filters' messages for the service. It subscribes to each as +/FILTER.
    #[arg(long, value_name = "FILTER", value_delimiter = ',')]
    topics: Option<Vec<String>>,
    /// Allow other subscriptions within these filters. They are not durable.
    #[arg(long, value_name = "FILTER", value_delimiter = ',')]
    subscribe: Option<Vec<String>>,
    /// Allow publishing to these filters' topics, as TENANT/TOPIC.
    #[arg(long, value_name = "FILTER", value_delimiter = ',')]
    publish: Option<Vec<String>>,
    /// The messages that stay in order: topic, publisher, level:N (a topic level, from 1) or none. Default: topic.
    #[arg(long, value_name = "KEY")]
    order: Option<String>,
    /// The most messages that wait for each tenant and filter. Default: 1000000.
    #[arg(long, value_name = "COUNT")]
    max_messages: Option<u64>,
    /// The same in bytes. Default: 1GiB.
    #[arg(long, value_name = "SIZE")]
    max_size: Option<String>,
    /// Disconnect a replica that has messages and acknowledges none for this long. Default: 30s.
    #[arg(long, value_name = "DURATION")]
    ack_timeout: Option<String>,
}

#[derive(Debug, Args)]
struct InTenant {
    /// Service name.
    name: String,
    #[command(flatten)]
    scope: TenantArg,
}

impl InTenant {
    fn dead_letters<'a>(&self, job: &'a Job) -> Result<DeadLetters<'a>, Failure> {
        let connector = format!("{SERVICE_CONNECTOR_PREFIX}{}", self.name);
        let path = format!("{}/connectors/{}", self.scope.base(job)?, escape(&connector));
        Ok(DeadLetters { job, path, owner: format!("the service {}", self.name) })
    }
}

#[derive(Debug, Subcommand)]
enum ServiceCommand {
    /// List services.
    List,
    /// Show a service.
    Show {
        /// Service name.
        name: String,
    },
    /// Create a service, and print its secret. It logs in as _global:NAME.
    Create {
        /// Service name.
        name: String,
        #[command(flatten)]
        flags: ServiceFlags,
    },
    /// Change a service. A given list replaces the stored one, and '' empties it.
    Set {
        /// Service name.
        name: String,
        #[command(flatten)]
        flags: ServiceFlags,
    },
    /// Replace a service's secret, and close the connections that use the old one.
    Rotate {
        /// Service name.
        name: String,
    },
    /// List the oldest 100 of a tenant's messages that kept failing. --json includes the payloads.
    DeadLetters(InTenant),
    /// Send a tenant's dead letters to a connected backend again.
    Resend {
        #[command(flatten)]
        service: InTenant,
        #[command(flatten)]
        selection: Selection,
    },
    /// Delete a tenant's dead letters.
    Purge {
        #[command(flatten)]
        service: InTenant,
        #[command(flatten)]
        selection: Selection,
    },
    /// Delete a service and its backlog.
    Delete {
        /// Service name.
        name: String,
    },
}

/// The fields of a response that a command reports.
#[derive(Deserialize)]
struct Summary {
    selected: u64,
    revision: u64,
    #[serde(default)]
    warnings: Vec<Value>,
}

impl ServiceFlags {
    fn body(self) -> Value {
        let list = |items: Option<Vec<String>>| {
            items.map(|items| Vec::from_iter(items.into_iter().filter(|item| !item.is_empty())))
        };
        given(&json!({
            "tenants": list(self.tenants), "plans": list(self.plans), "topics": list(self.topics),
            "subscribe": list(self.subscribe), "publish": list(self.publish), "order": self.order,
            "max_messages": self.max_messages, "max_size": self.max_size, "ack_timeout": self.ack_timeout,
        }))
    }
}

fn path_of(name: &str) -> String {
    format!("{SERVICES}/{}", escape(name))
}

fn set(job: &Job, name: &str, flags: ServiceFlags) -> Result<(), Failure> {
    let body = flags.body();
    if body == json!({}) {
        return Err(Failure::usage("give at least one setting, such as --topics"));
    }
    let former: Summary = job.client.read(&path_of(name))?;
    let changed = job.client.send("PATCH", &path_of(name), &body)?;
    let summary: Summary = parse(&changed)?;
    if summary.revision == former.revision {
        job.report(format!("service {name}: nothing changed, because it already had these settings"));
    } else {
        job.report(format!(
            "updated the service {name}, which selects {}",
            counted(summary.selected, "tenant")
        ));
    }
    if job.json {
        return job.show(&changed);
    }
    for warning in &summary.warnings {
        eprintln!("mast: warning: {}", show::cell(warning));
    }
    Ok(())
}

pub fn run(args: ServiceArgs) -> Result<(), Failure> {
    let mut job = args.access.job()?;
    match args.command {
        ServiceCommand::List => {
            job.list(SERVICES, &["name", "selected", "topics", "publish", "source"], u64::MAX)
        }
        ServiceCommand::Show { name } => job.get(&path_of(&name)),
        ServiceCommand::Create { name, flags } => {
            if job.client.exists(&path_of(&name))? {
                return Err(Failure::new("this service already exists; change it with `mast service set`"));
            }
            job.client.revision = Some(0);
            let created = job.client.send("PUT", &path_of(&name), &flags.body())?;
            let tenants = counted(parse::<Summary>(&created)?.selected, "tenant");
            job.report(format!(
                "created the service {name}, which selects {tenants}; its secret is shown only now"
            ));
            job.show(&created)
        }
        ServiceCommand::Set { name, flags } => set(&job, &name, flags),
        ServiceCommand::Rotate { name } => {
            let changed = job.client.send("POST", &format!("{}/secret", path_of(&name)), &Value::Null)?;
            job.report(format!("replaced the secret of the service {name}; the new one is shown only now"));
            job.show(&changed)
        }
        ServiceCommand::DeadLetters(service) => service.dead_letters(&job)?.list(),
        ServiceCommand::Resend { service, selection } => service.dead_letters(&job)?.resend(selection),
        ServiceCommand::Purge { service, selection } => service.dead_letters(&job)?.purge(selection),
        ServiceCommand::Delete { name } => {
            job.remove(&path_of(&name), format!("deleted the service {name} and its backlog"))
        }
    }
}
