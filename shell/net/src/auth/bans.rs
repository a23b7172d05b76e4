//! Client bans, by client id, client id pattern, user name or network. A ban applies to one tenant or to all, and may
//! expire.
//!
//! Bans come from three sources: the configuration, the admin API and flapping detection. Each source replaces only its
//! own bans. Bans are checked twice: before authentication, so that a banned address costs no password hash, and after
//! it, when the tenant and user are known.

use mast_base::sync::lock;
use mast_config::ban_match::{BanCandidate, BanKind};
use mast_config::bans::{Ban, Banned};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;

use mast_core::time::Wall;

use super::stored_bans::StoredBans;
use mast_obs::Metrics;

/// Maximum number of flapping bans. Any client can cause one, so at the limit a new ban evicts an old one.
const MAX_FLAPPING: usize = 1000;

/// Where a ban comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BanSource {
    Configuration,
    Administration,
    /// Set automatically because the client reconnected too often.
    Flapping,
}

/// All bans, indexed for lookup. A client id or user has at most one ban per source and tenant, so the lists are short.
#[derive(Default)]
struct Index {
    clients: HashMap<String, Vec<Arc<Ban>>>,
    users: HashMap<String, Vec<Arc<Ban>>>,
    /// Network and pattern bans, which need a linear scan. They are grouped by tenant, so that one tenant's bans do not
    /// slow down another's logins. Bans for all tenants use the empty string, which is not a valid tenant name.
    scanned: HashMap<String, Vec<Arc<Ban>>>,
}

impl Index {
    fn new<'a>(bans: impl Iterator<Item = &'a Ban>) -> Index {
        let mut index = Index::default();
        for ban in bans {
            let ban = Arc::new(ban.clone());
            let list = match &ban.who {
                Banned::Client(id) => index.clients.entry(id.clone()).or_default(),
                Banned::User(user) => index.users.entry(user.clone()).or_default(),
                Banned::Pattern(_) | Banned::Address(_) => {
                    index.scanned.entry(ban.tenant.clone().unwrap_or_default()).or_default()
                }
            };
            list.push(ban);
        }
        index
    }

    fn find(&self, suspect: &BanCandidate<'_>, now: Wall) -> Option<&Arc<Ban>> {
        let by_client = self.clients.get(suspect.client_id).into_iter().flatten();
        let by_user = suspect.user.and_then(|user| self.users.get(user)).into_iter().flatten();
        let scanned =
            ["", suspect.tenant.unwrap_or_default()].into_iter().filter_map(|of| self.scanned.get(of));
        scanned.flatten().chain(by_client).chain(by_user).find(|ban| ban.holds(suspect, now))
    }
}

/// The bans from all sources.
#[derive(Default)]
pub struct Bans {
    lists: Mutex<BTreeMap<BanSource, Vec<Ban>>>,
    /// Of `lists`. Each change rebuilds it.
    index: ArcSwap<Index>,
    /// The bans of the admin API. They can be many, so they change one at a time and are not in `lists`.
    stored: RwLock<StoredBans>,
    refused: [AtomicU64; BanKind::ALL.len()],
    /// Number of flapping bans issued so far, used to generate their ids.
    flapping_ban_count: AtomicU64,
    /// See [`Bans::evictions`].
    evictions: AtomicU64,
}

impl Bans {
    fn update(&self, edit: impl FnOnce(&mut BTreeMap<BanSource, Vec<Ban>>)) {
        let mut lists = lock(&self.lists);
        edit(&mut lists);
        self.index.store(Arc::new(Index::new(lists.values().flatten())));
    }

    /// Replaces all bans from `source`.
    pub fn replace(&self, source: BanSource, bans: Vec<Ban>) {
        self.update(|lists| {
            lists.insert(source, bans);
        });
        if source == BanSource::Administration {
            *self.stored_mut() = StoredBans::default();
        }
    }

    fn stored(&self) -> RwLockReadGuard<'_, StoredBans> {
        self.stored.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn stored_mut(&self) -> RwLockWriteGuard<'_, StoredBans> {
        self.stored.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or removes one ban of the admin API.
    pub fn set_stored(&self, id: &str, ban: Option<Ban>) {
        match ban {
            Some(ban) => self.stored_mut().insert(ban),
            None => self.stored_mut().remove(id),
        }
    }

    /// Announces that the shards are about to be searched for banned clients.
    pub fn begin_eviction(&self) {
        self.evictions.fetch_add(1, std::sync::atomic::Ordering::Release);
    }

