//! Decides whether a device may enroll, and what that stores. It performs no I/O.

use super::State;
use crate::objects::enrollments::{EnrolledObject, EnrollmentObject, SerialObject};
use mast_base::model::records::{Object, TenantObject, UserObject};
use mast_core::identity::Enrolled;
use mast_net::auth::enrollment::{Request, Verdict, WRONG_CODE};
use std::collections::{BTreeMap, BTreeSet};
use subtle::ConstantTimeEq;

pub(crate) const USER_EXISTS: &str = "a user with this name already exists";
const USED_UP: &str = "the code has no uses left";
const EXPIRED: &str = "the code has expired";
const UNASSIGNED: &str = "the serial number is not assigned to a tenant";
const SERIAL_USED: &str = "the serial number has enrolled before; assign it again";
const DISABLED: &str = "the device's user is disabled";
const DELETING: &str = "the tenant is being deleted";

fn has_code(digest: &str, request: &Request) -> bool {
    digest.as_bytes().ct_eq(request.digest.as_bytes()).into()
}

impl State {
    /// The enrollment with the request's name and code.
    fn enrollment_of(&self, request: &Request) -> Option<&EnrollmentObject> {
        let key = EnrollmentObject::key(request.tenant.as_deref(), &request.name);
        self.get::<EnrollmentObject>(&key)
            .map(|stored| &stored.value)
            .filter(|enrollment| enrollment.tenant == request.tenant && has_code(&enrollment.digest, request))
    }

    /// Only a factory code has assignments.
    fn serial_of(&self, request: &Request) -> Option<&SerialObject> {
        if request.tenant.is_some() {
            return None;
        }
        self.get::<SerialObject>(&[request.name.as_str(), request.serial.as_str()])
            .map(|stored| &stored.value)
    }

    /// `None` unless a device has created this user.
    pub(crate) fn enrolled_as(&self, tenant: &str, user: &str) -> Option<Enrolled> {
        let enrollment = &self.get::<EnrolledObject>(&[tenant, user])?.value.enrollment;
        let assignment = self.get::<SerialObject>(&[enrollment.as_str(), user]).map(|stored| &stored.value);
        let is_assigned =
            assignment.is_some_and(|assignment| assignment.is_used && assignment.tenant == tenant);
        Some(if is_assigned { Enrolled::Assigned } else { Enrolled::SelfNamed })
    }

    pub(crate) fn decide_enrollment(&self, request: &Request, now: u64) -> Verdict {
        let enrollment = self.enrollment_of(request);
        let serial = self.serial_of(request);
        let Some(tenant) = request.tenant.clone().or_else(|| serial.map(|serial| serial.tenant.clone()))
        else {
            return Verdict::Refused {
                tenant: None,
                why: if enrollment.is_some() { UNASSIGNED } else { WRONG_CODE },
            };
        };
        let name = [tenant.as_str(), request.serial.as_str()];
        let user = self.get::<UserObject>(&name).map(|stored| &stored.value);
        let is_repeated = self.get::<EnrolledObject>(&name).is_some_and(|stored| {
            stored.value.enrollment == request.name && has_code(&stored.value.digest, request)
        });
        let is_deleting =
            self.get::<TenantObject>(&[tenant.as_str()]).is_some_and(|stored| stored.value.ending);
        let why = match (user, enrollment) {
            _ if is_deleting => DELETING,
            (Some(user), _) if is_repeated && user.enabled => return Verdict::Enrolled { tenant },
            (Some(_), _) if is_repeated => DISABLED,
            (_, None) => WRONG_CODE,
            (_, Some(enrollment)) if enrollment.has_expired(now) => EXPIRED,
            (_, Some(enrollment)) if enrollment.is_used_up() => USED_UP,
            (Some(_), Some(_)) => USER_EXISTS,
            (None, Some(_)) if serial.is_some_and(|serial| serial.is_used) => SERIAL_USED,
            (None, Some(_)) => return Verdict::New { tenant },
        };
        Verdict::Refused { tenant: Some(tenant), why }
    }
}

/// The records of one new device.
pub(crate) struct NewDevice {
    pub user: UserObject,
    pub enrolled: EnrolledObject,
    pub serial: Option<SerialObject>,
}

/// The devices that one commit adds to a tenant.
pub(crate) struct Intake<'a> {
    state: &'a State,
    tenant: &'a str,
    now: u64,
    serials: BTreeSet<String>,
    /// The enrollments that have been used, with their new counts.
    enrollments: BTreeMap<Vec<String>, EnrollmentObject>,
}

