//! Password files in mosquitto's format: `user:hash` lines. As in Mosquitto, a repeated user or a line without a hash
//! is only a warning. Any other error refuses the file.

use std::{
    collections::HashMap,
    io::Write,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::hash::{HashProblem, StoredHash};
use mast_base::user_file::invisible::{self, Invisible};
use mast_base::user_file::{self, LineError};

/// A password file in memory.
#[derive(Debug, Default)]
pub struct PasswordFile {
    users: HashMap<String, Arc<StoredHash>>,
    /// The most expensive hash in the file. Passwords of unknown users are checked against it.
    decoy: Option<Arc<StoredHash>>,
    /// Number of users with an outdated hash scheme.
    weak: usize,
    warnings: Vec<String>,
}

/// Why a password file is refused.
#[derive(Debug, thiserror::Error)]
pub enum PasswordFileError {
    #[error("{}", user_file::describe(path, source))]
    Io { path: PathBuf, source: std::io::Error },
    #[error("{}:{line}: {problem}", path.display())]
    Line { path: PathBuf, line: usize, problem: LineProblem },
}

/// What is wrong with one line. Never contains the line's text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineProblem {
    #[error("expected user:hash")]
    NoColon,
    #[error("the user name is empty")]
    NoUser,
    #[error("this user is also on an earlier line")]
    Twice,
    #[error("{0}; set this password with `mast passwd FILE USER`")]
    Hash(#[from] HashProblem),
}

/// An invalid or misleading line. Never contains the line's text.
#[derive(Debug, thiserror::Error)]
pub enum Mistake {
    #[error(transparent)]
    Syntax(#[from] LineProblem),
    #[error(transparent)]
    Invisible(#[from] Invisible),
    #[error("only # starts a comment; this line would be a user who can log in")]
    FalseComment,
}

/// The user and hash of a line without surrounding spaces; `None` for a blank line or a comment.
fn split_line(line: &str) -> Result<Option<(&str, &str)>, LineProblem> {
    let line = invisible::trim_start(line);
    if line.is_empty() || line.starts_with('#') {
        return Ok(None);
    }
    match line.split_once(':').ok_or(LineProblem::NoColon)? {
        ("", _) => Err(LineProblem::NoUser),
        (user, hash) => Ok(Some((user.trim_ascii_end(), hash.trim()))),
    }
}

/// Rejects a user name that contains invisible characters or looks like a comment.
pub fn check_name(user: &str) -> Result<(), Mistake> {
    invisible::check(user)?;
    if user.starts_with(';') || user.starts_with("//") { Err(Mistake::FalseComment) } else { Ok(()) }
}

/// The user and hash of a line; `None` for a blank line or a comment.
pub fn parse_line(line: &str) -> Result<Option<(&str, StoredHash)>, Mistake> {
    let Some((user, hash)) = split_line(line)? else {
        invisible::check_comment(line)?;
        return Ok(None);
    };
    check_name(user)?;
    // Otherwise the line would be skipped as plain text, and an earlier password of the user would stay valid.
    if hash.contains('$') {
        invisible::check(hash)?;
    }
    Ok(Some((user, StoredHash::parse(hash).map_err(LineProblem::Hash)?)))
}

impl PasswordFile {
    /// Reads and parses a password file. An empty file is valid and accepts no user.
    pub fn read(path: &Path) -> Result<Self, PasswordFileError> {
        let unusable = |source| PasswordFileError::Io { path: path.to_owned(), source };
        let text = user_file::read_text(path).map_err(unusable)?;
        let (mut warnings, mut first) = (Vec::new(), None);
        let parsed = Self::parse_with(&text, |line, mistake| {
            let consequence = match mistake {
                Mistake::Syntax(LineProblem::Twice) => "the last line applies",
                Mistake::Syntax(LineProblem::Hash(HashProblem::UnknownScheme)) => "the line is ignored",
                _ => return Err((line, mistake)),
            };
            warnings.push(format!("{}:{line}: {mistake}; {consequence}", path.display()));
            first.get_or_insert((line, mistake));
            Ok(())
        });
        // Without a single valid user it is probably not a hashed password file at all.
        let parsed = parsed.and_then(|file| first.filter(|_| file.is_empty()).map_or(Ok(file), Err));
        parsed.map(|file| Self { warnings, ..file }).map_err(|(line, mistake)| match mistake {
            Mistake::Syntax(problem) => PasswordFileError::Line { path: path.to_owned(), line, problem },
            other => unusable(LineError { line, problem: other.into() }.into()),
        })
    }

    /// Parses a whole file. The error holds the line number and the problem.
    pub fn parse(text: &str) -> Result<Self, (usize, LineProblem)> {
        Self::parse_with(text, |line, mistake| match mistake {
            Mistake::Syntax(problem) => Err((line, problem)),
            Mistake::Invisible(_) | Mistake::FalseComment => Err((line, LineProblem::NoColon)),
        })
    }

    /// Problems that did not prevent reading, each with file and line.
    pub(super) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    fn parse_with<E>(text: &str, mut report: impl FnMut(usize, Mistake) -> Result<(), E>) -> Result<Self, E> {
        let mut file = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            let Some((user, hash)) =
                parse_line(line).or_else(|problem| report(number, problem).map(|()| None))?
            else {
                continue;
            };
            let hash = Arc::new(hash);
            // The operator controls this file, so the decoy's cost is not capped.
            file.offer_decoy(&hash);
            if file.add(user.to_owned(), hash).is_some() {
                report(number, LineProblem::Twice.into())?;
            }
        }
        Ok(file)
    }

    /// Builds a password file from tenants' stored users. If a name is repeated, the last entry applies. Hashes that
    /// are too expensive are not used as the decoy, because any tenant's login may be checked against it.
    pub fn of(users: impl IntoIterator<Item = (String, StoredHash)>) -> Self {
        let mut file = Self::default();
        for (user, hash) in users {
            let hash = Arc::new(hash);
            if !hash.is_too_expensive() {
                file.offer_decoy(&hash);
            }
            file.add(user, hash);
        }
        file
    }

    fn offer_decoy(&mut self, hash: &Arc<StoredHash>) {
        if self.decoy.as_ref().is_none_or(|d| d.cost_us() < hash.cost_us()) {
            self.decoy = Some(Arc::clone(hash));
        }
    }

    fn add(&mut self, user: String, hash: Arc<StoredHash>) -> Option<Arc<StoredHash>> {
        self.weak += usize::from(hash.is_weak());
        self.users.insert(user, hash)
    }

    /// The hash of a user's password.
    pub fn find(&self, user: &str) -> Option<&Arc<StoredHash>> {
        self.users.get(user)
    }

    /// The hash to check an unknown user's password against, so that an unknown user takes as long as a wrong password.
    /// It belongs to a real user, so the caller must ignore the result.
    pub fn decoy(&self) -> Option<&Arc<StoredHash>> {
        self.decoy.as_ref()
    }

    /// The user names, in arbitrary order.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    pub fn len(&self) -> usize {
        self.users.len()
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty()
    }

    /// Number of users whose hash is of an outdated kind.
    pub fn weak_hashes(&self) -> usize {
        self.weak
    }
}

/// A change to a password file.
pub enum Edit<'a> {
    /// Add the user or replace the hash.
    Set {
        user: &'a str,
        hash: &'a StoredHash,
    },
    Delete {
        user: &'a str,
    },
}