    /// The number of such searches so far.
    pub fn evictions(&self) -> u64 {
        self.evictions.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Replaces all bans of the admin API.
    pub fn replace_stored(&self, bans: impl Iterator<Item = Ban>) {
        let mut stored = StoredBans::default();
        bans.for_each(|ban| stored.insert(ban));
        std::mem::swap(&mut *self.stored_mut(), &mut stored);
    }

    /// The number of API bans with the tenant of `ban`, and an active one that also has its target.
    pub fn stored_like(&self, ban: &Ban, now: Wall) -> (usize, Option<Arc<Ban>>) {
        self.stored().like(ban, now)
    }

    /// The IDs of up to `max` API bans that have expired.
    pub fn expired(&self, now: Wall, max: usize) -> Vec<String> {
        self.stored().expired(now).take(max).map(str::to_owned).collect()
    }

    /// The active ban with this ID, and its source.
    pub fn get(&self, id: &str, now: Wall) -> Option<(BanSource, Ban)> {
        let stored = self.stored().get(id).map(|ban| (BanSource::Administration, Ban::clone(ban)));
        stored.or_else(|| self.listed(|ban| ban.id == id).pop()).filter(|(_, ban)| ban.is_active(now))
    }

    fn listed(&self, which: impl Fn(&Ban) -> bool) -> Vec<(BanSource, Ban)> {
        let lists = lock(&self.lists);
        let all = lists.iter().flat_map(|(source, bans)| bans.iter().map(|ban| (*source, ban)));
        all.filter(|(_, ban)| which(ban)).map(|(source, ban)| (source, ban.clone())).collect()
    }

    /// The active bans of one tenant, or all of them, with their sources.
    pub fn list_of(&self, tenant: Option<&str>, now: Wall) -> Vec<(BanSource, Arc<Ban>)> {
        let listed = self.listed(|ban| tenant.is_none() || ban.tenant.as_deref() == tenant);
        let stored = self.stored().list(tenant).into_iter().map(|ban| (BanSource::Administration, ban));
        let all = listed.into_iter().map(|(source, ban)| (source, Arc::new(ban))).chain(stored);
        all.filter(|(_, ban)| ban.is_active(now)).collect()
    }

    /// Adds a flapping ban, replacing any with the same tenant and target. Also removes expired flapping bans.
    pub fn flapping(&self, mut ban: Ban, now: Wall) {
        ban.id = format!("flapping.{}", self.flapping_ban_count.fetch_add(1, Ordering::Relaxed) + 1);
        self.update(|lists| {
            let list = lists.entry(BanSource::Flapping).or_default();
            list.retain(|old| old.is_active(now) && !old.same(&ban));
            if list.len() >= MAX_FLAPPING {
                // The tenant with the most bans loses its oldest.
                let mut counts = std::collections::HashMap::<_, usize>::new();
                list.iter().for_each(|old| *counts.entry(&old.tenant).or_default() += 1);
                let most = counts.values().max();
                let oldest = list.iter().position(|old| counts.get(&old.tenant) == most);
                list.remove(oldest.unwrap_or(0));
            }
            list.push(ban);
        });
    }

    /// Removes the flapping bans for which `which` returns true.
    pub fn lift(&self, which: impl Fn(&Ban) -> bool) {
        if lock(&self.lists).get(&BanSource::Flapping).is_some_and(|bans| bans.iter().any(&which)) {
            self.update(|lists| lists.entry(BanSource::Flapping).or_default().retain(|ban| !which(ban)));
        }
    }

    /// The active bans, with their sources.
    pub fn list(&self, now: Wall) -> Vec<(BanSource, Ban)> {
        self.list_of(None, now).into_iter().map(|(source, ban)| (source, Arc::unwrap_or_clone(ban))).collect()
    }

    /// Whether there are no bans, in which case callers can skip the lookup.
    pub fn is_empty(&self) -> bool {
        let index = self.index.load();
        index.clients.is_empty()
            && index.users.is_empty()
            && index.scanned.is_empty()
            && self.stored().is_empty()
    }

    /// Returns an active ban that matches the client.
    pub fn find(&self, suspect: &BanCandidate<'_>, now: Wall) -> Option<Arc<Ban>> {
        let find = |suspect: &BanCandidate<'_>| {
            self.index
                .load()
                .find(suspect, now)
                .cloned()
                .or_else(|| self.stored().find(suspect, now).cloned())
        };
        find(suspect).or_else(|| {
            // A ban may name the user as it logs in.
            let login = [suspect.tenant?, suspect.user?].join(":");
            find(&BanCandidate { user: Some(&login), ..*suspect })
        })
    }

    /// Like [`Bans::find`], for a connecting client: a match is counted in `mast_banned_total`.
    pub fn refuses(&self, suspect: &BanCandidate<'_>, now: Wall) -> Option<Arc<Ban>> {
        let ban = self.find(suspect, now)?;
        self.refused[ban.kind() as usize].fetch_add(1, Ordering::Relaxed);
        Some(ban)
    }

