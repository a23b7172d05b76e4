//! Looks up services, their tenants and their groups.

use super::{Kind, State};
use crate::objects::services::{ServiceGroupObject, ServiceObject};
use mast_core::declared::service_group;
use mast_jobs::membership::{Choice, Membership, Phase, Work};

impl State {
    pub fn services(&self) -> impl Iterator<Item = &ServiceObject> {
        ServiceObject::table(self).values().map(|stored| &stored.value)
    }

    pub fn service(&self, name: &str) -> Option<&ServiceObject> {
        self.get::<ServiceObject>(&[name]).map(|stored| &stored.value)
    }

    /// The groups of all services in all tenants.
    pub fn service_groups(&self) -> impl Iterator<Item = &ServiceGroupObject> {
        ServiceGroupObject::table(self).values().map(|stored| &stored.value)
    }

    /// The order of the group with this name and filter, if that is a service's.
    pub fn service_group_order(&self, group: &str, filter: &str) -> Option<String> {
        let service = self.services().find(|service| service_group(&service.name, filter) == group);
        service.map(|service| service.order.clone())
    }

    /// Whether a service may reach a tenant of this name. The tenant need not exist.
    pub fn is_selected(&self, service: &ServiceObject, tenant: &str) -> bool {
        !self.is_being_deleted(tenant) && service.selector.selects(tenant, self.plan_name_of(tenant))
    }

    pub(crate) fn is_being_deleted(&self, tenant: &str) -> bool {
        self.tenants.get(&vec![tenant.to_owned()]).is_some_and(|stored| stored.value.ending)
    }

    fn service_group_phase(&self, tenant: &str, service: &str, filter: &str) -> Option<Phase> {
        self.get::<ServiceGroupObject>(&[tenant, service, filter]).map(|stored| stored.value.phase)
    }

    pub(crate) fn service_membership(&self, tenant: &str, name: &str, filter: &str) -> Membership {
        let choice = match self.service(name) {
            None => Choice::Deleted,
            Some(service)
                if service.topics.iter().any(|own| own == filter) && self.is_selected(service, tenant) =>
            {
                Choice::Selected
            }
            Some(_) => Choice::Excluded,
        };
        Membership { choice, phase: self.service_group_phase(tenant, name, filter), work: Work::Pending }
    }

    /// Whether a service that selects the tenant could miss its messages.
    pub(crate) fn lacks_service_group(&self, tenant: &str) -> bool {
        self.services().filter(|service| self.is_selected(service, tenant)).any(|service| {
            let mut filters = service.topics.iter();
            filters
                .any(|filter| self.service_group_phase(tenant, &service.name, filter) != Some(Phase::Active))
        })
    }
}