/// What an edit did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Edited {
    Added,
    Updated,
    Deleted,
    /// The user to delete was not there; nothing was written.
    NotFound,
}

/// Applies `edit` to the text of a password file, leaving comments and other lines as they are.
pub fn edit_text(text: &str, edit: &Edit<'_>) -> Result<(String, Edited), (usize, LineProblem)> {
    // Other problems are left alone, so that a file can be repaired one user at a time.
    for (number, line) in (1..).zip(text.lines()) {
        split_line(line).map_err(|problem| (number, problem))?;
    }
    let (user, new_line) = match edit {
        Edit::Set { user, hash } => (*user, Some(format!("{user}:{hash}"))),
        Edit::Delete { user } => (*user, None),
    };
    let mut out = String::with_capacity(text.len() + 160);
    let mut found = false;
    for line in text.lines() {
        let is_target = matches!(split_line(line), Ok(Some((name, _))) if name == user);
        let kept = if is_target { new_line.as_deref().filter(|_| !found) } else { Some(line) };
        found |= is_target;
        if let Some(kept) = kept {
            out.push_str(kept);
            out.push('\n');
        }
    }
    let edited = match (new_line, found) {
        (Some(_), true) => Edited::Updated,
        (Some(line), false) => {
            out.push_str(&line);
            out.push('\n');
            Edited::Added
        }
        (None, true) => Edited::Deleted,
        (None, false) => Edited::NotFound,
    };
    Ok((out, edited))
}

