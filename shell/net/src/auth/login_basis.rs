//! The part of the configuration that a connection's login rests on. A reload that withdraws it ends the connection.

use super::hash::StoredHash;
use super::logins::Logins;
use std::sync::Arc;

/// The line of a password file that has accepted a login.
#[derive(Debug)]
pub struct FileLogin {
    /// The tenant whose file applies, if it has one.
    tenant: Option<Box<str>>,
    user: Box<str>,
    hash: Arc<StoredHash>,
}

impl FileLogin {
    /// The line for a CONNECT's user name on a listener of `listener_tenant`. `None` for a stored or unknown user.
    pub fn find(logins: &Logins, listener_tenant: Option<&str>, name: &str) -> Option<FileLogin> {
        let (tenant, user) = logins.resolve(listener_tenant, name);
        let credential = logins.find(tenant, user);
        if !credential.known || (credential.owner.is_some() && !logins.has_file_of(&credential)) {
            return None;
        }
        let tenant = credential.owner.as_deref().or(tenant).map(Box::from);
        Some(FileLogin { tenant, user: user.into(), hash: credential.hash? })
    }

    /// Why the files in `logins` no longer have this line. Passwords are not kept, so any new hash counts as a new password.
    pub(super) fn withdrawal(&self, logins: Option<&Logins>) -> Option<&'static str> {
        let file = logins.and_then(|logins| logins.file_for(self.tenant.as_deref()));
        match file.and_then(|file| file.find(&self.user)) {
            None => Some("the user is no longer in the password file"),
            Some(hash) if Arc::ptr_eq(hash, &self.hash) || hash.to_string() == self.hash.to_string() => None,
            Some(_) => Some("the user's password has changed in the password file"),
        }
    }
}

/// An anonymous login, or one by a password file.
#[derive(Debug)]
pub struct LoginBasis {
    pub listener: Arc<str>,
    /// `None` if the client is anonymous.
    pub file_login: Option<FileLogin>,
}

impl LoginBasis {
    /// `None` if the client is anonymous.
    pub fn user(&self) -> Option<&str> {
        self.file_login.as_ref().map(|login| &*login.user)
    }
}
