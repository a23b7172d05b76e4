//! `mast session disconnect --user`.

use super::http::escape;
use super::report::counted;
use super::{Failure, Job};
use mast_api::sessions::SessionView;
use std::collections::BTreeSet;

pub(super) struct UserSessions {
    path: String,
    connected: Vec<String>,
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
        Ok(UserSessions { path, connected })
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
}