/// Atomically replaces the contents of `path` with `text`. The owner and mode are preserved, so that root can edit the
/// broker's file. A new file is readable only by its owner.
pub fn replace_file(path: &Path, text: &str) -> std::io::Result<()> {
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
    // Replace the target of a symbolic link (as in Kubernetes secrets), not the link itself.
    let target = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = std::fs::metadata(&target).ok();
    let mode = old.as_ref().map_or(0o600, |m| m.permissions().mode() & 0o777);
    let mut name = target.file_name().unwrap_or_default().to_owned();
    name.push(format!(".new.{}", std::process::id()));
    let temporary = target.with_file_name(name);
    let written = (|| {
        let mut file =
            std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
        file.write_all(text.as_bytes())?;
        let (own, owner) = (file.metadata()?, old.as_ref().map(|m| (m.uid(), m.gid())));
        if let Some((user, group)) = owner.filter(|owner| *owner != (own.uid(), own.gid())) {
            fchown(&file, Some(user), Some(group))?;
        }
        file.set_permissions(std::fs::Permissions::from_mode(mode))?;
        file.sync_all()?;
        std::fs::rename(&temporary, &target)?;
        let directory = target.parent().filter(|d| !d.as_os_str().is_empty()).unwrap_or(Path::new("."));
        std::fs::File::open(directory)?.sync_all()
    })();
    if written.is_err() {
        // Report the original error even if the cleanup fails too.
        std::fs::remove_file(&temporary).ok();
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "$7$101$AQIDBAUGBwgJCgsM$ElKF/yT2lAwrOIqDbqwyDkdEWWjEv9xNCPp7zaw7NgKePlIs4CqOpY89+U/jSu9Z0ymojy1xkdWS2VfMzvRKZw==";

    #[test]
    fn only_users_in_the_password_file_can_log_in() {
        let file =
            PasswordFile::parse(&format!("# people\n\nann:{HASH}\nbob:{HASH}  \n")).unwrap_or_default();
        assert_eq!(file.len(), 2);
        let verify = |user: &str, password: &[u8]| file.find(user).map(|hash| hash.verify(password));
        assert_eq!(verify("ann", b"secret"), Some(true));
        assert_eq!(verify("ann", b"wrong"), Some(false));
        assert_eq!(verify("eve", b"secret"), None);
    }

    #[test]
    fn an_empty_password_file_accepts_no_user() {
        let file = PasswordFile::parse("# nobody\n").unwrap_or_default();
        assert!(file.is_empty() && file.find("ann").is_none() && file.find("").is_none());
    }

    #[test]
    fn the_dummy_hash_for_unknown_users_is_the_costliest_one_but_is_capped_for_api_created_users() {
        let hash = |cost: u32| HASH.replace("$101$", &format!("${cost}$"));
        let costs = [101, 5000, 10_000_000];
        let cost = |file: &PasswordFile| file.decoy().map(|hash| hash.cost_us());
        let text: String = costs.iter().map(|c| format!("u{c}:{}\n", hash(*c))).collect();
        assert_eq!(cost(&PasswordFile::parse(&text).unwrap_or_default()), Some(4_500_000));
        let kept = costs.iter().filter_map(|c| Some((format!("u{c}"), StoredHash::parse(&hash(*c)).ok()?)));
        assert_eq!(cost(&PasswordFile::of(kept)), Some(2250));
    }

    #[test]
    fn an_invalid_line_refuses_the_file_with_its_line_number() {
        let refused = |text: &str| PasswordFile::parse(text).err();
        assert_eq!(refused(&format!("ann:{HASH}\nbob")), Some((2, LineProblem::NoColon)));
        assert_eq!(refused(&format!(":{HASH}")), Some((1, LineProblem::NoUser)));
        assert_eq!(refused("ann:secret"), Some((1, LineProblem::Hash(HashProblem::UnknownScheme))));
        assert_eq!(refused("ann:"), Some((1, LineProblem::Hash(HashProblem::UnknownScheme))));
        assert_eq!(refused(&format!("a:{HASH}\na:{HASH}")), Some((2, LineProblem::Twice)));
    }

    #[test]
    fn editing_a_password_file_changes_one_line_and_keeps_the_rest() {
        let hash = StoredHash::parse(HASH).unwrap_or_else(|e| panic!("{e}"));
        let text = format!("# people\nann:{HASH}\n");
        let set =
            |user| edit_text(&text, &Edit::Set { user, hash: &hash }).unwrap_or_else(|e| panic!("{e:?}"));
        assert_eq!(set("bob"), (format!("# people\nann:{HASH}\nbob:{HASH}\n"), Edited::Added));
        assert_eq!(set("ann"), (text.clone(), Edited::Updated));
        let delete = |user| edit_text(&text, &Edit::Delete { user }).unwrap_or_else(|e| panic!("{e:?}"));
        assert_eq!(delete("ann"), ("# people\n".to_owned(), Edited::Deleted));
        assert_eq!(delete("bob").1, Edited::NotFound);
        assert!(edit_text("garbage", &Edit::Delete { user: "ann" }).is_err(), "a broken file is not edited");
    }

    #[test]
    fn a_file_is_replaced_atomically_and_readable_only_by_its_owner() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("passwd");
        replace_file(&path, "one").expect("first write");
        replace_file(&path, "two").expect("second write");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), "two");
        assert_eq!(std::fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path()).expect("list").count(), 1, "nothing is left behind");
    }
}
