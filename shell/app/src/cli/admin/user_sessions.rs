//! The sessions of users. A connection outlives its user's password, so the commands that end logins say what remains.

use super::http::escape;
use super::report::counted;
use super::{Failure, Job, confirm};
use mast_api::sessions::SessionView;
use std::collections::BTreeSet;
use std::io::IsTerminal;

pub(super) struct UserSessions {
    path: String,
    connected: Vec<String>,
    offline: usize,
}

impl UserSessions {
    /// `base` is the tenant's path.
    pub fn find(job: &Job, base: &str, users: &[String]) -> Result<UserSessions, Failure> {
        let path = format!("{base}/sessions");
        let query = if let [user] = users { format!("?user={}", escape(user)) } else { String::new() };
        let users = BTreeSet::from_iter(users.iter().map(String::as_str));
        let mut sessions: Vec<SessionView> = job.all(&format!("{path}{query}"), u64::MAX)?;
        sessions.retain(|session| session.user.as_deref().is_some_and(|user| users.contains(user)));
        let connected = sessions.iter().filter(|session| session.connected);
        let connected = Vec::from_iter(connected.map(|session| session.client.clone()));
        Ok(UserSessions { path, offline: sessions.len() - connected.len(), connected })
    }

    /// Returns how many clients it has disconnected.
    pub fn disconnect(&self, job: &Job) -> Result<usize, Failure> {
        let mut count = 0;
        for client in &self.connected {
            let path = format!("{}/{}", self.path, escape(client));
            match job.client.send("POST", &format!("{path}/disconnect"), &()) {
                Ok(_) => count += 1,
                Err(failure)
                    if job.client.exists(&path)? && job.client.read::<SessionView>(&path)?.connected =>
                {
                    return Err(failure);
                }
                // It has left by itself.
                Err(_) => {}
            }
        }
        job.report(format!("disconnected {}", counted(count, "client")));
        Ok(count)
    }

    /// Says what remains of users that can no longer log in. In a terminal, it offers to disconnect their clients.
    pub fn offer_to_disconnect(&self, job: &Job) -> Result<(), Failure> {
        if self.offline > 0 {
            job.report(format!(
                "kept {}; `mast session delete` removes one",
                counted(self.offline, "offline session")
            ));
        }
        if self.connected.is_empty() {
            return Ok(());
        }
        job.report(format!(
            "{} still connected, and can publish and receive; use --disconnect, or `mast session disconnect --user NAME`",
            if self.connected.len() == 1 { "1 client is".to_owned() } else { format!("{} clients are", self.connected.len()) }
        ));
        if std::io::stdin().is_terminal() && confirm("Disconnect now?").is_ok() {
            self.disconnect(job)?;
        }
        Ok(())
    }
}