    /// Registers the `mast_banned_total` metric.
    pub fn register(self: &Arc<Self>, metrics: &Metrics) {
        let bans = Arc::clone(self);
        metrics.register(move |out| {
            for kind in BanKind::ALL {
                let help = "Clients refused because of a ban, by kind of ban.";
                let n = bans.refused[kind as usize].load(Ordering::Relaxed);
                out.counter("mast_banned_total", help, &[("kind", kind.as_str())], n);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mast_core::authz::Network;

    const NOW: Wall = Wall(1000);

    fn ban(tenant: Option<&str>, who: Banned, until: Option<u64>) -> Ban {
        let (tenant, until) = (tenant.map(str::to_owned), until.map(Wall));
        Ban { id: String::new(), tenant, who, until, reason: String::new() }
    }

    fn client<'a>(tenant: Option<&'a str>, id: &'a str, user: Option<&'a str>) -> BanCandidate<'a> {
        BanCandidate { tenant, client_id: id, user, address: Some([192, 0, 2, 7].into()) }
    }

    fn bans(list: Vec<Ban>) -> Bans {
        let bans = Bans::default();
        bans.replace(BanSource::Configuration, list);
        bans
    }

    #[test]
    fn each_kind_of_ban_matches_only_its_target() {
        let find = |who: Banned, suspect: BanCandidate<'_>| {
            bans(vec![ban(None, who, None)]).find(&suspect, NOW).is_some()
        };
        let id = |text: &str| Banned::Client(text.to_owned());
        assert!(
            find(id("dev1"), client(None, "dev1", None)) && !find(id("dev1"), client(None, "dev12", None))
        );
        assert!(
            !find(id("dev*"), client(None, "dev12", None)),
            "a literal `*` in a banned client id must not match other clients"
        );
        let like = |text: &str| Banned::Pattern(text.to_owned());
        assert!(
            find(like("dev*"), client(None, "dev12", None))
                && !find(like("dev*"), client(None, "xdev", None))
        );
        let user = |text: &str| Banned::User(text.to_owned());
        assert!(find(user("u"), client(None, "c", Some("u"))) && !find(user("u"), client(None, "u", None)));
        let net = |text: &str| Banned::Address(Network::parse(text).expect("a network"));
        assert!(find(net("192.0.2.0/24"), client(None, "c", None)));
        assert!(!find(net("192.0.3.0/24"), client(None, "c", None)));
        assert!(
            !find(net("0.0.0.0/0"), BanCandidate { client_id: "c", ..BanCandidate::default() }),
            "a unix socket"
        );
    }

    #[test]
    fn a_tenant_ban_applies_only_once_the_client_is_known_to_be_in_that_tenant() {
        let bans = bans(vec![ban(Some("acme"), Banned::Client("c".into()), None)]);
        assert!(bans.find(&client(Some("acme"), "c", None), NOW).is_some());
        assert!(bans.find(&client(Some("globex"), "c", None), NOW).is_none());
        assert!(bans.find(&client(None, "c", None), NOW).is_none());
        let like = |tenant, text: &str| ban(tenant, Banned::Pattern(text.into()), None);
        bans.replace(BanSource::Administration, vec![like(Some("acme"), "a*"), like(None, "z*")]);
        let found = |tenant, id| bans.find(&client(tenant, id, None), NOW).is_some();
        assert!(found(Some("acme"), "a1") && found(Some("globex"), "z1") && found(None, "z1"));
        assert!(!found(Some("globex"), "a1") && !found(None, "a1"));
    }

    #[test]
    fn a_ban_expires_and_only_its_own_source_replaces_or_removes_it() {
        let who = || Banned::Client("c".to_owned());
        let bans = bans(vec![ban(None, who(), Some(1001))]);
        let found = |at| bans.find(&client(None, "c", None), Wall(at)).is_some();
        assert!(found(1000) && !found(1001));
        bans.flapping(ban(None, who(), None), NOW);
        bans.flapping(ban(None, who(), Some(2000)), NOW);
        assert!(found(1999) && !found(2000), "the second ban replaced the first");
        assert_eq!(bans.list(NOW).len(), 2);
        bans.replace(BanSource::Administration, Vec::new());
        bans.lift(|ban| ban.id == "flapping.1");
        assert!(found(1999), "the lifted ban had already been replaced");
        bans.lift(|ban| ban.id == "flapping.2");
        assert!(!found(1001) && found(1000));
        bans.replace(BanSource::Configuration, Vec::new());
        assert!(bans.is_empty());
    }

    #[test]
    fn the_number_of_flapping_bans_is_bounded() {
        let bans = Bans::default();
        for n in 0..=MAX_FLAPPING {
            bans.flapping(ban(None, Banned::Client(n.to_string()), None), NOW);
        }
        let found = |id: &str| bans.find(&client(None, id, None), NOW).is_some();
        assert_eq!(bans.list(NOW).len(), MAX_FLAPPING);
        assert!(!found("0") && found("1") && found(&MAX_FLAPPING.to_string()));
    }
}