impl<'a> Intake<'a> {
    pub fn new(state: &'a State, tenant: &'a str, now: u64) -> Intake<'a> {
        Intake { state, tenant, now, serials: BTreeSet::new(), enrollments: BTreeMap::new() }
    }

    /// Adds a device, unless the state refuses it, or an earlier one has taken its serial number or the last use. That one
    /// may still fail to be stored, so `None` is not a refusal.
    pub fn add(&mut self, request: &Request, hash: String, created: u64) -> Option<NewDevice> {
        let verdict = self.state.decide_enrollment(request, self.now);
        if !matches!(&verdict, Verdict::New { tenant } if tenant == self.tenant)
            || self.serials.contains(&request.serial)
        {
            return None;
        }
        let stored = self.state.enrollment_of(request)?;
        let enrollment = self.enrollments.entry(stored.name()).or_insert_with(|| stored.clone());
        if enrollment.is_used_up() {
            return None;
        }
        enrollment.used += 1;
        self.serials.insert(request.serial.clone());
        Some(NewDevice {
            user: UserObject {
                tenant: self.tenant.to_owned(),
                name: request.serial.clone(),
                hash,
                client_id: Some("%u".to_owned()),
                client_type: None,
                attributes: stored.attributes.clone(),
                groups: stored.groups.clone(),
                superuser: false,
                enabled: true,
                created,
                needs_prefix: false,
                replaced_hashes: Vec::new(),
                password_history: Vec::new(),
            },
            enrolled: EnrolledObject {
                tenant: self.tenant.to_owned(),
                user: request.serial.clone(),
                enrollment: stored.name.clone(),
                digest: stored.digest.clone(),
            },
            serial: self
                .state
                .serial_of(request)
                .map(|serial| SerialObject { is_used: true, ..serial.clone() }),
        })
    }

    pub fn into_enrollments(self) -> Vec<EnrollmentObject> {
        self.enrollments.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{Kind, Stored};

    const EXPIRY: u64 = 1000;

    fn put<T: Kind>(state: &mut State, value: T) {
        T::table_mut(state).insert(value.name(), Stored { value, revision: 1 });
    }

    fn state_with(tenant: Option<&str>, uses: Option<u64>) -> State {
        let mut state = State::default();
        let enrollment = EnrollmentObject {
            tenant: tenant.map(str::to_owned),
            name: "kit".into(),
            digest: "right".into(),
            uses,
            expires: Some(EXPIRY),
            ..EnrollmentObject::default()
        };
        put(&mut state, enrollment);
        state
    }

    fn request(tenant: Option<&str>, digest: &str, serial: &str) -> Request {
        Request {
            tenant: tenant.map(str::to_owned),
            name: "kit".into(),
            digest: digest.into(),
            serial: serial.into(),
        }
    }

    /// Stores one commit for the tenant `acme`, and returns the names of its users.
    fn commit(state: &mut State, requests: &[Request]) -> Vec<String> {
        let mut intake = Intake::new(state, "acme", 0);
        let devices =
            Vec::from_iter(requests.iter().filter_map(|request| intake.add(request, String::new(), 0)));
        for enrollment in intake.into_enrollments() {
            put(state, enrollment);
        }
        let mut names = Vec::new();
        for NewDevice { user, enrolled, serial } in devices {
            names.push(user.name.clone());
            put(state, user);
            put(state, enrolled);
            if let Some(serial) = serial {
                put(state, serial);
            }
        }
        names
    }

    fn outcome(state: &State, request: &Request, now: u64) -> &'static str {
        match state.decide_enrollment(request, now) {
            Verdict::New { .. } => "new",
            Verdict::Enrolled { .. } => "enrolled",
            Verdict::Refused { why, .. } => why,
        }
    }

    #[test]
    fn one_commit_exceeds_no_use_count_and_has_no_serial_number_twice() {
        let requests = ["a", "a", "b", "c"].map(|serial| request(Some("acme"), "right", serial));
        let mut state = state_with(Some("acme"), Some(2));
        assert_eq!(commit(&mut state, &requests), ["a", "b"]);
        assert!(commit(&mut state, &requests).is_empty());
        assert_eq!(outcome(&state, &requests[3], 0), USED_UP);
    }

    #[test]
    fn an_enrolled_device_outlasts_its_code_but_a_new_one_needs_it() {
        let mut state = state_with(Some("acme"), None);
        let first = request(Some("acme"), "right", "a");
        let second = request(Some("acme"), "right", "b");
        commit(&mut state, std::slice::from_ref(&first));
        assert_eq!(outcome(&state, &second, EXPIRY - 1), "new");
        assert_eq!(outcome(&state, &second, EXPIRY), EXPIRED);
        assert_eq!(outcome(&state, &request(Some("acme"), "wrong", "a"), 0), WRONG_CODE);
        assert_eq!(outcome(&state, &request(Some("other"), "right", "b"), 0), WRONG_CODE);
        EnrollmentObject::table_mut(&mut state).clear();
        assert_eq!(outcome(&state, &first, EXPIRY), "enrolled");
        assert_eq!(outcome(&state, &second, 0), WRONG_CODE);
    }

    #[test]
    fn a_user_that_the_code_has_not_created_is_neither_replaced_nor_reachable() {
        let mut state = state_with(Some("acme"), None);
        let device = request(Some("acme"), "right", "a");
        commit(&mut state, std::slice::from_ref(&device));
        EnrolledObject::table_mut(&mut state).clear();
        assert_eq!(outcome(&state, &device, 0), USER_EXISTS);
    }

    #[test]
    fn a_factory_code_enrolls_each_assigned_serial_number_once_and_into_its_tenant() {
        let mut state = state_with(None, None);
        for (serial, tenant) in [("a", "acme"), ("b", "other")] {
            let value = SerialObject {
                enrollment: "kit".into(),
                serial: serial.into(),
                tenant: tenant.into(),
                is_used: false,
            };
            put(&mut state, value);
        }
        let requests = ["a", "b", "c"].map(|serial| request(None, "right", serial));
        assert_eq!(commit(&mut state, &requests), ["a"]);
        assert_eq!(state.decide_enrollment(&requests[1], 0), Verdict::New { tenant: "other".into() });
        assert_eq!(outcome(&state, &requests[2], 0), UNASSIGNED);
        state.users.clear();
        assert_eq!(outcome(&state, &requests[0], 0), SERIAL_USED);
    }
}
