//! The stored type of each kind in `with_resource_kinds!`, whose consumers need them all in scope.

pub(crate) use super::alarms::AlarmsObject;
pub(crate) use super::authenticators::{AuthenticatorObject, ChainObject};
pub(crate) use super::bans::BanObject;
pub(crate) use super::connectors::ConnectorObject;
pub(crate) use super::drops::{DropsObject, RecentDropsObject};
pub(crate) use super::enrollments::{EnrolledObject, EnrollmentObject, SerialObject};
pub(crate) use super::listeners::ListenerObject;
pub(crate) use super::plans::{AssignmentObject, PlanObject, SetupObject};
pub(crate) use super::restores::RestoreObject;
pub(crate) use super::rotations::RotationObject;
pub(crate) use super::rules::RulesObject;
pub(crate) use super::services::{ServiceGroupObject, ServiceObject};
pub(crate) use super::shared_connectors::{MemberObject, SharedConnectorObject};
pub(crate) use super::tenant_identity::{ClaimObject, IdentityObject};
pub(crate) use mast_base::model::declared::{GroupObject, StreamObject};
pub(crate) use mast_base::model::erasure::ErasureObject;
pub(crate) use mast_base::model::operators::{BrandingObject, LoginObject, OperatorObject};
pub(crate) use mast_base::model::records::{
    AuditObject, LimitObject, MarkObject, TenantObject, TokenObject, UserObject,
};
pub(crate) use mast_base::model::switches::*;
