//! `mast plan`, and the access to a plan that `--plan` gives other commands.

use super::args::Access;
use super::http::escape;
use super::report::counted;
use super::switches::PlanSwitches;
use super::{Job, given, show};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_api::declared::DeclaredSettings;
use serde_json::{Value, json};

const PLANS: &str = "/api/v1/plans";

#[derive(Debug, Args)]
pub struct PlanArgs {
    #[command(flatten)]
    access: Access,
    #[command(subcommand)]
    command: PlanCommand,
}

#[derive(Debug, Subcommand)]
enum PlanCommand {
    /// List plans.
    List,
    /// Show a plan with all its settings.
    Show {
        /// Plan name.
        name: String,
    },
    /// Create a plan. Fill it with --plan of `mast limit`, `mast rule`, `mast stream` and `mast group`.
    Create {
        /// Plan name.
        name: String,
        /// Free-form description.
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Change a plan.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Set {
        /// Plan name.
        name: String,
        /// Free-form description.
        #[arg(long, group = "change")]
        description: Option<String>,
        #[command(flatten)]
        switches: PlanSwitches,
    },
    /// Delete a plan that no tenant has.
    Delete {
        /// Plan name.
        name: String,
    },
}

/// The plan that a command applies to, instead of a tenant.
#[derive(Debug, Args)]
pub struct PlanArg {
    /// Use this plan instead of a tenant. A change applies to all its tenants.
    #[arg(long, global = true, value_name = "NAME")]
    plan: Option<String>,
}

impl PlanArg {
    /// Reads the plan, if one is named. `tenant` is the value of `--tenant`.
    pub(super) fn select<'a>(&self, job: &'a Job, tenant: Option<&str>) -> Result<Option<Plan<'a>>, Failure> {
        match (&self.plan, tenant) {
            (Some(_), Some(_)) => Err(Failure::usage("give either --plan or --tenant")),
            (Some(name), None) => Plan::read(job, name).map(Some),
            (None, _) => Ok(None),
        }
    }
}

pub(super) fn path_of(name: &str) -> String {
    format!("{PLANS}/{}", escape(name))
}

/// A plan as it was before the command.
pub(super) struct Plan<'a> {
    job: &'a Job,
    name: String,
    view: Value,
}

impl<'a> Plan<'a> {
    fn read(job: &'a Job, name: &str) -> Result<Plan<'a>, Failure> {
        Ok(Plan { job, name: name.to_owned(), view: job.client.get(&path_of(name))? })
    }

    pub fn field(&self, name: &str) -> &Value {
        &self.view[name]
    }

    /// A limit, stream or group.
    pub fn entry(&self, kind: &str, name: &str) -> Result<&Value, Failure> {
        let found = self.field(&format!("{kind}s")).get(name);
        found.ok_or_else(|| Failure::new(format!("the plan {} has no {kind} {name:?}", self.name)))
    }

    /// Prints its limits, streams or groups.
    pub fn list(&self, kind: &str, columns: &[&str]) -> Result<(), Failure> {
        let mut rows = Vec::new();
        for (name, entry) in self.field(&format!("{kind}s")).as_object().into_iter().flatten() {
            let mut row = entry.clone();
            row["name"] = json!(name);
            rows.push(row);
        }
        self.job.table(rows, columns)
    }

    /// Sends a PATCH, and says what it did.
    pub fn change(&self, body: &Value, sentence: &str) -> Result<(), Failure> {
        let changed = self.job.client.send("PATCH", &path_of(&self.name), body)?;
        if changed["revision"] == self.view["revision"] {
            self.job.report(format!(
                "plan {}: nothing changed, because it already had these settings",
                self.name
            ));
        } else {
            let tenants = counted(&changed["tenants"], "tenant");
            self.job.report(format!("plan {} with {tenants}: {sentence}", self.name));
        }
        if self.job.json {
            return self.job.show(&changed);
        }
        for warning in changed["warnings"].as_array().into_iter().flatten() {
            eprintln!("mast: warning: {}", show::cell(warning));
        }
        Ok(())
    }

    /// Changes one limit, stream or group. Null removes it.
    pub fn change_entry(&self, kind: &str, name: &str, value: Value, sentence: &str) -> Result<(), Failure> {
        let field = format!("{kind}s");
        self.change(&json!({ field: { name: value } }), sentence)
    }

    /// Adds a stream or group.
    pub fn declare(&self, kind: &str, name: &str, change: &DeclaredSettings) -> Result<(), Failure> {
        if self.entry(kind, name).is_ok() {
            return Err(Failure::new(format!(
                "this {kind} already exists; change it with `mast {kind} set`"
            )));
        }
        self.change_entry(kind, name, json!(change.settings), &format!("created the {kind} {name}"))
    }

    /// Changes some settings of a stream or group.
    pub fn update(&self, kind: &str, name: &str, change: &DeclaredSettings) -> Result<(), Failure> {
        self.entry(kind, name)?;
        self.change_entry(kind, name, json!(change.settings), &format!("updated the {kind} {name}"))
    }

    /// Removes a stream or group.
    pub fn withdraw(&self, kind: &str, name: &str) -> Result<(), Failure> {
        self.entry(kind, name)?;
        let sentence = format!("removed the {kind} {name}; each tenant keeps its own with its messages");
        self.change_entry(kind, name, Value::Null, &sentence)
    }
}

pub fn run(args: PlanArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    match args.command {
        PlanCommand::List => job.list(PLANS, &["name", "tenants", "description"], u64::MAX),
        PlanCommand::Show { name } => job.get(&path_of(&name)),
        PlanCommand::Create { name, description } => {
            let body = json!({ "name": name, "description": description });
            job.change("POST", PLANS, &body, format!("created the plan {name}"))
        }
        PlanCommand::Set { name, description, switches } => {
            let mut parts = Vec::new();
            if description.is_some() {
                parts.push("changed the description".to_owned());
            }
            let mut body = given(&json!({ "description": description }));
            for (switch, state) in switches.0 {
                parts.push(format!("turned {} {state}", switch.name()));
                body[switch.name()] = json!(state == "on");
            }
            Plan::read(&job, &name)?.change(&body, &parts.join(" and "))
        }
        PlanCommand::Delete { name } => job.remove(&path_of(&name), format!("deleted the plan {name}")),
    }
}
