//! `mast enrollment`.

use super::args::{Access, seconds};
use super::http::escape;
use super::report::counted;
use super::{Job, given};
use crate::cli::Failure;
use clap::{Args, Subcommand};
use mast_admin::objects::enrollments::EnrollmentObject;
use mast_api::enrollments::{NewEnrollment, NewSerialAssignment, SerialAssignment};
use std::collections::BTreeMap;

const FACTORY: &str = "/api/v1/enrollments";

#[derive(Debug, Args)]
pub struct EnrollmentArgs {
    #[command(flatten)]
    access: Access,
    /// Tenant. Default: MAST_TENANT, then the token's tenant. Without any, the command is about factory codes.
    #[arg(short, long, global = true)]
    tenant: Option<String>,
    #[command(subcommand)]
    command: EnrollmentCommand,
}

#[derive(Debug, Subcommand)]
enum EnrollmentCommand {
    /// List a tenant's enrollments, or the factory ones.
    List,
    /// Show an enrollment, without its code.
    Show {
        /// Enrollment name.
        name: String,
    },
    /// Create an enrollment, and print its code.
    Create {
        /// Enrollment name. Devices log in as `_enroll:NAME`.
        name: String,
        /// The most devices that it enrolls. Default: 1, or for a factory code each assigned serial number.
        #[arg(long, value_name = "COUNT")]
        uses: Option<u64>,
        /// Lifetime, in seconds or with units, such as 7d. Default: unlimited.
        #[arg(long, value_name = "DURATION", value_parser = seconds)]
        expires_in: Option<u64>,
        /// The groups of each new user, separated by commas.
        #[arg(long, value_delimiter = ',')]
        groups: Vec<String>,
        /// An attribute of each new user, as NAME=VALUE; may be repeated.
        #[arg(long, value_name = "NAME=VALUE")]
        attribute: Vec<String>,
        /// Free-form description.
        #[arg(long, default_value = "")]
        description: String,
    },
    /// Delete an enrollment. The devices that it has enrolled can still log in.
    Delete {
        /// Enrollment name.
        name: String,
    },
    /// Let a serial number enroll into the tenant with a factory code.
    Assign {
        /// Name of the factory enrollment.
        name: String,
        /// The device's client ID.
        serial: String,
    },
    /// Remove the assignment of a serial number. Its user stays.
    Unassign {
        /// Name of the factory enrollment.
        name: String,
        /// The device's client ID.
        serial: String,
    },
    /// List the serial numbers of a factory enrollment.
    Assignments {
        /// Name of the factory enrollment.
        name: String,
    },
}

fn parse_attributes(texts: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut attributes = BTreeMap::new();
    for text in texts {
        let (name, value) = text
            .split_once('=')
            .ok_or_else(|| Failure::usage(format!("--attribute {text}: write NAME=VALUE")))?;
        attributes.insert(name.to_owned(), value.to_owned());
    }
    Ok(attributes)
}

fn assignments_of(name: &str) -> String {
    format!("{FACTORY}/{}/assignments", escape(name))
}

fn assignment_of(name: &str, serial: &str) -> String {
    format!("{}/{}", assignments_of(name), escape(serial))
}

fn assign(job: &Job, path: &str, tenant: String) -> Result<(), Failure> {
    let was_waiting = job.client.read::<SerialAssignment>(path).is_ok_and(|former| !former.enrolled);
    job.change_with("PUT", path, &NewSerialAssignment { tenant }, |assignment: SerialAssignment| {
        let SerialAssignment { serial, tenant, enrolled } = assignment;
        if enrolled {
            format!("{serial} already has a user in the tenant {tenant}; to enroll it anew, delete that user and assign it again")
        } else if was_waiting {
            format!("nothing changed, because {serial} was already assigned to the tenant {tenant}")
        } else {
            format!("assigned {serial} to the tenant {tenant}")
        }
    })
}

pub fn run(args: EnrollmentArgs) -> Result<(), Failure> {
    let job = args.access.job()?;
    let tenant = job.tenant(args.tenant)?;
    let base = match &tenant {
        Some(tenant) => format!("/api/v1/tenants/{}/enrollments", escape(tenant)),
        None => FACTORY.to_owned(),
    };
    let path_of = |name: &str| format!("{base}/{}", escape(name));
    let label = |name: &str| match &tenant {
        Some(tenant) => format!("the enrollment {name} of the tenant {tenant}"),
        None => format!("the factory enrollment {name}"),
    };
    match args.command {
        EnrollmentCommand::List => {
            job.list(&base, &["name", "tenant", "state", "used", "uses", "expires", "description"], u64::MAX)
        }
        EnrollmentCommand::Show { name } => job.get(&path_of(&name)),
        EnrollmentCommand::Create { name, uses, expires_in, groups, attribute, description } => {
            let uses = uses.or(EnrollmentObject::default_uses(tenant.as_deref()));
            let devices =
                uses.map_or_else(|| "its assigned devices".to_owned(), |uses| counted(uses, "device"));
            let sentence = format!(
                "created {} for {devices}; its code is shown only now, and a device gets only the topics that a rule allows",
                label(&name)
            );
            let attributes = parse_attributes(&attribute)?;
            let body = NewEnrollment { name, description, uses, expires_in, groups, attributes };
            job.show(&job.client.send("POST", &base, &given(&body))?)?;
            job.report(sentence);
            Ok(())
        }
        EnrollmentCommand::Delete { name } => {
            let stays =
                if tenant.is_some() { "enrolled devices" } else { "enrolled devices and assignments" };
            job.remove(&path_of(&name), format!("deleted {}; its {stays} stay", label(&name)))
        }
        EnrollmentCommand::Assign { name, serial } => {
            let tenant = tenant.clone().ok_or_else(|| Failure::usage("name the device's tenant with -t"))?;
            assign(&job, &assignment_of(&name, &serial), tenant)
        }
        EnrollmentCommand::Unassign { name, serial } => {
            let sentence = format!("removed the assignment of {serial}; if it has enrolled, its user stays");
            job.remove(&assignment_of(&name, &serial), sentence)
        }
        EnrollmentCommand::Assignments { name } => {
            let mut all: Vec<SerialAssignment> = job.all(&assignments_of(&name), u64::MAX)?;
            all.retain(|assignment| tenant.as_ref().is_none_or(|tenant| *tenant == assignment.tenant));
            job.table(all, &["serial", "tenant", "enrolled"])
        }
    }
}
